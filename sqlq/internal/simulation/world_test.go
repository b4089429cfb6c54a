package simulation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

const (
	queueName = "work"
	// timeLimit is when a job that is still in the queue counts as lost.
	timeLimit = 10 * time.Minute
)

// A world runs a scenario inside a synctest bubble.
type world struct {
	scenario
	t        *testing.T
	database database
	clock    *fakeclock.Clock
	history  *history

	ids        []string          // the row id of each job
	enqueued   []time.Duration   // when each job was committed
	statements [2]statementCount // of each process

	cancelled   time.Duration // when Cancel succeeded or returned unconfirmed, or 0
	unconfirmed bool          // Cancel has said that it may have taken effect
	withdrawn   bool          // Cancel has stopped waiting for the handler
}

// simulate runs a scenario and checks its results. synctest then fails if a goroutine remains.
func simulate(t *testing.T, s scenario, d database) *world {
	if s.notify {
		d.table.Schema = d.name // it names the channel, which other tests of the database would share
	}
	w := &world{scenario: s, t: t, database: d, clock: d.Start(t)}
	w.history = newHistory(t)
	w.ids = make([]string, len(s.jobs))
	w.enqueued = make([]time.Duration, len(s.jobs))
	client := w.open(fakeclock.Fault{}, nil)
	queue := app.New(client, app.Config{Table: d.table}).EnqueueOnly(queueName)
	w.run(client, queue)
	for n := range s.jobs {
		w.check(w.resultOf(client, n))
	}
	return w
}

// run runs both processes until the queue is empty.
func (w *world) run(client *postgres.DB, queue *postgres.Queue) {
	var background sync.WaitGroup
	defer background.Wait()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	for n, plan := range w.jobs {
		if !plan.arrives() {
			require.NoError(w.t, w.enqueue(client, queue, n))
		}
	}
	first, shutDown := context.WithCancel(ctx)
	defer shutDown()
	for process, ctx := range []context.Context{first, ctx} {
		a := w.newApp(process)
		background.Go(func() { w.runApp(ctx, process, a) })
	}
	if w.shutdown > 0 {
		defer time.AfterFunc(w.shutdown, shutDown).Stop()
	}
	arrived := w.startArrivals(client, queue, false)
	if w.cancel > 0 {
		time.Sleep(w.cancel)
		w.cancelFirstJob(queue)
	}
	arrived()
	if w.awaitEmpty(queue) && w.idle {
		w.stayIdle()
		arrived = w.startArrivals(client, queue, true)
		arrived()
		w.awaitEmpty(queue)
	}
}

// awaitEmpty waits until the queue is empty, and reports false if timeLimit passes first.
func (w *world) awaitEmpty(queue *postgres.Queue) bool {
	for w.clock.Now() < timeLimit {
		time.Sleep(2 * time.Second)
		remaining, err := queue.Len(context.Background())
		require.NoError(w.t, err)
		if remaining == 0 {
			return true
		}
	}
	return false
}

// open returns a DB whose connections are subject to f. tracer may be nil.
func (w *world) open(f fakeclock.Fault, tracer pgx.QueryTracer) *postgres.DB {
	config := w.database.newConfig(w.clock, f)
	config.ConnConfig.Tracer = tracer
	return wrapWith(w.t, config, postgres.Options{Notify: w.notify})
}

// newApp returns an app with the defaults, except for fewer and faster retries.
func (w *world) newApp(process int) *app.App[*postgres.Queue] {
	h := handler{world: w, process: process, db: w.open(w.fault.of(process), &w.statements[process])}
	a := app.New(h.db, app.Config{Table: w.database.table, Logger: w.history.logger(process)})
	options := settle.Options{MaxAttempts: maxAttempts, Backoff: settle.Backoff{Base: time.Second, Max: 2 * time.Second}}
	if w.steps && w.fault.Kind == fakeclock.Slow {
		options.Timeout = 2 * time.Minute // the writes of its steps count towards a job's own time limit
	}
	retries := app.With(options)
	if w.handleTx {
		router := job.NewTxRouter[pgx.Tx]()
		job.WorkTx(router, plannedJob, h.workTx)
		app.QueueTx(a, queueName, workers, postgres.HandleTx, router.Handler(), retries)
	} else {
		plannedJob.Work(a.Router, h.work)
		a.Queue(queueName, workers, retries)
	}
	return a
}

func (w *world) runApp(ctx context.Context, process int, a *app.App[*postgres.Queue]) {
	time.Sleep(w.starts[process])
	stopped := make(chan time.Duration, 1)
	context.AfterFunc(ctx, func() { stopped <- w.clock.Now() })
	err := a.Run(ctx)
	fmt.Fprintf(w.history, "process %d has stopped: error %v\n", process, err)
	if assert.Error(w.t, ctx.Err(), "process %d stopped by itself: %v", process, err) {
		w.checkShutdown(process, <-stopped, err)
	}
}

// cancelFirstJob cancels job 0 from a third process.
func (w *world) cancelFirstJob(queue *postgres.Queue) {
	err := queue.Cancel(context.Background(), w.ids[0])
	fmt.Fprintf(w.history, "Cancel returns: error %v\n", err)
	switch {
	case err == nil:
		w.cancelled = w.clock.Now()
	case !w.fault.sparesStatements() && strings.Contains(err.Error(), "did not confirm the cancellation"):
		w.cancelled = w.clock.Now()
		w.unconfirmed = true
	case errors.Is(err, sqlq.ErrNotFound):
	case errors.Is(err, sqlq.ErrInFlight) && w.form == rowLock:
		w.withdrawn = true
	default:
		w.t.Errorf("Cancel failed: %v", err)
	}
}
