package app_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
)

// TestWorkflows_MatchModel runs generated workflows in apps of two versions, while an operator sends signals and
// messages, forces extra runs, cancels, resumes, redrives and restarts. The effects of each workflow must be those of
// one path through its handlers.
// A seed determines the workflow and the operator's choices, but not their timing.
// SETTLE_WORKFLOW_SEEDS=FIRST-LAST selects other seeds for every database.
func TestWorkflows_MatchModel(t *testing.T) {
	t.Parallel()
	t.Run("basic", func(t *testing.T) {
		t.Parallel()
		checkModel(t, openSQLite(t), 1, 4)
	})
	for name, check := range map[string]func(*testing.T){
		"sqlite": func(t *testing.T) { checkModel(t, openSQLite(t), 1, 500) },
		"postgres": func(t *testing.T) {
			checkModel(t, openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres)), 501, 520)
		},
		"mysql":   func(t *testing.T) { checkModel(t, openMySQLAt(t, sqltest.NewDatabase(t, sqltest.MySQL)), 521, 540) },
		"mariadb": func(t *testing.T) { checkModel(t, openMySQLAt(t, sqltest.NewDatabase(t, sqltest.MariaDB)), 541, 560) },
		"wrapped": func(t *testing.T) { checkModel(t, wrapMySQLPool(t), 561, 580) },
	} {
		t.Run(name, func(t *testing.T) {
			services.Extended(t)
			t.Parallel()
			check(t)
		})
	}
}

func wrapMySQLPool(t *testing.T) *mysql.DB {
	pool, err := sql.Open("mysql", sqltest.NewDatabase(t, sqltest.MySQL))
	require.NoError(t, err)
	pool.SetMaxOpenConns(16)
	pool.SetMaxIdleConns(16)
	db, err := mysql.Wrap(pool, mysql.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), pool.Close())) })
	return db
}

const (
	concurrentSeeds = 25
	modelVersions   = 2 // one app of each runs all the time
	modelPoll       = 20 * time.Millisecond
	inModelQueues   = "queue IN ('main', 'other')"
)

var (
	modelQueues  = []string{"main", "other"}
	modelBackoff = settle.Backoff{Min: time.Millisecond, Max: time.Millisecond}
	modelFlow    = job.Define[modelArgs]("model", job.Backoff(modelBackoff)).Returns[string]()
)

type modelArgs struct {
	Seed int
	Job  string
}

// modelWorld is the database and the apps that all seeds share.
type modelWorld struct {
	ctx      context.Context
	db       *engine.Database
	queues   map[string]*engine.Queue
	cases    map[int]*modelCase
	restarts chan struct{}

	mu       sync.Mutex     // guards handlers
	handlers map[string]int // those that are running, by the id of their job
}

func checkModel[Q app.Queue](t *testing.T, db app.DB[Q], first, last int) {
	if seeds := os.Getenv("SETTLE_WORKFLOW_SEEDS"); seeds != "" {
		_, err := fmt.Sscanf(seeds, "%d-%d", &first, &last)
		require.NoError(t, err, "SETTLE_WORKFLOW_SEEDS must be a range, such as 7-7")
	}
	w := &modelWorld{
		ctx: t.Context(), db: db.Database(), queues: map[string]*engine.Queue{}, cases: map[int]*modelCase{},
		restarts: make(chan struct{}, 1), handlers: map[string]int{},
	}
	for seed := first; seed <= last; seed++ {
		w.cases[seed] = newModelCase(w, seed)
	}
	log := new(logLines)
	newApp := func(version int) *app.App[Q] {
		a := app.New(db, app.Config{Logger: log.logger(), Batches: batch.Options{Every: 50 * time.Millisecond}})
		a.Runtime.DrainTimeout = sqltest.Deadline // an aborted step may run again
		a.Runtime.Middleware = append(a.Runtime.Middleware, hastenHandOver)
		a.Router.Use(modelFlow, approval, chat)
		versioned := job.Define[modelArgs](modelFlow.Name(), job.Backoff(modelBackoff), job.Version(version)).Returns[string]()
		versioned.Work(a.Router, func(ctx context.Context, args modelArgs, d *settle.Delivery) (string, error) {
			w.countHandlers(d.ID, 1)
			defer w.countHandlers(d.ID, -1)
			return w.cases[args.Seed].handle(ctx, args.Job, version, d)
		})
		for _, name := range modelQueues {
			a.Queue(name, 8, app.With(settle.Options{Backoff: modelBackoff})) // for panics
		}
		return a
	}
	a := newApp(1)
	require.NoError(t, a.Migrate(t.Context()))
	for _, name := range modelQueues {
		w.queues[name] = engine.NewQueue(w.db, a.EnqueueOnly(name).Table())
	}
	for version := 1; version <= modelVersions; version++ {
		defer start(t, func(ctx context.Context) error { return w.serve(ctx, func() *app.Base { return newApp(version).Base }) })()
	}
	defer start(t, w.skipLeases)()

	var seeds sync.WaitGroup
	slots := make(chan struct{}, concurrentSeeds)
	for seed := first; seed <= last && !t.Failed(); seed++ {
		slots <- struct{}{}
		seeds.Go(func() {
			defer func() { <-slots }()
			assert.NoError(t, w.cases[seed].play(t.Context()), "SETTLE_WORKFLOW_SEEDS=%d-%[1]d: %v", seed, w.cases[seed].root)
		})
	}
	seeds.Wait()
	require.False(t, t.Failed(), "%v", log.with("level=ERROR"))
	sqltest.Eventually(t, w.db, int64(0), "SELECT count(*) FROM jobs_batches WHERE finished_at IS NULL")
	assert.Zero(t, sqltest.One[int64](t, w.db, "SELECT count(*) - count(DISTINCT payload) FROM jobs WHERE msg_key LIKE 'seed %'"), "each child is created once")
}

// hastenHandOver shortens the snooze of a job that needs a newer worker. A short Router.UnknownGrace would do that too,
// but also let a slow machine dead-letter the job.
func hastenHandOver(next settle.Handler) settle.Handler {
	const defaultSnooze = 10 * time.Second
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		outcome := next(ctx, d)
		if outcome.Action() == settle.ActionSnooze && outcome.Delay() == defaultSnooze {
			return settle.Snooze(modelPoll)
		}
		return outcome
	}
}

func (w *modelWorld) countHandlers(id string, change int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.handlers[id] += change
	return w.handlers[id]
}

// serve runs one app after another, until ctx ends.
func (w *modelWorld) serve(ctx context.Context, newApp func() *app.Base) (err error) {
	for err == nil && ctx.Err() == nil {
		running, stop := context.WithCancel(ctx)
		a := newApp()
		go func() {
			defer stop()
			for a.Runtime.Ready() != nil && ctxtime.Sleep(running, modelPoll) {
			}
			select {
			case <-w.restarts:
			case <-running.Done():
			}
		}()
		err = a.Run(running)
		stop()
	}
	return err
}

// skipLeases makes a job due that was cancelled during a run and then resumed, as soon as that run has returned. It
// would otherwise wait for a lease. A job that has stopped at a wait has snoozes, so this hides no lost wake-up.
func (w *modelWorld) skipLeases(ctx context.Context) error {
	for ctxtime.Sleep(ctx, 10*modelPoll) {
		ids, err := w.ids(w.ctx, "SELECT id FROM jobs WHERE "+inModelQueues+" AND processed_at IS NULL AND snoozes = 0 AND history LIKE '%cancelled%'")
		for _, id := range ids {
			err = errors.Join(err, w.reschedule(w.ctx, id, func(info sqlq.Info) bool { return info.Snoozes == 0 }))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// makeDue gives a job an extra run.
func (w *modelWorld) makeDue(ctx context.Context, id string) error {
	return w.reschedule(ctx, id, func(sqlq.Info) bool { return true })
}

// reschedule makes a delayed job due if it meets a condition. It leaves out a job whose cancelled run has not returned.
func (w *modelWorld) reschedule(ctx context.Context, id string, condition func(sqlq.Info) bool) error {
	info, err := w.queues["main"].Get(ctx, id)
	if err != nil || info.State != sqlq.StateDelayed || !condition(info) || w.countHandlers(id, 0) > 0 {
		return err
	}
	for _, q := range w.queues {
		err = errors.Join(err, unless(q.Reschedule(ctx, id, 0), sqlq.ErrNotFound, sqlq.ErrInFlight))
	}
	return err
}

// ids returns the result of a query for ids.
func (w *modelWorld) ids(ctx context.Context, query string) (values []string, err error) {
	rows, err := w.db.DB.Query(ctx, query)
	if err != nil {
		return nil, err
	}
	for err == nil && rows.Next() {
		var n int64
		err = rows.Scan(&n)
		values = append(values, fmt.Sprint(n))
	}
	return values, errors.Join(err, rows.Err(), rows.Close())
}
