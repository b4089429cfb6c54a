// Package mysql runs job queues in MySQL 8.4 and 9, and in MariaDB 10.11 or newer, using
// github.com/go-sql-driver/mysql.
//
//	db, err := mysql.Open("user:password@tcp(127.0.0.1:3306)/app", mysql.Options{})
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
// [Wrap] uses an existing *sql.DB instead of a DSN.
//
// # Transactions
//
// [Queue.In] enqueues a message in your transaction. [HandleTx] gives a handler a
// transaction that commits together with the ack:
//
//	transfer := func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
//		if _, err := tx.ExecContext(ctx, "INSERT INTO ledger (entry) VALUES (?)", d.Body); err != nil {
//			return settle.Retry(err) // rolls back
//		}
//		return settle.Ack() // commits
//	}
//	app.QueueTx(a, "transfers", 8, mysql.HandleTx, transfer)
//
// # Locking
//
// With [sqlq.Lease], a running handler holds no connection, and claiming or settling any number of
// rows costs at most two round trips. With [sqlq.RowLock], each worker holds a connection with an
// open transaction. With [sqlq.AdvisoryLock], the rows of one claim share a connection that holds
// GET_LOCK locks. Lock names are server-wide, so they include the database:
//
//	CONCAT('settle:', SHA2('DATABASE/key/NAME', 224))
//
// Transactions run at READ COMMITTED, whatever the server's default; see [Options].AllowReadCommitted.
// One that ends in a deadlock (error 1213) is retried. Consumers wait one second for a row lock, then
// settle the other rows and retry the locked row later.
//
// # Column types
//
// An id is an integer, char, varchar, binary, varbinary or MariaDB's uuid. A payload is a blob,
// text or JSON. A text or JSON column accepts only valid text or JSON, and MySQL's JSON preserves
// the value but not the bytes. A DATETIME holds UTC, so fill it with UTC_TIMESTAMP(6), not NOW().
// Times come from the server's clock. Text is compared by the column's collation, which is
// case-sensitive in tables that CreateTable creates.
//
// # Failover
//
// When a session turns out to be read-only, idle connections are closed, so that the pools follow a
// failover. The pools of [Open] also replace each connection after three minutes.
//
// # Wrapped pools
//
// An enqueue or a single ack takes five more round trips if the table has a trigger, the account lacks
// the TRIGGER privilege, or autocommit is off. So does an enqueue with a unique key, a custom ack, and
// an ack by an ID column that is not the primary key. A driver wrapper adds one round trip to each call
// outside your transactions. A network that is registered with RegisterDialContext has no KILL QUERY,
// like a wrapped pool.
//
// With [sqlq.RowLock], a handler that ends its transaction frees the row before the attempt is counted.
// The message can then run a few more times than MaxAttempts.
//
// # Open snapshots
//
// While a snapshot is open, InnoDB keeps an index entry for every job that finishes. Claims skip those
// entries, except in three cases:
//
//   - A job committed late, lost its lease or got a new priority. Only a scan from the start of the
//     index finds it, and a busy queue spends at most 5% of its time on such scans.
//   - The ID column is a MariaDB uuid, or text without a binary collation.
//   - Jobs of several priorities are arriving on MariaDB.
//
// Idle polls, queue depths, FairBy and limits per key slow down meanwhile. If the polls of many
// replicas overload the server, raise [Options].Poll.
//
// # Locks of unique keys
//
// At REPEATABLE READ, or in a call with eight or more keys, a duplicate of any scope keeps the waiting
// job from starting until the caller's transaction ends. If the key belongs to a running or recently
// finished job, or to another open transaction, the publishers of neighbouring keys can wait that long
// too. So can those of messages without a key.
//
// On MySQL at REPEATABLE READ, every insert waits if another transaction has published the key since
// the caller's snapshot. UniqueWhileKept, or a call with several keys that have Unique.For, avoids that
// for those keys. Two such calls can still deadlock if a third rolls back, if a key was just freed, or
// if an outbox takes over an expired key.
//
// # Sessions, proxies and clusters
//
// The statements for unique keys set session variables whose names start with @settle_. MaxScale before
// 24.02.3 routes a request by its first statement, which does not work with [sqlq.AdvisoryLock]. If
// processes write to several nodes of a cluster, only [sqlq.Lease] without FIFO is usable, and claims
// and publishes can fail with error 1213.
//
// ProxySQL locks settle's sessions to their hostgroup. With [Wrap] or [HandleTx], your own queries fail
// with error 9006 if a rule sends them to a replica. A trigger must not signal an SQLSTATE of class 08,
// which looks like an outage.
//
// # Terms in the source code
//
// A line is the rows of one key in a FIFO queue, or the whole queue if it has no keys. The line of a
// pool is unrelated: it is the queue of calls that wait for a connection. A mark is the comment that a
// migration puts on a column that it adds.
package mysql

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/connlimit"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// Options configures a [DB]. Zero values select the defaults.
type Options struct {
	// MaxConns is the size of each of the two pools that [Open] creates: one for consumers and
	// publishers, and one for [DB.SQL] and [HandleTx]. It must be zero for [Wrap].
	//
	// By default, a pool has up to 16 connections. It normally takes at most a quarter of its own and
	// the server's free connections, so that replicas share the server. It keeps at least two, and one
	// more for each worker that holds a connection. Once a caller has waited 2 s, the pool grows by one
	// connection a second while a tenth of the server's limit stays free, or warns that it cannot.
	MaxConns int
	// Poll is the interval at which an idle consumer checks for messages. The default is 500 ms.
	// Messages published through the same DB, and delayed messages that become due, are seen
	// immediately.
	Poll time.Duration
	// Middleware wraps every publish to a queue or an outbox of this DB. The first is outermost.
	Middleware []settle.PublishMiddleware
	// IsolateCallers turns group commit off, so that each publish runs in its own transaction with
	// its caller's context. Set it if sessions are set up from that context, for example with a
	// tenant. After [Wrap], each call then also looks up a table that has no Schema.
	IsolateCallers bool
	// AllowReadCommitted declares that transactional handlers, inbox handlers, job.StepTx and job.LoopTx
	// are correct at READ COMMITTED, at which they always run. Without it, they fail with a
	// [*settle.ConfigError] if the session's default level is SERIALIZABLE.
	AllowReadCommitted bool
	// Logger receives the warnings of calls outside a runtime, such as that a table needs slower
	// inserts or ignores priorities. The default is [slog.Default].
	Logger *slog.Logger
}

const (
	defaultMaxConns = 16
	defaultPoll     = 500 * time.Millisecond
	// minReadTimeout is the lowest read timeout of the consumers' pool, whose statements may wait for
	// a lock.
	minReadTimeout = 30 * time.Second
	dialTimeout    = 10 * time.Second
	// connLifetime is how long a connection is reused. An idle consumer writes nothing, so it would
	// otherwise stay connected to a former primary.
	connLifetime = 3 * time.Minute
	// connIdleTime is how long an unused connection stays open. database/sql hands out the most
	// recently used one, so polls do not keep the others open.
	connIdleTime = 15 * time.Second
)

// DB is a MySQL or MariaDB database. It is safe for concurrent use.
type DB struct {
	pool   *sql.DB // for the application and for handlers' transactions
	owned  []*sql.DB
	db     engine.Database
	tx     engine.Database // for transactional handlers
	killer killer
	shared *database.Shared

	failover   failover
	overridden []string // warnings about DSN settings that Open replaced

	// These are nil if the pools have an explicit size.
	server *connlimit.Server
	shares map[*sql.DB]*poolShare
}

// Open returns a DB for a DSN of the form user:password@tcp(host:3306)/database. It does not
// connect: connection errors are returned by the first call that needs the database. An invalid or
// ambiguous DSN returns a [*settle.ConfigError] that does not contain the password.
//
// Open always turns on clientFoundRows and autocommit. Unless the DSN sets them, time_zone is
// '+00:00', timeout is 10 s and maxAllowedPacket is the server's. The consumers' pool also uses
// multiStatements, utf8mb4 and strict mode. Close the DB after everything that uses it has stopped.
//
// In the consumers' pool, readTimeout is at least 30 s. parseTime, loc and columnsWithAlias affect
// only your own queries. Both pools close a connection after 15 s without use.
func Open(dsn string, o Options) (*DB, error) {
	o, err := o.check()
	if err != nil {
		return nil, err
	}
	config, overridden, err := parseDSN(dsn)
	if err != nil {
		return nil, err
	}
	if config.Timeout == 0 {
		config.Timeout = dialTimeout
	}
	config.ClientFoundRows = true
	config.Logger = &mysqldriver.NopLogger{} // this package returns the errors that it would log
	if config.MaxAllowedPacket == mysqldriver.NewConfig().MaxAllowedPacket {
		config.MaxAllowedPacket = 0 // use the server's limit, above which it closes the connection
	}
	d := &DB{overridden: overridden}
	if o.MaxConns == 0 {
		d.server = connlimit.NewServer(d.recount, o.Logger)
		d.shares = make(map[*sql.DB]*poolShare)
	}
	zone := ""
	if config.Params["time_zone"] == "" {
		zone = ", time_zone = '+00:00'"
	}
	own := config.Clone()
	own.MultiStatements = true
	own.InterpolateParams = true
	own.RejectReadOnly = false // it would retry on every connection; see failover instead
	if err := own.Apply(mysqldriver.TinyInt1IsBool(false)); err != nil {
		return nil, err
	}
	if own.ReadTimeout > 0 {
		own.ReadTimeout = max(own.ReadTimeout, minReadTimeout)
	}
	const session = "SET SESSION autocommit = 1"
	const strict = ", NAMES utf8mb4, innodb_lock_wait_timeout = 1, sql_safe_updates = 0, sql_select_limit = DEFAULT, sql_big_selects = 1, sql_mode = CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_TRANS_TABLES')"
	if d.pool, err = d.open(config, o, &d.tx, &d.killer, session+zone); err != nil {
		return nil, err
	}
	claims, err := d.open(own, o, &d.db, nil, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", session+zone+strict)
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	d.setUp(o, claims, true, config.DBName)
	d.db.Dialect = dialect{database: config.DBName, shortLockWaits: true}
	d.db.Server = serverOf(config)
	d.tx.Server = serverOf(config)
	return d, nil
}

// open creates the pool of owner. If k is not nil, it cancels statements whose context ends.
func (d *DB) open(config *mysqldriver.Config, o Options, owner *engine.Database, k *killer, setUp ...string) (*sql.DB, error) {
	c, err := newConnector(config, k, &d.failover, setUp...)
	if err != nil {
		return nil, &settle.ConfigError{Source: "mysql", Setting: "dsn", Reason: "the driver rejects the DSN", Fix: "correct that setting", Err: err}
	}
	p := sql.OpenDB(c)
	p.SetMaxOpenConns(cmp.Or(o.MaxConns, defaultMaxConns))
	p.SetMaxIdleConns(cmp.Or(o.MaxConns, defaultMaxConns))
	if d.server != nil {
		c.share = newPoolShare(d.server, p, owner, owner == &d.tx)
		d.shares[p] = c.share
	}
	p.SetConnMaxLifetime(connLifetime)
	p.SetConnMaxIdleTime(connIdleTime)
	d.owned = append(d.owned, p)
	d.failover.watch(p)
	return p, nil
}

// Wrap returns a DB that uses the caller's pool and its settings. [DB.Close] leaves the pool open.
// Each statement costs a round trip, whereas [Open] sends several at a time. The usual enqueue and a
// single ack are one statement, which runs in autocommit at the session's isolation level.
//
// The pool needs one connection for each worker that uses [sqlq.RowLock], [sqlq.AdvisoryLock] or a
// transaction, plus two. Set SetMaxIdleConns to the same number; with its default of two, the pool
// reconnects constantly. To follow a failover, add rejectReadOnly=true to its DSN and set
// SetConnMaxLifetime to a few minutes. A table with custom Statements or Events needs
// clientFoundRows=true.
//
// If another package wraps the driver, as for tracing, text and bytes are sent as parameters. Add
// interpolateParams=true to the DSN, or each such statement is prepared in a round trip of its own.
func Wrap(pool *sql.DB, o Options) (*DB, error) {
	if pool == nil {
		return nil, &settle.ConfigError{Source: "mysql", Setting: "pool", Reason: "the pool is nil", Fix: "pass an open *sql.DB"}
	}
	if o.MaxConns != 0 {
		return nil, &settle.ConfigError{Source: "mysql", Setting: "MaxConns", Reason: "Wrap does not resize the pool", Fix: "call SetMaxOpenConns on the pool"}
	}
	o, err := o.check()
	if err != nil {
		return nil, err
	}
	d := &DB{pool: pool}
	d.setUp(o, pool, false, "")
	d.tx.Room = d.db.Room // both use the same pool
	d.db.Lent = true
	d.failover.watch(pool)
	return d, nil
}

func (o Options) check() (Options, error) {
	for _, s := range []struct {
		name  string
		value int64
	}{{"MaxConns", int64(o.MaxConns)}, {"Poll", int64(o.Poll)}} {
		if s.value < 0 {
			return o, &settle.ConfigError{Source: "mysql", Setting: s.name, Reason: fmt.Sprintf("%d is negative", s.value), Fix: "use zero for the default, or a positive value"}
		}
	}
	if o.Poll == 0 {
		o.Poll = defaultPoll
	}
	return o, nil
}

func (d *DB) setUp(o Options, claims *sql.DB, multi bool, databaseName string) {
	d.shared = &database.Shared{}
	own := &pool{db: claims, multi: multi, killer: &d.killer}
	own.line = newLine(claims)
	d.killer.pool = claims
	lent := &pool{db: d.pool, forHandlers: true, killer: &d.killer, line: own.line}
	if d.pool != claims {
		lent.line = newLine(d.pool)
	}
	var isolation *database.Isolation
	if !o.AllowReadCommitted {
		// REPEATABLE READ is accepted, because it is the default of every server, and so nobody's choice.
		isolation = &database.Isolation{
			Source: "mysql", Setting: "transaction_isolation", Query: "SELECT /*!80001 @@transaction_isolation */ /*M! @@tx_isolation */",
			Stricter: []string{"serializable"}, Pool: lent, Once: !o.IsolateCallers,
		}
	}
	for at, p := range map[*engine.Database]*pool{&d.db: own, &d.tx: lent} {
		at.Dialect = dialect{database: databaseName}
		at.DB = p
		at.Durable = p
		at.Poll = o.Poll
		at.Middleware = o.Middleware
		at.Home = databaseName
		at.OnError = d.failover.observe
		at.SessionsVary = o.IsolateCallers
		at.Isolation = isolation
		at.Logger = o.Logger
		p.owner = at
		p.failover = &d.failover
		p.wrapped = !multi
		p.binds = isWrapped(reflect.ValueOf(p.db))
		p.overridden = d.overridden
		p.share = d.shares[p.db]
		at.Room = &engine.Room{Most: func() int { return p.share.most(p.db) }}
		at.Shared = func(context.Context) (*database.Shared, error) { return d.shared, nil }
	}
}

func newLine(p *sql.DB) *admission.Line {
	return admission.New(func() int { return p.Stats().MaxOpenConnections }, 0)
}

// SQL returns a pool for the application's queries and transactions.
func (d *DB) SQL() *sql.DB { return d.pool }

// Database returns the engine's view of the DB, for packages built on sqlq such as outbox.
func (d *DB) Database() *engine.Database { return &d.db }

// HandlerTx begins a READ COMMITTED transaction on [DB.SQL] and runs the given steps in it. It is
// for packages built on sqlq, such as inbox.
func (d *DB) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	return consume.Lend[*sql.Tx](ctx, d.tx.DB, d.tx.Isolation, func(err error) bool { return errors.Is(err, errTxEnded) }, first...)
}

// HandlerRoom returns the connection budget of the pool that [DB.HandlerTx] uses.
func (d *DB) HandlerRoom() *engine.Room { return d.tx.Room }

// Close stops background work and closes the pools that [Open] created.
func (d *DB) Close() error {
	d.server.Close()
	d.failover.close()
	d.killer.running.Wait()
	var errs []error
	for _, p := range d.owned {
		errs = append(errs, p.Close())
	}
	return errors.Join(errs...)
}

// Queue is a queue in a MySQL or MariaDB table. It is a [settle.Source] and a [settle.Publisher].
type Queue struct {
	*engine.Queue
	db *DB
}

// Queue returns the queue described by t. It does no I/O: problems with the table are returned by
// the first call that needs it.
func (d *DB) Queue(t sqlq.Table) *Queue {
	return &Queue{Queue: engine.NewQueue(&d.db, t), db: d}
}

// Tx adapts a transaction for methods that take an [engine.Execer], such as those of an outbox.
func Tx(tx *sql.Tx) engine.Execer {
	if tx == nil {
		return nil
	}
	return userTx{txSender(tx)}
}

// HandleTx registers a handler that runs in a READ COMMITTED transaction. An Ack commits the
// handler's writes together with the ack. Any other outcome rolls them back and is then applied.
// The handler must not commit, roll back or run a statement that commits implicitly, such as CREATE
// TABLE. It publishes with [Queue.In].
//
// Each worker uses one connection of [DB.SQL]. With [sqlq.RowLock], the transaction holds the row
// lock. With [sqlq.Lease], the lease is renewed while the handler runs; if it is lost, the
// transaction is rolled back with [settle.ErrLeaseLost]. With [sqlq.AdvisoryLock], the
// transaction's connection holds the lock. Batches are not supported.
//
// A query whose context ends is stopped with KILL QUERY, and the transaction stays open for the
// outcome. After [Wrap], the driver closes the connection instead. The handler's writes are then
// rolled back, and the attempt is counted afterwards unless another worker has claimed the row.
func HandleTx(rt *settle.Runtime, q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome, o settle.Options) *settle.Subscription {
	if q == nil || handler == nil {
		return rt.Handle(q, nil, o) // Run reports which is nil
	}
	source, h := transactional(q, handler)
	return rt.Handle(source, h, o)
}

// transactional returns the source and the handler that HandleTx registers.
func transactional(q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome) (settle.Source, settle.Handler) {
	return engine.Transactional(engine.NewQueue(&q.db.tx, q.Table()), engine.TxRules{}, nil, handler)
}
