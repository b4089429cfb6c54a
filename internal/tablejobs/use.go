package tablejobs

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// Use is what a consumer puts into the other groups of its table. The control table stores it as JSON.
type Use struct {
	Queue      string `json:"queue"`                 // the control name
	DeadLetter string `json:"dead_letter,omitempty"` // empty for the usual name
	MovesRows  bool   `json:"moves_rows,omitempty"`  // see [MovesRows]
}

// MovesRows reports whether the custom SQL of a table may move finished rows to another group.
func MovesRows(t sqlq.Table) bool {
	finishing := slices.Collect(maps.Values(t.Events))
	finishing = append(finishing, t.Statements.Ack, t.Statements.Drop, t.Statements.DeadLetter)
	column := regexp.QuoteMeta(strings.ToValidUTF8(t.Group, "\uFFFD"))
	setsGroup := regexp.MustCompile(`(?i)\b` + column + "[\"`]?\\s*=")
	return t.Group != "" && slices.ContainsFunc(slices.Concat(finishing...), setsGroup.MatchString)
}

// Registry lets [UsesOf] read a type that embeds it, without an exported method.
type Registry struct {
	read func(context.Context) ([]Use, error)
}

// NewRegistry returns a Registry that calls read.
func NewRegistry(read func(context.Context) ([]Use, error)) Registry { return Registry{read} }

func (r Registry) registry() Registry { return r }

// UsesOf returns the recorded uses of the consumers whose groups do not follow from their names.
func UsesOf(ctx context.Context, control interface{ registry() Registry }) ([]Use, error) {
	return control.registry().read(ctx)
}
