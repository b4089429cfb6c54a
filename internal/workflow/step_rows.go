package workflow

import (
	"context"

	"github.com/settlemq/settle/internal/format/steplog"
)

// StepRows reads the parts of a workflow that are in other rows than the job's. job is its id as the table
// spells it, and rowsID is that of [steplog.Rows].
type StepRows interface {
	// Find returns the entry or the mark with a name, if it is in a row.
	Find(ctx context.Context, job, rowsID, name string) ([]steplog.Entry, error)
	// Latest returns up to limit entries with the highest positions, in any order, and counts the other entries.
	Latest(ctx context.Context, job, rowsID string, limit int) (entries []steplog.Entry, omitted int, err error)
	// HasUnread reports whether a job has at least n unread messages in a mailbox.
	HasUnread(ctx context.Context, job, mailbox string, n int) (bool, error)
	// HoldsKey reports whether a message with a unique key was sent to a mailbox within that key's period.
	HoldsKey(ctx context.Context, mailbox, key string) (bool, error)
}

// StepRowsOf returns the StepRows of a queue or of the result of its In method. It returns nil for any other value.
func StepRowsOf(table any) StepRows {
	if source, ok := table.(interface{ StepRows() StepRows }); ok {
		return source.StepRows()
	}
	return nil
}
