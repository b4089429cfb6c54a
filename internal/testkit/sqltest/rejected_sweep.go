package sqltest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/engine"
)

// SweepErrors returns the errors to test: all of [TriggerErrors] in make test-all, and a sample
// otherwise.
func SweepErrors(db *engine.Database) []TriggerError {
	all := TriggerErrors(db)
	if !services.All() {
		all = all[:min(SampleSize, len(all))]
	}
	return all
}

// SweepClaims rejects the claim of one row in twenty of the table jobs, each with a different
// error. The other rows must be handled once and deleted. Each rejected row must be reported and
// stay in the queue.
func SweepClaims(t *testing.T, db *engine.Database, q *engine.Queue, raises []TriggerError) {
	AllowFallbacks(t, "claim", "send statements") // a trigger may raise a code that does not blame its row
	bodies := make([]string, RejectEvery*len(raises))
	for i := range bodies {
		bodies[i] = fmt.Sprint(i)
	}
	Publish(t, q, bodies...)
	RejectRows(t, db, OnClaim, raises...)
	w, stop := ServeAcked(t, q, 4)
	WaitQueued(t, db, w, len(raises))
	for i, r := range raises {
		id := int64(RejectEvery*i + 7)
		require.Eventually(t, func() bool { return w.Rejection(id) != nil }, Deadline, time.Millisecond, "row %d, %s, was not reported as rejected", id, r.Name)
	}
	require.NoError(t, stop())
	assert.Len(t, w.RejectedIDs(), len(raises), "only the rejected rows should be reported")
	assert.Empty(t, w.Lost(), "the session should stay open")
	assert.Equal(t, len(raises), One[int](t, db, Queued), "no row should be dead-lettered")
	handled := w.Handled()
	assert.Len(t, handled, (RejectEvery-1)*len(raises))
	for id, n := range handled {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// WaitQueued waits until exactly left rows are in the queue. It fails if the count is unchanged for
// Deadline.
func WaitQueued(t *testing.T, db *engine.Database, w *ClaimObserver, left int) {
	t.Helper()
	last := -1
	since := time.Now()
	for {
		n := One[int](t, db, Queued)
		if n == left {
			return
		}
		if n != last {
			last = n
			since = time.Now()
		}
		require.Less(t, time.Since(since), Deadline, "%d rows are left, want %d; %d were reported as rejected", n, left, len(w.RejectedIDs()))
		time.Sleep(RecountDelay(n - left))
	}
}

// RecountDelay returns the pause between two counts of a table, which grows with the remaining rows.
func RecountDelay(rows int) time.Duration {
	return 10*time.Millisecond + time.Duration(max(rows, 0))*100*time.Microsecond
}
