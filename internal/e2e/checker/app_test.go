package checker

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file has the runs whose workers are apps, and the parts of the worker that only they use.

// appRuns are the first run of each backend. Their queues come from App.Queue or Broker.Jobs, and get
// no options. On tables, they have enough workers that the runtime splits their claims.
var appRuns = []config{
	appOn(onPostgres, manyWorkers, concurrencyLimit, byKey, inProduction, fair),
	appOn(onMySQL, manyWorkers, noLimit, uniqueUntilDone, fair),
	appOn(onMariaDB, manyWorkers, rateLimit, byQueue),
	appOn(onSQLite, manyWorkers, noLimit, fair),
	appOn(onQuorum, noLimit, useExisting),
	appOn(onClassic, noLimit, useExisting),
	appOn(onPulsar, noLimit),
	appOn(onKafka, noLimit),
}

// appOn returns the features of an app with its defaults, and those in more.
func appOn(backend feature, more ...feature) config {
	c := config{backend}
	switch {
	case c.has(tables...):
		c = append(c, lease, integerIDs, priorities, jobRecord)
	case c.has(rabbitMQ...):
		c = append(c, delayLevels)
	case c.has(onPulsar):
		c = append(c, pulsarJobs)
	case c.has(onKafka):
		c = append(c, retryTopic)
	}
	return slices.Concat(c, config{inApp, typed, severalWorkers, severalProcesses, crashLimit}, more)
}

// The defaults that docs/app.md gives.
const (
	appMaxAttempts = 25
	appMaxCrashes  = 3
	appTimeout     = time.Minute
	appLease       = 30 * time.Second
)

func (s setup) tablePrefix() string {
	if s.Config.has(inProduction) {
		return "shop_"
	}
	return ""
}

// workerApp hides the queue type of an app.
type workerApp struct {
	*app.Base
	flows     *app.Base // nil without workflows
	scheduler *schedule.Scheduler
	migrate   func(context.Context) error
	addQueue  func()
	stopQueue func(context.Context) error
}

func (w *worker) newApp() (*workerApp, error) {
	switch db := w.db.pool.(type) {
	case *postgres.DB:
		return newAppOn(w, db)
	case *mysql.DB:
		return newAppOn(w, db)
	case *sqlite.DB:
		return newAppOn(w, db)
	}
	return nil, fmt.Errorf("no app for a %T", w.db.pool)
}

func newAppOn[Q app.Queue](w *worker, db app.DB[Q]) (*workerApp, error) {
	c := app.Config{TablePrefix: w.tablePrefix(), Logger: silent}
	if !w.Config.has(defaultTimes) {
		c.Table = w.table()
		c.Control = control.Options{Lease: permitLease}
	}
	a := app.New(db, c)
	a.Router.UnknownGrace = unknownGrace
	for _, t := range w.jobTypes() {
		t.Work(a.Router, w.workWithoutTx)
	}
	a.Runtime.Middleware = []settle.Middleware{func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			w.recordRefusal(a.Router.Handles, d)
			return next(ctx, d)
		}
	}}
	const century = 100 * 365 * 24 * time.Hour
	err := a.Scheduler.Add(schedule.Entry{
		Name: "start", When: schedule.Every(century), To: a.EnqueueOnly(startQueue), RunOnStart: true,
		Message: startJob.Periodic(func(at time.Time) time.Time { return at }),
	})
	store := a.ScheduleStore(db.Queue(w.storedTarget()))
	migrating := a
	var flows *app.Base
	if w.Config.has(workflows) { // that app has the same tables, and one more
		migrating = newFlowApp(w, db, c)
		flows = migrating.Base
	}
	migrate := func(ctx context.Context) error {
		if err := migrating.Migrate(ctx, store.Migrations()); err != nil {
			return err
		}
		return putStored(ctx, store)
	}
	return &workerApp{
		Base:      a.Base,
		flows:     flows,
		scheduler: a.Scheduler,
		migrate:   migrate,
		addQueue:  func() { a.Queue(w.Name, w.workers(), w.queueOptions()...) },
		stopQueue: func(ctx context.Context) error { return a.StopQueue(ctx, w.Name) },
	}, err
}

// queueOptions returns the options of the queue under test. A limit by key then has another field than FairBy.
func (s setup) queueOptions() []app.Option {
	if !s.Config.has(fair) {
		return nil
	}
	return []app.Option{app.FairBy(control.ByHeader("tenant"))}
}

// consumeInApp adds the queue under test to the app.
func (w *worker) consumeInApp(source settle.Source) *settle.Subscription {
	if w.Config.has(brokers...) {
		return w.app.Consume(source, w.workers(), w.app.Router.Handler())
	}
	w.app.addQueue()
	all := w.app.Runtime.Subscriptions()
	return all[len(all)-1]
}

// migrate waits for the other workers of the first deploy, and migrates. It repeats a failed call,
// because a fault can interrupt it.
func (w *worker) migrate(ctx context.Context) (err error) {
	const tries = 10
	ctx = context.WithoutCancel(ctx) // a stop during the start is not a failure
	for range tries {
		w.journal.Record(history.Event{Kind: history.Migrate})
		if err := w.awaitGate(ctx, migrationGate); err != nil {
			return err
		}
		if err = w.app.migrate(ctx); err == nil {
			w.journal.Record(history.Event{Kind: history.Migrated})
			return nil
		}
		w.journal.Record(history.Event{Kind: history.Migrated, Err: err.Error()})
		ctxtime.Sleep(ctx, poll)
	}
	return err
}

// deployApps starts two workers, which migrate the empty database at the same moment.
func (w *workload) deployApps(outdated bool) {
	w.spawn(outdated)
	w.spawn(false)
	w.await(func() bool { return w.count(history.Migrate) == len(w.processes) })
	w.openGate(migrationGate)
	w.awaitReady()
}

// startJob is the job of the entry with RunOnStart. Its argument is the instant.
var startJob = job.Define[time.Time]("start")

const startQueue = "starts"

func (w *worker) ranAtStart(_ context.Context, d *settle.Delivery) settle.Outcome {
	instant, err := startJob.Decode(d)
	must(err)
	w.journal.Record(history.Event{Kind: history.RunAtStart, Note: d.ID, Instant: instant})
	return settle.Ack()
}

// uniquePeriod is that of UniquePer. A run has several jobs in one period, and several periods.
const uniquePeriod = 2 * time.Second

// extendInApp gives some jobs of an app a time limit or a key per period, and lets one use up the
// default attempts. It describes them in m, and returns their options.
func (w *workload) extendInApp(s *script, jobType string, m *history.Message) []job.Option {
	onTable := w.Config.has(tables...)
	switch {
	case s.ID%20 == 4:
		s.Steps = []history.Outcome{hang, history.Ack}
		m.TimeLimit = longWork / 2
		s.Work = 0
		return []job.Option{job.TimeLimit(m.TimeLimit)}
	case s.ID%10 == 8:
		m.TimeLimit = time.Hour
		return []job.Option{job.TimeLimit(m.TimeLimit)}
	case onTable && s.ID == 6: // the shortest delay of a broker is too long for this
		s.Steps = append(slices.Repeat([]history.Outcome{history.Retry}, appMaxAttempts), history.Ack)
		s.Work = 0
	case onTable && s.ID%4 == 1 && s.ID%10 != 7: // the others expire
		key := pick(w.random, "x", "x", "y")
		m.PeriodKey = jobType + ":" + key
		m.Due = time.Now().Add(pick(w.random, 0, 0, uniquePeriod/4))
		return []job.Option{job.Delay(0), job.At(m.Due), job.UniquePer(key, uniquePeriod)}
	}
	return nil
}
