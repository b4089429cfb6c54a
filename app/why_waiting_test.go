package app_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// anyQueues is a database whose queues have only the methods of app.Queue.
type anyQueues struct{ db *engine.Database }

func (d anyQueues) Database() *engine.Database   { return d.db }
func (d anyQueues) Queue(t sqlq.Table) app.Queue { return engine.NewQueue(d.db, t) }

// website returns a second app on the same table, which has no handlers and never runs.
func (f *flows) website() *app.App[app.Queue] { return app.New(anyQueues{f.db}, app.Config{}) }

func whyWaiting[Q app.Queue](t *testing.T, a *app.App[Q], id string) []app.Wait {
	t.Helper()
	waits, err := a.WhyWaiting(t.Context(), id)
	require.NoError(t, err)
	return waits
}

func kindsOf(waits []app.Wait) (kinds []app.WaitKind) {
	for _, w := range waits {
		kinds = append(kinds, w.Kind)
	}
	return kinds
}

func TestWhyWaiting_FollowsAWorkflowWithoutRun(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		site := f.website()
		f.define("review", awaitsApproval(time.Hour))
		id := f.enqueue("order", calls([]string{"review"}, job.To("other")))
		assert.Equal(t, []app.WaitKind{app.WaitNoWorker}, kindsOf(whyWaiting(t, site, id)))

		f.start()
		f.until(id, isWaiting)
		child := f.children(id, "all")[0]
		f.until(child, func(info sqlq.Info) bool { return info.Snoozes > 0 })
		deadline := f.entry(child, "approval").Until
		signal := `signal "approval" until ` + deadline.Format(time.RFC3339)
		ofChild := []app.Wait{{Kind: app.WaitSignal, Step: "approval", Signals: []app.AwaitedSignal{{Name: "approval"}}, Until: deadline, Text: signal}}
		assert.Equal(t, ofChild, whyWaiting(t, site, child))
		assert.Equal(t, []app.Wait{{
			Kind: app.WaitChildren, Step: "all", Blocker: &app.Blocker{ID: child, Queue: "other", Type: "flow", Waits: ofChild},
			Text: `the child jobs of "all"; job ` + child + " (flow in other) waits for " + signal,
		}}, whyWaiting(t, site, id))

		require.NoError(t, approval.Send(t.Context(), f.main, child, "yes"))
		assert.Equal(t, "(yes)", f.result(id))
		assert.Empty(t, whyWaiting(t, site, id))
		for _, unknown := range []string{"999999", "", "no number"} {
			_, err := site.WhyWaiting(t.Context(), unknown)
			assert.ErrorIs(t, err, sqlq.ErrNotFound, unknown)
		}
	})
}

func TestWhyWaiting_ListsTheCasesOfFirstWithoutADeadline(t *testing.T) {
	f := newFlows(t, openSQLite(t), app.Config{})
	questions := job.DefineMailbox[string]("questions")
	f.Router.Use(questions)
	id := f.enqueue("order", func(ctx context.Context, _ *settle.Delivery) (string, error) {
		var value *string
		return "", job.First(ctx, "next", app.Forever, questions.Into(&value), approval.For("2").Into(&value))
	})
	f.start()
	f.until(id, isWaiting)

	assert.Equal(t, []app.Wait{{
		Kind: app.WaitSignal, Step: "next", Signals: []app.AwaitedSignal{{Name: "approval", Round: "2"}}, Mailboxes: []string{"questions"},
		Text: `signal "approval", round "2" or a message in mailbox "questions"`,
	}}, whyWaiting(t, f.website(), id))
}

func TestWhyWaiting_IsEmptyForADeadJobUntilItIsResumed(t *testing.T) {
	f := newFlows(t, openSQLite(t), app.Config{})
	site := f.website()
	id := f.enqueue("order", func(context.Context, *settle.Delivery) (string, error) { return "", settle.Permanent(errBusy) })
	f.start()
	f.until(id, endedAs(sqlq.FinalDead))
	assert.Empty(t, whyWaiting(t, site, id))

	started := make(chan struct{})
	f.define("order", func(ctx context.Context, _ *settle.Delivery) (string, error) {
		close(started)
		<-ctx.Done()
		return "", ctx.Err()
	})
	require.NoError(t, site.EnqueueOnly("main").Resume(t.Context(), id))
	select {
	case <-started:
	case <-time.After(sqltest.Deadline):
		require.FailNow(t, "the resumed job has not started")
	}
	assert.Equal(t, []app.WaitKind{app.WaitRunning}, kindsOf(whyWaiting(t, site, id)))
}

func TestWhyWaiting_WorksOnATableWithoutTheRecord(t *testing.T) {
	a, _ := migrated(t, openSQLite(t), app.Config{Table: sqlq.Standard("plain", "")})
	emails := a.EnqueueOnly("emails")
	later, err := greet.Enqueue(t.Context(), emails, "ann", job.Delay(time.Hour))
	require.NoError(t, err)
	dead, err := greet.Enqueue(t.Context(), emails, "bob", job.To("emails.dead"))
	require.NoError(t, err)
	require.NoError(t, a.Control.Pause(t.Context(), emails.Place().ControlName()))

	assert.Equal(t, []app.WaitKind{app.WaitDue, app.WaitPause}, kindsOf(whyWaiting(t, a, later)))
	assert.Empty(t, whyWaiting(t, a, dead))
}
