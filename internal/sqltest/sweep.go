package sqltest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/sqlq/engine"
)

// Swept are the raises of a sweep: all of them in make test-all, else a sample.
func Swept(db *engine.Database) []Raise {
	all := Raises(db)
	if !services.All() {
		all = all[:min(Sample, len(all))]
	}
	return all
}

// SweepClaims has claims refused with each code that a trigger can raise, for one row in twenty of table jobs: the
// other nineteen are handled once and are gone, the one is named and is not dead.
func SweepClaims(t *testing.T, db *engine.Database, q *engine.Queue, raises []Raise) {
	bodies := make([]string, Every*len(raises))
	for i := range bodies {
		bodies[i] = fmt.Sprint(i)
	}
	Publish(t, q, bodies...)
	Refuse(t, db, OnClaim, raises...)
	w, stop := ServeAcked(t, q, 4)
	Settled(t, db, w, len(raises))
	for i, r := range raises {
		id := int64(Every*i + 7)
		require.Eventually(t, func() bool { return w.Refused(id) != nil }, Deadline, time.Millisecond, "row %d, %s, is not named", id, r.Name)
	}
	require.NoError(t, stop())
	assert.Len(t, w.Named(), len(raises), "no other is named")
	assert.Empty(t, w.Lost(), "the session goes on")
	assert.Equal(t, len(raises), One[int](t, db, Queued), "nothing is dead")
	handled := w.Handled()
	assert.Len(t, handled, (Every-1)*len(raises))
	for id, n := range handled {
		assert.Equal(t, 1, n, "row %s", id)
	}
}

// Settled waits until no more than so many rows are in the queue. It gives up when nothing has happened for as long as Deadline.
func Settled(t *testing.T, db *engine.Database, w *Watch, left int) {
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
		require.Less(t, time.Since(since), Deadline, "%d rows are left, and %d should be; %d are named", n, left, len(w.Named()))
		time.Sleep(Recount(n - left))
	}
}

// Recount is the pause between two counts of a table in which so many rows are still to be handled.
func Recount(rows int) time.Duration {
	return 10*time.Millisecond + time.Duration(max(rows, 0))*100*time.Microsecond
}
