package control

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// These are rows as release 23184211 writes them.
const (
	formerRow = `{"name":"jobs/emails","paused":true,"limits":[{"concurrency":3}],"defaults":[{"concurrency":3}]}`
	rowOfA    = `{"name":"a:jobs/emails","known":true,"current":true,"former":["jobs/emails"]}`
	rowOfB    = `{"name":"b:jobs/emails","known":true,"current":true,"former":["jobs/emails"]}`
)

var formerLimits = []Limit{{Concurrency: 3}}

func (f *fleet) row(name string) row {
	snap, err := f.ctl.store.read(f.t.Context(), queuesParent, digest(name))
	require.NoError(f.t, err)
	return snap.rows[digest(name)]
}

// write replaces the row of a name.
func (f *fleet) write(name, state string) {
	next := &change{parent: queuesParent, id: digest(name), from: f.row(name).revision, state: state}
	require.NoError(f.t, f.ctl.store.swap(f.t.Context(), []*change{next}))
	require.True(f.t, next.applied)
}

func (f *fleet) writeSharedFormerName() {
	f.write("jobs/emails", formerRow)
	f.write("a:jobs/emails", rowOfA)
	f.write("b:jobs/emails", rowOfB)
}

func (f *fleet) startIn(schema string) *replica {
	return f.startAt(inSchema(schema), New(f.db, Options{Logger: silent}), ack)
}

func (f *fleet) assertState(name string, paused bool, limits []Limit) {
	f.t.Helper()
	q := f.state(Exactly(name))
	assert.Equal(f.t, []any{paused, limits}, []any{q.Paused, q.Limits}, name)
}

func TestFormerName_IsUnrelatedInANewInstallation(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		early := f.startIn("a")
		require.NoError(t, f.ctl.Pause(t.Context(), Exactly("jobs/emails")))
		require.NoError(t, f.ctl.SetLimit(t.Context(), "jobs/emails", formerLimits[0]))
		assert.False(t, f.startIn("b").Status().SharedPause)
		assert.True(t, f.startIn("").Status().SharedPause)
		assert.False(t, early.Status().SharedPause)
		f.assertState("a:jobs/emails", false, nil)
		f.assertState("b:jobs/emails", false, nil)
		f.assertState("jobs/emails", true, formerLimits)
	})
}

func TestFormerName_OfAnotherServiceIsLeftAlone(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		f.write("jobs/emails", `{"name":"jobs/emails","known":true,"paused":true,"limits":[{"concurrency":3}],"current":true}`)
		f.write("a:jobs/emails", rowOfA)
		before := f.row("jobs/emails")
		f.assertState("a:jobs/emails", false, nil)
		assert.False(t, f.startIn("a").Status().SharedPause)
		f.assertState("a:jobs/emails", false, nil)
		require.NoError(t, f.ctl.Forget(t.Context(), "a:jobs/emails"))
		assert.Equal(t, before, f.row("jobs/emails"))
	})
}

func TestFormerName_IsCopiedOnceToEachQueue(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		f.writeSharedFormerName()
		assert.Equal(t, []string{"a:jobs/emails", "b:jobs/emails"}, f.names())
		f.assertState("b:jobs/emails", true, formerLimits)

		assert.True(t, f.startIn("a").Status().SharedPause)
		assert.Zero(t, f.row("jobs/emails"))
		f.assertState("a:jobs/emails", true, formerLimits)
		require.NoError(t, f.ctl.SetDefaultLimit(ctx, "a:jobs/emails", Limit{Concurrency: 4}))
		f.assertState("a:jobs/emails", true, []Limit{{Concurrency: 4}})
		require.NoError(t, f.ctl.Resume(ctx, "a:jobs/emails"))
		require.NoError(t, f.ctl.RemoveLimit(ctx, "a:jobs/emails", ByQueue, ""))

		assert.True(t, f.startIn("b").Status().SharedPause)
		f.assertState("b:jobs/emails", true, formerLimits)

		f.write("a:jobs/emails", rowOfA) // a process of the release has started
		assert.False(t, f.startIn("a").Status().SharedPause)
		f.assertState("a:jobs/emails", false, nil)
	})
}

func TestFormerName_KeepsAResumeAndTheLowerLimit(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		f.writeSharedFormerName()
		require.NoError(t, f.ctl.update(t.Context(), "a:jobs/emails", func(q *queueState) error {
			q.Resumed = f.row("jobs/emails").revision
			q.Limits = []storedLimit{{Concurrency: 9, Rate: 5}}
			return nil
		}))
		assert.True(t, f.startIn("b").Status().SharedPause)
		assert.False(t, f.startIn("a").Status().SharedPause)
		f.assertState("a:jobs/emails", false, []Limit{{Concurrency: 3, Rate: 5}})
	})
}

func TestFormerName_MovesBeforeAChange(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		for _, c := range []struct {
			change func() error
			paused bool
		}{
			{func() error { return f.ctl.Resume(ctx, "a:jobs/emails") }, false},
			{func() error { return f.ctl.Resume(ctx, "jobs/emails") }, true},
			{func() error { return f.ctl.SetLimit(ctx, "jobs/emails", Limit{Concurrency: 1}) }, true},
			{func() error { return f.ctl.Forget(ctx, "jobs/emails") }, true},
			{func() error { return f.ctl.Forget(ctx, "b:jobs/emails") }, true},
			{func() error { f.startIn("").stop(); return nil }, true},
		} {
			f.writeSharedFormerName()
			require.NoError(t, c.change())
			f.assertState("a:jobs/emails", c.paused, formerLimits)
		}
		f.assertState("jobs/emails", true, formerLimits) // the table without a schema keeps its row
	})
}

func TestFormerName_SurvivesConcurrentStarts(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		f.writeSharedFormerName()
		var subs []*settle.Subscription
		var running sync.WaitGroup
		ctx, cancel := context.WithCancel(t.Context())
		defer running.Wait()
		defer cancel()
		for range 3 {
			rt := &settle.Runtime{Control: New(f.db, Options{Logger: silent}), Logger: silent}
			for _, schema := range []string{"a", "b"} {
				subs = append(subs, rt.Handle(&placed{f.queue, inSchema(schema)}, ack, options(1)))
			}
			running.Go(func() { assert.NoError(t, rt.Run(ctx)) })
		}
		f.publish(1, settle.Message{})
		for _, sub := range subs {
			f.await("the pause", func() bool { return sub.Status().SharedPause })
		}
		assert.Equal(t, 1, f.queue.Len())
		assert.Zero(t, f.row("jobs/emails"))
		f.assertState("a:jobs/emails", true, formerLimits)
		f.assertState("b:jobs/emails", true, formerLimits)
	})
}

func TestFormerName_IsNotCopiedFromAnOutdatedRead(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		f.writeSharedFormerName()
		f.write("jobs/emails", `{"name":"jobs/emails","known":true}`)
		changes, err := f.ctl.planMigration(t.Context(), "a:jobs/emails", true)
		require.NoError(t, err)
		f.write("jobs/emails", formerRow) // a tool of the release pauses the queue

		require.ErrorIs(t, f.ctl.store.swapAll(t.Context(), changes), errChanged)
		f.assertState("a:jobs/emails", true, formerLimits)
		f.assertState("b:jobs/emails", true, formerLimits)
	})
}

func TestFormerName_StaysListedIfItCannotBeDeleted(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.writeSharedFormerName()
	exec := func(statement string) {
		_, err := f.db.(*sqlite.DB).SQL().ExecContext(t.Context(), statement)
		require.NoError(t, err)
	}
	exec("CREATE TRIGGER keep BEFORE DELETE ON settle_control WHEN OLD.parent = 'queues' BEGIN SELECT RAISE(ABORT, 'no deletion'); END")
	r := f.startIn("a")
	assert.True(t, r.Status().SharedPause)
	assert.Equal(t, []string{"a:jobs/emails", "b:jobs/emails"}, f.names())

	exec("DROP TRIGGER keep")
	require.NoError(t, f.ctl.Resume(t.Context(), "a:jobs/emails"))
	f.awaitPauses([]*replica{r}, false)
	assert.Zero(t, f.row("jobs/emails"))
	f.assertState("b:jobs/emails", true, formerLimits)
}

func TestFormerName_AppliesWithoutWriteAccess(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		f.writeSharedFormerName()
		var db DB
		if f.kind == sqltest.SQLite {
			db = wrapSQLite(t, f.url+"?_pragma=query_only(1)")
		} else {
			db = f.openAs("SELECT")
		}
		reader := []*replica{f.startAt(inSchema("a"), New(db, Options{Logger: silent}), ack)}
		assert.True(t, reader[0].Status().SharedPause)

		// The tools of the release change the former row.
		f.write("jobs/emails", `{"name":"jobs/emails","known":true}`)
		f.awaitPauses(reader, false)
		f.write("jobs/emails", formerRow)
		f.awaitPauses(reader, true)

		f.startIn("b")
		assert.True(t, reader[0].Status().SharedPause)
		require.NoError(t, f.ctl.Resume(t.Context(), "a:jobs/emails"))
		f.awaitPauses(reader, false)
	})
}

func TestFormerName_ThatIsInvalidPausesUntilItIsCorrected(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.writeSharedFormerName()
	f.write("jobs/emails", "{")
	r := f.startIn("a")
	assert.True(t, r.Status().SharedPause)
	f.write("jobs/emails", `{"name":"jobs/emails","limits":[{"concurrency":3}]}`)
	f.awaitPauses([]*replica{r}, false)
	f.assertState("a:jobs/emails", false, formerLimits)
}
