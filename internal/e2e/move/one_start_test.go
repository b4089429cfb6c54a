package move

import (
	"context"
	"database/sql"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

var payout = job.Define[Email]("payout", job.MaxAttempts(1))

// serveUntilStop runs rt, and returns once it is consuming.
func serveUntilStop(t *testing.T, rt *settle.Runtime) (stop func()) {
	rt.Logger = logger(t)
	rt.StartTimeout = patience()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := rt.Run(ctx); err != nil {
			t.Log(err) // a drain reports the handlers that it cancels
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	for _, sub := range rt.Subscriptions() {
		require.NoError(t, sub.WaitOpen(t.Context()))
	}
	return stop
}

func TestOneStart_DeployDeadLettersOnlyTheStartedJob(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		payouts := prepared(t, broker)
		seen := new(journal)
		worker := func(name string, work func(context.Context) error) (*settle.Subscription, func()) {
			router := job.NewRouter()
			payout.Work(router, func(ctx context.Context, e Email, _ *settle.Delivery) error {
				seen.add(name + " " + e.To)
				return work(ctx)
			})
			rt := &settle.Runtime{DrainTimeout: time.Second}
			sub := rt.Handle(payouts, router.Handler(), settle.Options{MaxAttempts: 25, MaxCrashes: 3})
			return sub, serveUntilStop(t, rt)
		}
		_, stop := worker("old", func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		_, err := payout.Enqueue(t.Context(), payouts, Email{To: "started"})
		require.NoError(t, err)
		seen.await(t, "old started")
		_, err = payout.Enqueue(t.Context(), payouts, Email{To: "waiting"})
		require.NoError(t, err)
		stop()

		sub, _ := worker("new", func(context.Context) error { return nil })
		seen.await(t, "new waiting")
		require.False(t, seen.has("new started"))
		dead, err := deadletter.Of(sub)
		require.NoError(t, err)
		letters := awaitDead(t, dead, "started")
		require.Len(t, letters, 1)
		assert.Contains(t, letters[0].Cause, settle.ErrInterrupted.Error())
		redriveUntil(t, dead, deadletter.Filter{}, seen, "new started")
	})
}

// interruptFirstRun returns the body of a handler that waits for its cancellation, and the channel that
// reports its start.
func interruptFirstRun() (work func(context.Context) settle.Outcome, started chan struct{}) {
	started = make(chan struct{})
	return func(ctx context.Context) settle.Outcome {
		close(started)
		<-ctx.Done()
		return settle.Retry(ctx.Err())
	}, started
}

func TestOneStart_DeployDeadLettersALockedRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		for name, form := range map[string]sqlq.Form{"row lock": sqlq.RowLock{}, "advisory lock": sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				t.Parallel()
				var db interface {
					Database() *engine.Database
					Close() error
				}
				var err error
				if url := sqltest.NewDatabase(t, kind); kind == sqltest.Postgres {
					db, err = postgres.Open(url, postgres.Options{})
				} else {
					db, err = mysql.Open(url, mysql.Options{})
				}
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
				table := sqlq.Standard("jobs", "main")
				table.Form = form
				q := sqltest.Create(t, db.Database(), table)
				sqltest.Publish(t, q, "payout")
				work, started := interruptFirstRun()
				rt := &settle.Runtime{DrainTimeout: time.Millisecond}
				rt.Handle(q, func(ctx context.Context, _ *settle.Delivery) settle.Outcome { return work(ctx) }, settle.Options{MaxAttempts: 1})
				stop := serveUntilStop(t, rt)
				<-started
				stop()
				assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs WHERE queue = 'main.dead' AND cause LIKE '%was interrupted%'"))
			})
		}
	}
}

func TestOneStart_DeployReleasesTheMessageOfAnInboxHandler(t *testing.T) {
	t.Parallel()
	box := inbox.New(openSQLite(t), inbox.Options{Consumer: "payouts"})
	require.NoError(t, box.CreateTable(t.Context()))
	q := new(settlemem.Broker).Queue("payouts")
	require.NoError(t, q.Publish(t.Context(), settle.Message{ID: "1"}))
	work, started := interruptFirstRun()
	rt := &settle.Runtime{DrainTimeout: time.Millisecond}
	box.Handle(rt, q, func(ctx context.Context, _ *sql.Tx, _ *settle.Delivery) settle.Outcome { return work(ctx) },
		settle.Options{MaxAttempts: 1, DeadLetter: "dead", Timeout: time.Hour})
	stop := serveUntilStop(t, rt)
	<-started
	stop()
	assert.Equal(t, 1, q.Len())
}
