package app_test

import (
	"cmp"
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

var (
	// A flow runs the function that its argument names.
	flow     = job.Define[string]("flow").Returns[string]()
	approval = job.DefineSignal[string]("approval")
	refusal  = job.DefineSignal[string]("refusal")
	chat     = job.DefineMailbox[string]("chat")
)

type flowFunc = func(ctx context.Context, d *settle.Delivery) (string, error)

// flows is an app that runs workflows in the queues "main" and "other".
type flows struct {
	*app.Base
	t           *testing.T
	db          *engine.Database
	main, other *engine.Queue
	addQueue    func(name string, workers int) *engine.Queue
	batches     *batch.Batches
	deleteJobs  func(context.Context, sqlq.JobFilter) (sqlq.JobResult, error)
	migrate     func(context.Context, ...sqlq.Migrations) error
	control     *control.Control
	log         *logLines

	mu        sync.Mutex
	functions map[string]flowFunc
	runs      map[string]int
}

// eachFlows runs a test on every database, with an app that is migrated but not started.
func eachFlows(t *testing.T, c app.Config, test func(*testing.T, *flows)) {
	eachFlowsIn(t, sqltest.ExtendedOnMySQL, c, test)
}

// eachFlowsIn is like eachFlows, with other tiers for the databases.
func eachFlowsIn(t *testing.T, tiers services.Tiers, c app.Config, test func(*testing.T, *flows)) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel()
			switch kind {
			case sqltest.SQLite:
				test(t, newFlows(t, openSQLite(t), c))
			case sqltest.Postgres:
				test(t, newFlows(t, openPostgresAt(t, sqltest.NewDatabase(t, kind)), c))
			default:
				test(t, newFlows(t, openMySQLAt(t, sqltest.NewDatabase(t, kind)), c))
			}
		})
	}
}

func newFlows[Q app.Queue](t *testing.T, db app.DB[Q], c app.Config) *flows {
	f := &flows{t: t, db: db.Database(), log: new(logLines), functions: map[string]flowFunc{}, runs: map[string]int{}}
	c.Logger = f.log.logger()
	c.Batches.Every = cmp.Or(c.Batches.Every, 20*time.Millisecond)
	a := app.New(db, c)
	a.Runtime.DrainTimeout = time.Millisecond
	main := a.Queue("main", 4)
	f.main = engine.NewQueue(f.db, main.Table())
	f.addQueue = func(name string, workers int) *engine.Queue {
		return engine.NewQueue(f.db, a.Queue(name, workers).Table())
	}
	f.other = f.addQueue("other", 4)
	f.Base, f.batches, f.deleteJobs = a.Base, a.Batches(main), a.DeleteJobs
	f.migrate, f.control = a.Migrate, a.Control
	a.Router.Use(flow, approval)
	flow.Work(a.Router, func(ctx context.Context, name string, d *settle.Delivery) (string, error) {
		f.mu.Lock()
		f.runs[name]++
		function := f.functions[name]
		f.mu.Unlock()
		if function == nil {
			return "result of " + name, nil
		}
		return function(ctx, d)
	})
	require.NoError(t, a.Migrate(t.Context()))
	return f
}

func (f *flows) start() {
	ctx, cancel := context.WithCancel(f.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = f.Run(ctx) }) // the short drain may leave a handler unfinished
	f.t.Cleanup(func() {
		cancel()
		running.Wait()
	})
}

func (f *flows) define(name string, function flowFunc) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.functions[name] = function
}

func (f *flows) runsOf(name string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.runs[name]
}

func (f *flows) enqueue(name string, function flowFunc, options ...job.Option) string {
	f.define(name, function)
	id, err := flow.Enqueue(f.t.Context(), f.main, name, options...)
	require.NoError(f.t, err)
	return id
}

func (f *flows) result(id string) string {
	f.t.Helper()
	result, err := flow.Wait(bounded(f.t), f.main, id)
	require.NoError(f.t, err, "%v %v", f.log.with("level=WARN"), f.log.with("level=ERROR"))
	return result
}

func (f *flows) get(id string) sqlq.Info {
	info, err := f.main.Get(f.t.Context(), id)
	require.NoError(f.t, err)
	return info
}

// until waits for a job to meet a condition, and returns the job.
func (f *flows) until(id string, condition func(sqlq.Info) bool) (info sqlq.Info) {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(c *assert.CollectT) {
		got, err := f.main.Get(f.t.Context(), id)
		if assert.NoError(c, err) && assert.True(c, condition(got), "%+v %s %v", got, got.Steps, f.log.with("level=ERROR")) {
			info = got
		}
	}, sqltest.Deadline, 5*time.Millisecond)
	return info
}

func isWaiting(info sqlq.Info) bool { return info.State == sqlq.StateDelayed && info.Snoozes > 0 }

func endedAs(final sqlq.FinalState) func(sqlq.Info) bool {
	return func(info sqlq.Info) bool { return info.Final == final }
}

func (f *flows) entry(id, name string) steplog.Entry {
	log, err := steplog.Parse(f.get(id).Steps)
	require.NoError(f.t, err)
	entry, _ := log.Find(name)
	return entry
}

// children returns the ids of the children of one call.
func (f *flows) children(parent, step string) (ids []string) {
	members, _, err := f.batches.Batch(f.entry(parent, step).Batch).Members(f.t.Context(), batch.MemberQuery{})
	require.NoError(f.t, err)
	for _, m := range members {
		ids = append(ids, m.ID)
	}
	return ids
}

func awaitsApproval(timeout time.Duration) flowFunc {
	return func(ctx context.Context, _ *settle.Delivery) (string, error) {
		value, received, err := approval.Await(ctx, timeout)
		if !received {
			value = "timed out"
		}
		return value, err
	}
}

// calls returns a flow that maps the named flows, and joins their results.
func calls(names []string, options ...job.Option) flowFunc {
	return func(ctx context.Context, _ *settle.Delivery) (all string, err error) {
		children, err := flow.Map(ctx, "all", names, options...)
		for _, child := range children {
			all += "(" + child.Result + ")"
		}
		return all, err
	}
}
