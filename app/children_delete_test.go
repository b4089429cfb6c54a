package app_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

const allJobs = "SELECT count(*) FROM jobs WHERE queue NOT LIKE 'settle%'"

func TestDeleteJobs_KeepsAChildThatItsParentNeeds(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		ctx := t.Context()
		f.define("bob", awaitsApproval(days))
		id := f.enqueue("billing", calls([]string{"ann", "bob"}))
		f.start()
		f.until(id, isWaiting)
		children := f.children(id, "all")
		require.Eventually(t, func() bool { return f.get(children[0]).Final != "" || f.get(children[1]).Final != "" }, sqltest.Deadline, 5*time.Millisecond)
		ann, bob := children[0], children[1]
		if f.get(ann).Final == "" {
			ann, bob = bob, ann
		}
		f.until(bob, isWaiting)
		for _, child := range children {
			r, err := f.deleteJobs(ctx, sqlq.JobFilter{RowID: child})
			require.ErrorContains(t, err, "its parent, job "+id+",")
			assert.Equal(t, []int{0, 1}, []int{r.Done, r.Failed})
			assert.Empty(t, r.Parents)
		}

		f.send(bob, "paid")
		assert.Equal(t, "(result of ann)(paid)", f.result(id))
		r, err := f.deleteJobs(ctx, sqlq.JobFilter{RowID: ann})
		require.NoError(t, err)
		assert.Equal(t, []string{id}, r.Parents)
	})
}

func TestDeleteJobs_DeletesANeededChildWithItsParent(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("middle", calls([]string{"leaf"}, job.To("nobody")))
		id := f.enqueue("root", calls([]string{"middle"}), job.Key("ann"))
		f.start()
		f.until(f.onlyChild(id), isWaiting)
		r, err := f.deleteJobs(t.Context(), sqlq.JobFilter{Key: "ann"})
		require.NoError(t, err)
		assert.Equal(t, sqlq.JobResult{Total: 3, Done: 3}, r)
		assert.Zero(t, sqltest.One[int64](t, f.db, allJobs))
	})
}

func TestDeleteJobs_ReportsARunningParentAsInFlight(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		running := make(chan struct{})
		f.enqueue("root", func(ctx context.Context, d *settle.Delivery) (string, error) {
			_, err := calls([]string{"leaf"}, job.To("nobody"))(ctx, d)
			close(running)
			<-ctx.Done()
			return "", err
		}, job.Key("ann"))
		f.start()
		<-running
		_, err := f.deleteJobs(t.Context(), sqlq.JobFilter{Key: "ann"})
		assert.ErrorIs(t, err, sqlq.ErrInFlight)
		assert.EqualValues(t, 2, sqltest.One[int64](t, f.db, allJobs))
	})
}

// deadTree returns a dead job with a dead child, below which one job is dead and one has succeeded.
func (f *flows) deadTree() string {
	f.define("bad", fails)
	f.define("middle", calls([]string{"good", "bad"}, job.To("other")))
	id := f.enqueue("root", calls([]string{"middle"}, job.To("other")))
	f.until(id, endedAs(sqlq.FinalDead))
	return id
}

func TestDeadLetterDelete_DeletesDescendants(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.start()
		id, kept := f.deadTree(), f.deadTree()
		r, err := deadletter.Delete(t.Context(), f.main.DeadLetters("main.dead"), deadletter.Filter{IDs: []string{id}}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Done)
		assert.EqualValues(t, 4, sqltest.One[int64](t, f.db, allJobs))
		assert.Len(t, f.children(kept, "all"), 1)
	})
}

func TestRetention_DeletesDescendantsAndKeepsAParentWithADeadChild(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		ctx := t.Context()
		f.define("middle", calls([]string{"leaf"}, job.To("other")))
		done := f.enqueue("root", calls([]string{"middle"}, job.To("other")))
		f.define("bad", fails)
		cancelled := f.enqueue("cancelled", calls([]string{"bad", "waits"}, job.To("other")))
		f.define("waits", awaitsApproval(days))
		f.start()
		f.result(done)
		f.until(cancelled, isWaiting)
		sqltest.Eventually(t, f.db, int64(1), "SELECT count(*) FROM jobs WHERE queue = 'other.dead'")
		require.NoError(t, f.main.Cancel(ctx, cancelled))
		sqltest.Eventually(t, f.db, int64(1), unfinishedJobs)

		_, err := f.main.Purge(ctx, 0)
		require.NoError(t, err)
		assert.EqualValues(t, 3, sqltest.One[int64](t, f.db, allJobs))
		_, err = f.main.Get(ctx, done)
		assert.ErrorIs(t, err, sqlq.ErrNotFound)
		assert.Len(t, f.children(cancelled, "all"), 2)
	})
}

func TestRetention_DeletesACancelledParentAndReportsItsUnreadSignal(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("waits", awaitsApproval(days))
		id := f.enqueue("cancelled", calls([]string{"waits"}))
		f.start()
		f.until(id, isWaiting)
		f.send(id, "payment")
		require.NoError(t, f.main.Cancel(t.Context(), id))
		require.Eventually(t, func() bool {
			_, err := f.main.Purge(t.Context(), 0)
			return assert.NoError(t, err) && sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs WHERE queue = 'main'") == 0
		}, sqltest.Deadline, 20*time.Millisecond)
		f.deadSignals("approval", "the job was deleted", 1)
	})
}

func TestRetention_DeletesAnOldDeadTreeFromItsLeaves(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.start()
		f.deadTree()
		rt := &settle.Runtime{Logger: f.log.logger()}
		rt.Add(f.main.Retention(sqlq.Retention{KeepDead: time.Millisecond, DeadLetter: "main.dead", Every: 5 * time.Millisecond}))
		rt.Add(f.other.Retention(sqlq.Retention{KeepDead: time.Millisecond, DeadLetter: "other.dead", Every: 5 * time.Millisecond}))
		start(t, rt.Run)
		sqltest.Eventually(t, f.db, int64(0), allJobs)
	})
}
