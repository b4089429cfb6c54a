package tablejobs

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// Use records that a queue's consumer moves rows to a group that cannot be derived from the queue's name:
// a dead-letter group with a custom name, or a group for finished rows, such as "sent". The web UI and the
// command need that to distinguish such groups from queues. The control table stores a Use as JSON.
type Use struct {
	Queue      string `json:"queue"`                 // the queue's name in the control table
	DeadLetter string `json:"dead_letter,omitempty"` // its dead-letter group; empty for NAME.dead or a separate table
	MovesRows  bool   `json:"moves_rows,omitempty"`  // see [MovesRows]
}

// MovesRows reports whether the custom SQL of a table may move finished rows to another group. It
// assumes so if the statement of an ack, a drop, a dead letter or an event has the Group column before "=".
func MovesRows(t sqlq.Table) bool {
	finishing := slices.Collect(maps.Values(t.Events))
	finishing = append(finishing, t.Statements.Ack, t.Statements.Drop, t.Statements.DeadLetter)
	column := regexp.QuoteMeta(strings.ToValidUTF8(t.Group, "\uFFFD"))
	setsGroup := regexp.MustCompile(`(?i)\b` + column + "[\"`]?\\s*=")
	return t.Group != "" && slices.ContainsFunc(slices.Concat(finishing...), setsGroup.MatchString)
}

// Registry reads the stored uses. control.Control embeds it, so that [UsesOf] can read them without adding
// a method to the public API of Control.
type Registry struct {
	read func(context.Context) ([]Use, error)
}

// NewRegistry returns a Registry that gets the stored uses from read.
func NewRegistry(read func(context.Context) ([]Use, error)) Registry { return Registry{read} }

func (r Registry) registry() Registry { return r }

// UsesOf returns every [Use] in the table of a *control.Control. A consumer that has the default dead-letter
// group and moves no finished rows has none.
func UsesOf(ctx context.Context, control interface{ registry() Registry }) ([]Use, error) {
	return control.registry().read(ctx)
}
