package checker

import (
	"cmp"
	"context"
	"database/sql"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Settings of every run. The times are short, so that a run takes seconds.
const (
	maxAttempts  = 3
	maxCrashes   = 2
	poisonCount  = 2 // the messages that crash in a run with MaxCrashes
	batchSize    = 3
	rowLease     = 2 * time.Second
	permitLease  = 3 * time.Second
	groupSession = 6 * time.Second
	poll         = 100 * time.Millisecond
	retryDelay   = 150 * time.Millisecond
	longWork     = 300 * time.Millisecond // long enough to be cancelled or killed
	unknownGrace = 5 * time.Second
)

// longRowLease is for FIFO tables on MySQL and MariaDB. A settlement there may take a tenth of the
// lease, and one that keeps its position needs several round trips to a server that other tests load.
const longRowLease = 6 * time.Second

// The settings of docs/production.md.
const (
	guideWorkers = 8
	guideConns   = 3
)

var silent = slog.New(slog.DiscardHandler)

// setup turns a configuration into settle's types. The test passes it to its workers as JSON.
type setup struct {
	Config config
	Name   string // of the queue, unique on its server
	Dir    string // holds the journal and the step counters
	// Database holds the queue table, if there is one, and the tables of the control, the inbox, the
	// effects and the probes.
	Database, DatabaseURL  string
	BrokerURL, BrokerToken string
	OtherNodes             []string // of a broker cluster, which has no proxy
	// ViaProxy means that BrokerURL is a proxy, which must get the connections to every advertised address.
	ViaProxy bool
}

func (s setup) workers() int {
	switch {
	case s.Config.has(manyWorkers):
		return 20
	case s.Config.has(inApp) && s.Config.has(slowDatabase):
		return guideWorkers
	case s.Config.has(severalWorkers):
		return 3
	}
	return 1
}

// deadLetter returns the dead-letter queue. An app must choose the name that the manual gives.
func (s setup) deadLetter() string {
	switch c := s.Config; {
	case !c.has(inApp, ownDeadLetter):
		return s.Name + "-dead"
	case c.has(onKafka):
		return s.Name + "." + s.Name + ".dead"
	case c.has(onPulsar):
		return s.Name + "-checker-dead"
	}
	return s.Name + ".dead"
}

// lease returns the claim form of the tables that no app configures.
func (s setup) lease() sqlq.Lease {
	if s.Config.has(slowDatabase) {
		return sqlq.Lease{For: appLease}
	}
	return sqlq.Lease{For: rowLease}
}

func (s setup) table() sqlq.Table {
	c := s.Config
	t := sqlq.Standard(s.tablePrefix()+"jobs", s.Name)
	if c.recorded() || c.has(inApp) {
		t = sqlq.Jobs(s.tablePrefix()+"jobs", s.Name)
		t.Priority = ""
	}
	t.Form = s.lease()
	t.FIFO = c.has(fifo)
	switch {
	case t.FIFO && c.has(onMySQL, onMariaDB):
		t.Form = sqlq.Lease{For: max(s.lease().For, longRowLease)}
	case c.has(rowLock):
		t.Form = sqlq.RowLock{}
	case c.has(advisoryLock):
		t.Form = sqlq.AdvisoryLock{Key: s.Name + "-{id}"}
	}
	if c.has(textIDs) {
		t.IDType = "varchar(64)"
	}
	if c.has(priorities) {
		t.Priority = "priority"
	}
	if c.has(claimAhead) {
		t.ClaimAhead = 4
	}
	return t
}

// options returns the options of the subscription. An app gets none, and must behave as if it had these.
func (s setup) options() settle.Options {
	if s.Config.has(inApp) {
		return settle.Options{Workers: s.workers(), MaxAttempts: appMaxAttempts, MaxCrashes: appMaxCrashes, DeadLetter: s.deadLetter()}
	}
	o := settle.Options{Workers: s.workers(), MaxAttempts: maxAttempts, DeadLetter: s.deadLetter()}
	if s.Config.recorded() {
		o = settle.JobOptions(s.workers(), s.deadLetter())
		o.MaxAttempts = maxAttempts
		o.Backoff = settle.Backoff{Min: retryDelay, Max: retryDelay}
	}
	if s.Config.has(singleAttempt) {
		o.MaxAttempts = 1
	}
	if s.Config.has(ownDeadLetter) {
		o.DeadLetter = ""
	}
	if s.Config.has(batches) {
		o.BatchSize = batchSize
	}
	if s.Config.has(crashLimit) {
		o.MaxCrashes = maxCrashes
	}
	if s.Config.has(badDeploy) {
		o.Prefetch = badDeployBacklog // every kill interrupts all messages
	}
	if s.Config.has(lanes) {
		o.Lane = func(d *settle.Delivery) string { return d.Key }
	}
	if s.Config.has(onSQLite) && s.Config.has(handleTx, inboxTx) {
		o.Timeout = rowLease * 2 / 5
	}
	return o
}

// limitBy returns the field of the shared limit.
func (s setup) limitBy() control.By {
	fields := map[feature]control.By{byKey: control.ByKey, byType: control.ByType, byHeader: control.ByHeader("tenant")}
	for f, by := range fields {
		if s.Config.has(f) {
			return by
		}
	}
	return control.ByQueue
}

// describe returns the properties of a message that the rules depend on.
func (s setup) describe(m settle.Message, jobBatch int) *history.Message {
	scopes := map[control.By]string{control.ByQueue: "queue", control.ByKey: m.Key, control.ByType: m.Type, control.ByHeader("tenant"): m.Headers.Get("tenant")}
	return &history.Message{Key: m.Key, Scope: scopes[s.limitBy()], UniqueKey: m.Unique.Key, Expires: m.Expires, JobBatch: jobBatch}
}

// model returns the guarantees that the manual gives for the configuration.
func (s setup) model() history.Model {
	c := s.Config
	m := history.Model{
		MaxAttempts: s.options().MaxAttempts, Capacity: s.workers() * cmp.Or(s.options().BatchSize, 1), OutageCost: 1, UnknownGrace: unknownGrace,
		Broker: c.has(brokers...), DuplicatesRetries: c.has(onPulsar), ResetsAttempts: c.has(onPulsar) && !c.has(countedCopies, durableDelays, pulsarJobs),
		MaxCrashes: s.options().MaxCrashes, StoresDelays: c.has(delayLevels, durableDelays, pulsarJobs, longDelays), BadDeploy: c.has(badDeploy),
		KeepsDrops: c.has(onQuorum) && !c.has(useExisting), HandoverCosts: c.has(onQuorum), Lane: c.has(lanes),
		Fair: c.has(lease, waitQueue, queuePerDelay, delayLevels) && !c.has(fifo, singleActive, lanes),
	}
	if c.has(inApp) {
		m.Timeout = appTimeout
		m.Period = uniquePeriod
		m.RunOnStart = true
	}
	m.OneStart = c.has(lease) && !c.has(handleTx, inboxTx)
	m.OneStartInDrain = !c.has(lease, handleTx, inboxTx)
	m.SlowRecovery = c.has(defaultTimes)
	if c.has(defaultTimes) && c.has(lease) {
		m.CoveredOutage = appLease / 2
	}
	if c.has(slowDatabase) {
		m.CoveredDelay = coveredDelay
	}
	if c.has(onPulsar) && c.has(severalProcesses) {
		m.UnawareProcesses = 1
	}
	switch {
	case c.has(crashLimit):
		m.CrashCost = history.CrashIsFree
	case c.has(onQuorum):
		m.CrashCost = history.CrashCostsAll
	case c.has(claimAhead):
		m.CrashCost = history.CrashCostsAhead
	case c.has(lease, advisoryLock):
		m.CrashCost = history.CrashCostsClaimed
	}
	switch sequential := c.has(lanes) || !c.has(severalWorkers, batches); {
	case c.has(fifo, orderByKey, orderByPartition):
		m.Order = history.FIFO
	case c.has(pulsarJobs) && c.has(severalProcesses): // the retry topic can give a key to another process
	case c.has(singleActive, keyShared, ledger) && sequential:
		m.Order = history.HandoverOrder
	case c.has(onSQLite) && c.has(handleTx) && c.has(concurrencyLimit, rateLimit): // a limit defers the message
	case c.has(lanes) && !c.has(severalProcesses, priorities):
		m.Order = history.ArrivalOrder
	}
	switch {
	case c.has(handleTx):
		m.Effects = history.TxEffects
	case c.has(inboxTx):
		m.Effects = history.InboxEffects
	}
	scopes := map[feature]history.Unique{
		uniqueUntilDone: history.UniqueUntilDone, uniqueWhileWaiting: history.UniqueWhileWaiting,
		uniqueFor: history.UniqueForPeriod, debounce: history.Debounce,
	}
	for _, f := range c {
		m.Unique = max(m.Unique, scopes[f])
	}
	return m
}

// txHandler is a handler on any database. tx is nil outside HandleTx and the inbox.
type txHandler func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome

// database hides the differences between the database packages.
type database struct {
	pool
	createInbox func(context.Context) error
	handleInbox func(*settle.Runtime, settle.Source, txHandler, settle.Options) *settle.Subscription
	handleTx    func(*settle.Runtime, sqlq.Table, txHandler, settle.Options) *settle.Subscription
	stepTx      func(ctx context.Context, name string, step func(context.Context, engine.Execer) (string, error)) (string, error)
}

type pool interface {
	Database() *engine.Database
	Close() error
}

// adapt builds a database from the functions of one package, whose queues are a Q and whose
// transactions are a T.
func adapt[Q, T any, DB interface {
	pool
	inbox.DB[T]
	Queue(sqlq.Table) Q
}](db DB, execer func(T) engine.Execer,
	handleTx func(*settle.Runtime, Q, func(context.Context, T, *settle.Delivery) settle.Outcome, settle.Options) *settle.Subscription,
) *database {
	native := func(h txHandler) func(context.Context, T, *settle.Delivery) settle.Outcome {
		return func(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome { return h(ctx, execer(tx), d) }
	}
	box := inbox.New[T](db, inbox.Options{Consumer: "checker", Logger: silent})
	return &database{
		pool: db, createInbox: box.CreateTable,
		handleInbox: func(rt *settle.Runtime, source settle.Source, h txHandler, o settle.Options) *settle.Subscription {
			return box.Handle(rt, source, native(h), o)
		},
		handleTx: func(rt *settle.Runtime, t sqlq.Table, h txHandler, o settle.Options) *settle.Subscription {
			return handleTx(rt, db.Queue(t), native(h), o)
		},
		stepTx: func(ctx context.Context, name string, step func(context.Context, engine.Execer) (string, error)) (string, error) {
			return job.StepTx(ctx, db, name, func(ctx context.Context, tx T) (string, error) { return step(ctx, execer(tx)) })
		},
	}
}

// poolSettings returns the options Poll and MaxConns. Zero selects the default.
func (s setup) poolSettings() (time.Duration, int) {
	switch {
	case !s.Config.has(slowDatabase):
		return poll, 14
	case s.Config.has(inProduction):
		return 0, guideConns
	}
	return 0, 0
}

func (s setup) openDatabase() (*database, error) {
	poll, connections := s.poolSettings()
	switch s.Database {
	case sqltest.SQLite:
		db, err := sqlite.Open(s.DatabaseURL, sqlite.Options{Poll: poll})
		if err != nil {
			return nil, err
		}
		return adapt[*sqlite.Queue, *sql.Tx](db, sqlite.Tx, sqlite.HandleTx), nil
	case sqltest.Postgres:
		db, err := postgres.Open(s.DatabaseURL, postgres.Options{Poll: poll, MaxConns: connections, Notify: s.Config.has(inProduction)})
		if err != nil {
			return nil, err
		}
		return adapt[*postgres.Queue, pgx.Tx](db, postgres.Tx, postgres.HandleTx), nil
	}
	db, err := mysql.Open(s.DatabaseURL, mysql.Options{Poll: poll, MaxConns: connections})
	if err != nil {
		return nil, err
	}
	return adapt[*mysql.Queue, *sql.Tx](db, mysql.Tx, mysql.HandleTx), nil
}

func (db *database) queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(db.Database(), t) }

func (db *database) control(s setup) *control.Control {
	o := control.Options{Table: s.tablePrefix() + control.DefaultTable, Logger: silent}
	if !s.Config.has(defaultTimes) {
		o.Lease = permitLease
	}
	return control.New(db, o)
}

// backend is the queue under test.
type backend struct {
	source    settle.Source
	publisher settle.Publisher
	close     func(context.Context) error
	second    jobsQueue // on a broker; only an app uses it
}

func (s setup) nodes() []string { return append([]string{s.BrokerURL}, s.OtherNodes...) }

func (s setup) openBackend(db *database) (backend, error) {
	var middleware []settle.PublishMiddleware
	if s.Config.enqueuesToJobs() {
		middleware = append(middleware, loseConfirms)
	}
	switch c := s.Config; {
	case c.has(onKafka):
		broker, err := kafka.New(kafka.Config{
			Brokers: s.nodes(), Logger: silent, OperationTimeout: time.Minute, ClientOptions: s.kafkaOptions(), Middleware: middleware,
		})
		second := &kafka.Subscription{Broker: broker, Topic: s.secondName(), Group: s.secondName()}
		source := &kafka.Subscription{Broker: broker, Topic: s.Name, Group: s.Name, OrderByKey: c.has(orderByKey)}
		source.OrderByPartition = c.has(orderByPartition)
		if c.has(retryTopic) {
			source.RetryTopic = s.Name + "-retry"
			source.LongDelay = retryDelay
		}
		if c.has(inApp) {
			source = broker.Jobs(s.Name, s.Name)
		}
		if !c.has(defaultTimes) {
			source.SessionTimeout = groupSession
		}
		return backend{source, &kafka.Publisher{Broker: broker, Topic: s.Name}, broker.Close, second}, err
	case c.has(onPulsar):
		settings := pulsar.Config{URL: s.BrokerURL, Token: s.BrokerToken, Logger: silent, OperationTimeout: time.Minute, Middleware: middleware}
		if s.ViaProxy {
			settings.Listener = "proxied"
		}
		broker, err := pulsar.New(settings)
		second := &pulsar.Subscription{Broker: broker, Topic: s.secondName(), SubscriptionName: "checker"}
		source := &pulsar.Subscription{Broker: broker, Topic: s.Name, SubscriptionName: "checker", CountedCopies: c.has(countedCopies)}
		source.DurableDelays = c.has(durableDelays)
		if c.has(pulsarJobs) {
			source = broker.Jobs(s.Name, "checker")
		}
		if c.has(keyShared) {
			source.Type = pulsar.KeyShared
		}
		return backend{source, &pulsar.Publisher{Broker: broker, Topic: s.Name}, broker.Close, second}, err
	case c.has(rabbitMQ...):
		broker, err := rabbit.New(rabbit.Config{URLs: s.nodes(), Logger: silent, Middleware: middleware})
		second := &rabbit.QuorumQueue{Broker: broker, Queue: s.secondName(), DeclareTopology: true}
		delays := map[feature]rabbit.Delay{waitQueue: rabbit.WaitQueue{}, queuePerDelay: rabbit.WaitQueue{PerDelay: true}, noDelay: rabbit.NoDelay{}}
		delay := delays[c[1]]
		publisher := &rabbit.Publisher{Broker: broker, RoutingKey: s.Name}
		if c.has(delayLevels) {
			delay = rabbit.DelayLevels{Max: time.Minute}
			publisher.Delay = delay
		}
		settings := rabbit.Queue{SingleActiveConsumer: c.has(singleActive)}
		var timeout time.Duration
		if c.has(longDelays) {
			timeout = retryDelay
		}
		var source settle.Source = &rabbit.QuorumQueue{Broker: broker, Queue: s.Name, DeclareTopology: true, Delay: delay, Settings: settings, ConsumerTimeout: timeout}
		if c.has(onClassic) {
			source = &rabbit.ClassicQueue{Broker: broker, Queue: s.Name, DeclareTopology: true, Delay: delay, Settings: settings, ConsumerTimeout: timeout}
		}
		if c.has(useExisting, badDeploy) { // a bad deploy declares its queue, as Broker.Jobs does
			source = &rabbit.QuorumQueue{Broker: broker, Queue: s.Name, UseExisting: true, DeclareTopology: c.has(badDeploy), Delay: delay}
		}
		if c.has(inApp) {
			source = broker.Jobs(s.Name)
		}
		return backend{source, publisher, broker.Close, second}, err
	}
	queue := db.queue(s.table())
	return backend{queue, queue, func(context.Context) error { return nil }, nil}, nil
}
