package action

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

// Declared records that an app enqueues to a group of a table. The control table stores it as JSON.
type Declared struct {
	Schema string `json:"schema,omitempty"`
	Table  string `json:"table"`
	Group  string `json:"group"`
}

// Registry has the records of groups in a control table. control.Control embeds it, so that the functions
// below can reach them without adding methods to the public API of Control.
type Registry struct{ store RegistryStore }

// RegistryStore reads and writes the records of a [Registry].
type RegistryStore struct {
	Uses     func(context.Context) ([]Use, error)
	Declared func(context.Context) ([]Declared, error)
	Declare  func(context.Context, []sqlq.Browser) error
}

// NewRegistry returns the Registry of a store.
func NewRegistry(store RegistryStore) Registry { return Registry{store} }

func (r Registry) registry() RegistryStore { return r.store }

type controlTable interface{ registry() RegistryStore }

// UsesOf returns every [Use] in the table of a *control.Control. A consumer that has the default dead-letter
// group and moves no finished rows has none.
func UsesOf(ctx context.Context, c controlTable) ([]Use, error) { return c.registry().Uses(ctx) }

// DeclaredIn returns every [Declared] in the table of a *control.Control.
func DeclaredIn(ctx context.Context, c controlTable) ([]Declared, error) {
	return c.registry().Declared(ctx)
}

// Declare records queues in the table of a *control.Control, and logs a failure.
func Declare(ctx context.Context, c controlTable, queues []sqlq.Browser) error {
	return c.registry().Declare(ctx, queues)
}
