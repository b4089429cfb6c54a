package sqltest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Standard tests the standard table. Changing only Table.Form must work, even while a consumer of
// the previous form holds rows. The table must record when a row was inserted, or warn that the
// column is missing.
func Standard(t *testing.T, fresh func(testing.TB) *engine.Database, forms ...sqlq.Form) {
	standard := sqlq.Standard("jobs", "main")
	for _, f := range forms {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) {
			db := fresh(t)
			before := Create(t, db, standard)
			Publish(t, before, "a")
			old := Open(t, before, settle.Registration{})
			a := Receive(t, old, 1)[0]
			assert.WithinDuration(t, time.Now(), a.Published, time.Minute)

			table := standard
			table.Form = f
			q := engine.NewQueue(db, table)
			Publish(t, q, "b")
			c := Open(t, q, settle.Registration{})
			b := Receive(t, c, 1)[0]
			require.Equal(t, "b", string(b.Body), "the row before it is still leased")
			require.NoError(t, Settle(c, b, Ack)) // first: MariaDB keeps a lock on the row that this claim passed over
			require.NoError(t, Settle(old, a, Ack))
			n, err := q.Len(t.Context())
			require.NoError(t, err)
			assert.Zero(t, n)
		})
	}
	t.Run("a message is as old as it has been due", func(t *testing.T) {
		const delay = time.Second
		db := fresh(t)
		q := Create(t, db, standard)
		began := time.Now()
		require.NoError(t, q.Publish(t.Context(), settle.Message{Delay: delay}))
		var depth settle.Depth
		require.Eventually(t, func() bool {
			var err error
			depth, err = q.Depth(t.Context(), "")
			return err != nil || *depth.Ready == 1
		}, Deadline, 50*time.Millisecond)
		require.NotNil(t, depth.Age)
		assert.Less(t, *depth.Age, time.Since(began)-delay/2)
	})
	t.Run("the depth of many priorities", func(t *testing.T) { depthWithManyPriorities(t, fresh(t)) })
	t.Run("dead letters of other times are not read", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		msgs := slices.Repeat([]settle.Message{{To: "dead"}}, 1000)
		require.NoError(t, q.Publish(t.Context(), append(msgs, settle.Message{To: "dead", Body: []byte("late"), Delay: 48 * time.Hour})...))
		counter := Count(db)
		calls := func(f deadletter.Filter, want int) int64 {
			before := counter.Calls.Load()
			letters, _, err := deadletter.List(t.Context(), q.DeadLetters("dead"), deadletter.Query{Filter: f})
			require.NoError(t, err)
			require.Len(t, letters, want)
			return counter.Calls.Load() - before
		}
		one := calls(deadletter.Filter{IDs: []string{"1"}}, 1)
		assert.LessOrEqual(t, calls(deadletter.Filter{Since: time.Now().Add(time.Hour)}, 1), one)
		assert.LessOrEqual(t, calls(deadletter.Filter{Until: time.Now().Add(-time.Hour)}, 0), one)
		calls(deadletter.Filter{Since: time.Now().Add(-time.Hour), Until: time.Now().Add(time.Hour)}, 100)
		calls(deadletter.Filter{Until: time.Unix(1<<62, 0)}, 100) // more microseconds than an int64 has
	})
	t.Run("made before it had an insert time", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		Exec(t, db, "ALTER TABLE jobs DROP COLUMN created_at")
		said := OpenWarnings(t, q, settle.Options{})
		require.Len(t, said, 1)
		assert.Contains(t, said[0], `no column "created_at"`)
		Publish(t, q, "a")
		c := Open(t, q, settle.Registration{})
		a := Receive(t, c, 1)[0]
		assert.Zero(t, a.Published)
		require.NoError(t, Settle(c, a, Ack))
	})
}
