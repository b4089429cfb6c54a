package job

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq"
)

// This file keeps a unique key from silently ending a chain of jobs that each enqueue the next.

// deliveryKey is the context key of the *settle.Delivery that is being handled, on a queue that supports
// unique keys.
type deliveryKey struct{}

const successorWarningInterval = time.Hour

// keyHolder is the Native value of a delivery whose queue returns no receipts.
type keyHolder interface {
	// HoldsKey reports whether publishing m to the publisher would find its key held by this delivery.
	HoldsKey(to settle.Publisher, m *settle.Message) bool
}

// checkSuccessor returns an error if m is skipped silently because the job that ctx belongs to holds its
// key. r is the receipt of m, or zero if the publisher returns none.
func (t *Type[T]) checkSuccessor(ctx context.Context, to settle.Publisher, m *settle.Message, r sqlq.Receipt) error {
	if m.Unique.Key == "" || m.Unique.Tell || backend.HoldsKeyWhileWaiting(&m.Unique) {
		return nil
	}
	d, ok := ctx.Value(deliveryKey{}).(*settle.Delivery)
	if !ok || !slices.Contains(t.names(), d.Type) {
		return nil
	}
	holder, _ := d.Native.(keyHolder)
	switch {
	case m.Unique.For > 0:
		// Such a key does not name its job. After the first run, it is probably held by the successor.
		if r.Duplicate && d.Attempt <= 1 && d.Snoozes == 0 && t.successorWarnings.Allow(successorWarningInterval) {
			d.Logger().Warn("job's successor skipped as a duplicate", "key", m.Unique.Key, "hint", successorFix)
		}
	case r.Duplicate && isRow(d, to, r.ID), holder != nil && holder.HoldsKey(to, m):
		return settle.Permanent(fmt.Errorf("not enqueued, because the running job holds the unique key %.100q itself; %s", m.Unique.Key, successorFix))
	}
	return nil
}

const successorFix = "to continue a chain, use job.UniqueWhileWaiting, or job.UniquePer with a due time in a later period; " +
	"if the skip is intended, add job.ReportDuplicate and ignore settle.ErrDuplicate"

// isRow reports whether d is the row with the given id in the publisher's table.
func isRow(d *settle.Delivery, to settle.Publisher, id string) bool {
	var row sqlq.Row
	if !d.As(&row) {
		return false
	}
	if q, ok := to.(interface{ Table() sqlq.Table }); ok {
		t, schema := q.Table(), d.Place().Schema
		if !strings.EqualFold(t.Name, row.Table) || t.Schema != "" && schema != "" && !strings.EqualFold(t.Schema, schema) {
			return false
		}
	}
	if binary, ok := row.ID.([]byte); ok {
		return hex.EncodeToString(binary) == id
	}
	return fmt.Sprint(row.ID) == id
}
