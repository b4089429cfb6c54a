// Package postgres runs job queues in PostgreSQL 15 to 18, using github.com/jackc/pgx/v5.
//
//	db, err := postgres.Open("postgres://user:password@localhost:5432/app", postgres.Options{})
//	defer db.Close()
//
//	a := app.New(db, app.Config{})
//	emails := a.Queue("emails", 8) // 8 workers
//	Welcome.Handle(a.Router, func(ctx context.Context, e Email, d *settle.Delivery) settle.Outcome {
//		if err := send(ctx, e); err != nil {
//			return settle.Retry(err)
//		}
//		return settle.Ack()
//	})
//	err = a.Migrate(ctx)
//	_, err = Welcome.Enqueue(ctx, emails, Email{To: "ann"})
//	err = a.Run(ctx)
//
// [Wrap] uses an existing pgxpool.Pool instead of a DSN.
//
// # Transactions
//
// [Queue.In] enqueues a message in your transaction. [HandleTx] gives a handler a
// transaction that commits together with the ack:
//
//	transfer := func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
//		if _, err := tx.Exec(ctx, "INSERT INTO ledger (entry) VALUES ($1)", d.Body); err != nil {
//			return settle.Retry(err) // rolls back
//		}
//		return settle.Ack() // commits
//	}
//	app.QueueTx(a, "transfers", 8, postgres.HandleTx, transfer)
//
// [Queue.InSQL] and [HandleSQLTx] do the same with database/sql, and so with GORM, sqlx, bun
// and ent.
//
// # Locking
//
// With [sqlq.Lease], a running handler holds no connection. With [sqlq.RowLock], each worker holds
// a connection with an open transaction, and a message costs two round trips. With
// [sqlq.AdvisoryLock], the rows of one claim share a connection that holds session locks. Other
// programs can take the same locks:
//
//	SELECT pg_advisory_lock(hashtextextended('jobs-7', 0))
//
// # Column types
//
// An id is an integer, a uuid, text, or any other ordered type with an exact text form. A payload
// is bytea, text, json or jsonb. A text or JSON column accepts only valid text or JSON, and jsonb
// preserves the value but not the bytes. A timestamp without time zone holds UTC. Times come from
// the server's clock.
//
// # Durability and failover
//
// Statements run at READ COMMITTED, whatever the session's default; see [Options].AllowReadCommitted.
// Publish waits for the disk even if synchronous_commit is off. With that setting, a server crash can
// undo the latest acks, and those messages are redelivered. Your own transactions keep their own settings.
//
// When a session turns out to be read-only, the pools reconnect, so that they follow a failover.
// The pools of [Open] also leave a server that stops responding, once another host accepts writes.
//
// A commit on the pools of Open returns an error if its context ends while it waits for a synchronous
// standby. A statement whose context ends closes its connection, unless it runs in a handler's
// transaction.
//
// # Proxies and tenants
//
// If a proxy ignores cancel requests, a statement that times out occupies its connection for up to 15
// s. While it balances reads, Pgpool-II 4.7 can hang a session that prepares several statements
// together. A user that a pool's hook selects with SET SESSION AUTHORIZATION must be able to read and
// update the queue table.
//
// job.StepTx stores its result as the role of Run's context, but with the hook's other settings, so
// row-level security must not hide the job from them. Prefer one [Wrap] for all tenants, because each
// [DB] checks only its own workers against the size of the pool.
//
// # Terms in the source code
//
// A line is the rows of one key in a FIFO queue, or the whole queue if it has no keys. The line of a
// pool is unrelated: it is the queue of calls that wait for a connection. A mark is the comment that a
// migration puts on a column that it adds.
package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/connlimit"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Options configures a [DB]. Zero values select the defaults.
type Options struct {
	// MaxConns is the size of each of the two pools that [Open] creates: one for consumers and
	// publishers, and [DB.Pool]. The default is pool_max_conns of the DSN. It must be zero for [Wrap].
	//
	// Without either, a pool has up to 16 connections, or one per CPU if that is more. It normally
	// takes at most a quarter of its own and the server's free connections, so that replicas share the
	// server. It keeps at least two, and one more for each worker that holds a connection. Once a
	// caller has waited 2 s, the pool grows by one connection a second while a tenth of the server's
	// limit stays free, or warns that it cannot.
	MaxConns int
	// Poll is the interval at which an idle consumer checks for messages. The queues of one table
	// share a poll. Messages published through the same DB, and delayed messages that become due,
	// are seen immediately. The default is 500 ms. With Notify it is 5 s, while the listening
	// connection is up and polls find no message that lacked a notification.
	Poll time.Duration
	// Notify uses LISTEN/NOTIFY to wake consumers in other processes. Set it for both publishers
	// and consumers. All consumers of a DB share one listening connection, and polling continues as
	// a fallback. Publish notifies after its commit. In a caller's transaction, the notification is
	// sent with the messages.
	Notify bool
	// NotifyEvery is the minimum interval between this process's notifications for one queue,
	// because the server serializes commits that contain a NOTIFY. The default is 10 ms.
	NotifyEvery time.Duration
	// Middleware wraps every publish to a queue or an outbox of this DB. The first is outermost.
	Middleware []settle.PublishMiddleware
	// IsolateCallers turns group commit off, so that each publish runs in its own transaction with
	// its caller's context. Set it if sessions are set up from that context, for example with a
	// tenant. After [Wrap], each call then also looks up a table that has no Schema. A pool with
	// PrepareConn or BeforeAcquire implies it.
	IsolateCallers bool
	// AllowReadCommitted declares that transactional handlers, inbox handlers, job.StepTx and job.LoopTx
	// are correct at READ COMMITTED, at which they always run. Without it, they fail with a
	// [*settle.ConfigError] if the session's default level is REPEATABLE READ or SERIALIZABLE.
	AllowReadCommitted bool
	// Logger receives the warnings of calls outside a runtime, such as that a table needs slower
	// inserts or ignores priorities. The default is [slog.Default].
	Logger *slog.Logger
}

const (
	defaultMaxConns    = 16
	defaultPoll        = 500 * time.Millisecond
	defaultNotifyEvery = 10 * time.Millisecond
	// defaultConnectTimeout keeps a host that has vanished from delaying the next host of the DSN.
	defaultConnectTimeout = 10 * time.Second
	// A query whose context ends is cancelled on the server. cancelTimeout is how long to wait for
	// that before the connection is closed.
	cancelTimeout = 2 * time.Second
	// Every idleCheckPeriod, pgxpool closes the connections that were unused for defaultIdleTime. Each
	// check also reverses the order in which it hands them out. With a period below the idle time, a
	// single poll would therefore keep several connections open.
	defaultIdleTime = 15 * time.Second
	idleCheckPeriod = 20 * time.Second
)

// DB is a PostgreSQL database. It is safe for concurrent use.
type DB struct {
	pool     *pgxpool.Pool   // for consumers and publishers
	appPool  *pgxpool.Pool   // for the application; equal to pool after Wrap
	line     *admission.Line // of pool
	room     *engine.Room    // the connection budget of appPool
	db       engine.Database
	shared   *database.Shared
	notifier *notifier // nil without Notify
	std      sqlPools

	failover *failover
	watchdog *watchdog // nil after Wrap
	overflow *overflow // nil after Open

	// These are nil if the pools have an explicit size.
	server *connlimit.Server
	share  *connlimit.Share // of pool
}

// Open returns a DB for a URL or a keyword/value DSN, as accepted by pgxpool.ParseConfig. It does
// not connect: connection errors are returned by the first call that needs the database. An invalid
// or ambiguous DSN returns a [*settle.ConfigError] that does not contain the password.
//
// The default connect_timeout is 10 s and client_encoding is always UTF8. Unless the DSN sets
// pool_max_conn_idle_time, a connection is closed after 15 to 35 s without use. Close the DB after
// everything that uses it has stopped.
func Open(dsn string, o Options) (*DB, error) {
	o, err := o.check()
	if err != nil {
		return nil, err
	}
	config, err := parseDSN(dsn)
	if err != nil {
		return nil, err
	}
	d := &DB{failover: new(failover)}
	d.watchdog = startWatchdog(&config.ConnConfig.Config, func(address string) {
		logs.For(context.Background(), o.Logger).Warn("postgres: server stopped responding; switching to another host", "address", address)
		d.failover.reset()
	})
	d.failover.hook(&config.ConnConfig.Config)
	given, err := pgx.ParseConfig(dsn) // unlike pgxpool, keeps pool_max_conns in RuntimeParams
	hasDefaultSize := o.MaxConns == 0 && err == nil && given.RuntimeParams["pool_max_conns"] == ""
	if hasDefaultSize {
		config.MaxConns = max(defaultMaxConns, config.MaxConns)
	} else {
		config.MaxConns = cmp.Or(int32(o.MaxConns), config.MaxConns)
		onRejection(&config.ConnConfig.Config, d.failover.shrink)
	}
	if err == nil && given.ConnectTimeout == 0 && !strings.Contains(dsn, "connect_timeout") {
		config.ConnConfig.ConnectTimeout = defaultConnectTimeout
	}
	if err == nil && given.RuntimeParams["pool_max_conn_idle_time"] == "" {
		config.MaxConnIdleTime = defaultIdleTime
		if given.RuntimeParams["pool_health_check_period"] == "" {
			config.HealthCheckPeriod = idleCheckPeriod
		}
	}
	if config.ConnConfig.RuntimeParams["application_name"] == "" {
		config.ConnConfig.RuntimeParams["application_name"] = "settle"
	}
	// pgx supports only UTF8, whatever the database's encoding.
	config.ConnConfig.RuntimeParams["client_encoding"] = "UTF8"
	config.ConnConfig.BuildContextWatcherHandler = watchContexts(false)
	config.ConnConfig.OnNotice = noteUnreplicated
	config.AfterConnect = setConformingStrings
	appConfig := config.Copy()
	config.ConnConfig.BuildContextWatcherHandler = watchContexts(true)
	config.AfterConnect = func(ctx context.Context, c *pgx.Conn) error {
		return errors.Join(setConformingStrings(ctx, c), tuneSession(ctx, c))
	}
	config.ShouldPing = func(ctx context.Context, p pgxpool.ShouldPingParams) bool {
		return p.IdleDuration > time.Second && !driver.Repeated(ctx) // one second is pgxpool's default
	}
	if hasDefaultSize {
		defer d.shareServer(config, appConfig, o.Logger)()
	}
	if d.appPool, err = pgxpool.NewWithConfig(context.Background(), appConfig); err != nil {
		d.watchdog.close()
		return nil, fmt.Errorf("postgres: %w", err)
	}
	if d.pool, err = pgxpool.NewWithConfig(context.Background(), config); err != nil {
		d.appPool.Close()
		d.watchdog.close()
		return nil, fmt.Errorf("postgres: %w", err)
	}
	d.failover.watch(d.pool, d.appPool)
	d.setUp(o)
	d.room = roomOf(d.appPool)
	return d, nil
}

// Wrap returns a DB that uses the caller's pool. [DB.Close] leaves the pool open. The pool needs
// one connection for each worker that uses [sqlq.RowLock], [sqlq.AdvisoryLock] or a transaction,
// plus two. It is reset when one of its sessions turns out to be read-only.
//
// While the pool is exhausted, leased jobs and the permits of shared limits are renewed and settled on up
// to two additional connections. They have the pool's configuration and hooks, and are closed after about 3 s
// without use.
//
// If a handler's query is cancelled by its context, pgx closes the connection unless the pool's
// BuildContextWatcherHandler sends a cancel request. The attempt is counted either way.
func Wrap(pool *pgxpool.Pool, o Options) (*DB, error) {
	if pool == nil {
		return nil, &settle.ConfigError{Source: "postgres", Setting: "pool", Reason: "the pool is nil", Fix: "pass an open pool"}
	}
	o, err := o.check()
	if err == nil && o.MaxConns != 0 {
		err = &settle.ConfigError{Source: "postgres", Setting: "MaxConns", Reason: "Wrap does not resize the pool", Fix: "set MaxConns in the pool's configuration"}
	}
	if err != nil {
		return nil, err
	}
	d := &DB{pool: pool, appPool: pool, failover: new(failover)}
	d.overflow = &overflow{logger: o.Logger, failover: d.failover}
	d.failover.watch(pool)
	d.setUp(o)
	d.db.Lent = true
	d.room = d.db.Room
	return d, nil
}

func (o Options) check() (Options, error) {
	for _, s := range []struct {
		name  string
		value int64
	}{{"MaxConns", int64(o.MaxConns)}, {"Poll", int64(o.Poll)}, {"NotifyEvery", int64(o.NotifyEvery)}} {
		if s.value < 0 {
			return o, &settle.ConfigError{Source: "postgres", Setting: s.name, Reason: fmt.Sprintf("%d is negative", s.value), Fix: "use zero for the default, or a positive value"}
		}
	}
	if o.NotifyEvery == 0 {
		o.NotifyEvery = defaultNotifyEvery
	}
	return o, nil
}

// durable makes a transaction's commit wait for the disk if synchronous_commit is off.
var durable = []driver.Step{{SQL: "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'"}}

func (d *DB) setUp(o Options) {
	d.shared = &database.Shared{}
	most := int(d.pool.Config().MaxConns)
	size := func() int { return most }
	if d.share != nil {
		size = d.share.Size
	}
	d.line = admission.New(size, d.overflow.size())
	d.db = engine.Database{
		Dialect: dialect{}, Poll: cmp.Or(o.Poll, defaultPoll), Middleware: o.Middleware,
		SessionsVary: o.IsolateCallers || hasSessionHook(d.pool.Config()), Logger: o.Logger,
		DB:      &pool{p: d.pool, failover: d.failover, demand: d.demand(o), overflow: d.overflow, line: d.line},
		Durable: &pool{p: d.pool, failover: d.failover, durable: true, overflow: d.overflow, line: d.line},
		OnError: d.failover.observe,
		Server:  serverOf(d.pool.Config().ConnConfig),
		Room:    roomOf(d.pool),
		Shared:  func(context.Context) (*database.Shared, error) { return d.shared, nil },
	}
	if !o.AllowReadCommitted {
		d.db.Isolation = &database.Isolation{
			Source: "postgres", Setting: "default_transaction_isolation", Query: defaultIsolation,
			Stricter: []string{"repeatable read", "serializable"}, Pool: d.db.DB,
		}
	}
	if o.Notify {
		d.notifier = newNotifier(d.pool, d.shared, o)
		d.shared.Bell = d.notifier
	}
}

// demand returns the connections that the DB can open whatever the server's limit.
func (d *DB) demand(o Options) connlimit.Pools {
	if d.server != nil {
		return connlimit.Pools{}
	}
	all := connlimit.Pools{Setting: "MaxConns", Count: 2, Size: int(d.pool.Config().MaxConns)}
	if d.appPool == d.pool {
		all.Count = 1
	}
	if o.Notify {
		all.Extra = 1
	}
	return all
}

// hasSessionHook reports whether a hook of the pool can set up a session from the caller's context.
func hasSessionHook(config *pgxpool.Config) bool {
	//lint:ignore SA1019 the caller's pool may still use BeforeAcquire
	return config.PrepareConn != nil || config.BeforeAcquire != nil
}

func roomOf(p *pgxpool.Pool) *engine.Room {
	return &engine.Room{Most: func() int { return int(p.Config().MaxConns) }}
}

// Pool returns a pool for the application's queries and transactions. After [Open], it is separate
// from the consumers' pool, has the same size and connects on first use. After [Wrap], it is the
// wrapped pool.
func (d *DB) Pool() *pgxpool.Pool { return d.appPool }

// Database returns the engine's view of the DB, for packages built on sqlq such as outbox.
func (d *DB) Database() *engine.Database { return &d.db }

// HandlerTx begins a READ COMMITTED transaction on [DB.Pool] and runs the given steps in it. Its
// commit waits for the disk. It is for packages built on sqlq, such as inbox.
func (d *DB) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[pgx.Tx], error) {
	return beginHandlerTx[pgx.Tx](ctx, &pool{p: d.appPool, failover: d.failover}, d.db.Isolation, first)
}

// HandlerRoom returns the connection budget of the pool that [DB.HandlerTx] uses.
func (d *DB) HandlerRoom() *engine.Room { return d.room }

// Close stops background work and closes the pools that [Open] created.
func (d *DB) Close() error {
	if d.notifier != nil {
		d.notifier.close()
	}
	d.server.Close()
	d.failover.close()
	d.overflow.close()
	if d.appPool != d.pool {
		d.appPool.Close()
		d.pool.Close()
		d.watchdog.close()
	}
	return d.sqlPools().close()
}

// Queue is a queue in a PostgreSQL table. It is a [settle.Source] and a [settle.Publisher].
type Queue struct {
	*engine.Queue
	db *DB
}

// Queue returns the queue described by t. It does no I/O: problems with the table are returned by
// the first call that needs it.
func (d *DB) Queue(t sqlq.Table) *Queue {
	return &Queue{Queue: engine.NewQueue(&d.db, t), db: d}
}

// Tx adapts a pgx transaction for methods that take an [engine.Execer], such as those of an outbox.
func Tx(tx pgx.Tx) engine.Execer {
	if tx == nil {
		return nil
	}
	return userTx{tx}
}

// HandleTx registers a handler that runs in a READ COMMITTED transaction. An Ack commits the
// handler's writes together with the ack. Any other outcome rolls them back and is then applied.
// The handler must not commit or roll back, and publishes with [Queue.In].
//
// Each worker uses one connection. With [sqlq.RowLock], the transaction holds the row lock. With
// [sqlq.Lease], the lease is renewed while the handler runs; if it is lost, the transaction is
// rolled back with [settle.ErrLeaseLost]. With [sqlq.AdvisoryLock], the transaction's connection
// holds the lock. Batches are not supported.
func HandleTx(rt *settle.Runtime, q *Queue, handler func(context.Context, pgx.Tx, *settle.Delivery) settle.Outcome, o settle.Options) *settle.Subscription {
	if q == nil || handler == nil {
		return rt.Handle(q, nil, o) // Run reports which argument is nil
	}
	source, h := engine.Transactional(q.Queue, engine.TxRules{}, nil, handler)
	return rt.Handle(source, h, o)
}

// Channel returns the LISTEN/NOTIFY channel of the queue's table. After inserting rows with your
// own SQL, wake consumers with SELECT pg_notify(channel, group), where group is the queue's
// GroupValue. An empty payload wakes all queues of the table.
func (q *Queue) Channel() string { return channel(q.Table().Schema, q.Table().Name) }
