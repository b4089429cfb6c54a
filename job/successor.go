package job

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// This file warns when a unique key ends a chain of jobs that each enqueue the next.

// deliveryKey is the context key of the *settle.Delivery that is being handled, on a queue table.
type deliveryKey struct{}

const successorWarningInterval = time.Hour

// warnOfSkippedSuccessor warns if ctx belongs to a job of this type that may hold the key of m, which
// was a duplicate. holder is the id of the row that has the key, if it is known.
func (t *Type[T]) warnOfSkippedSuccessor(ctx context.Context, m *settle.Message, holder string) {
	if m.Unique.Key == "" || m.Unique.Tell || m.Unique.Replace {
		return
	}
	d, ok := ctx.Value(deliveryKey{}).(*settle.Delivery)
	if !ok || !slices.Contains(t.names(), d.Type) || !mayHoldKey(d, m, holder) {
		return
	}
	if t.successorWarnings.Allow(successorWarningInterval) {
		d.Logger().Warn("job's successor skipped as a duplicate", "key", m.Unique.Key,
			"hint", "to continue a chain, use job.UniqueWhileWaiting, or job.UniquePer with a due time in a later period; "+
				"if the skip is intended, add job.ReportDuplicate and ignore settle.ErrDuplicate")
	}
}

func mayHoldKey(d *settle.Delivery, m *settle.Message, holder string) bool {
	if m.Unique.For > 0 {
		// Such a key does not name its job. After the first run, it is probably held by the successor.
		return d.Attempt <= 1 && d.Snoozes == 0
	}
	var row sqlq.Row
	if !d.As(&row) {
		return false
	}
	if id, binary := row.ID.([]byte); binary {
		return hex.EncodeToString(id) == holder
	}
	return fmt.Sprint(row.ID) == holder
}
