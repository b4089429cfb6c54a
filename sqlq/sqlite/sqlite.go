// Package sqlite runs job queues in a SQLite file, using modernc.org/sqlite. It needs no server and
// no cgo.
//
//	db, err := sqlite.Open("app.db", sqlite.Options{})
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
// [Queue.In] enqueues a message in your transaction, and [HandleTx] commits a handler's
// writes together with the ack. [Wrap] uses an existing *sql.DB.
//
// # Durability
//
// The database runs in WAL mode. Publish, transactional handlers and your own writes on [DB.SQL] wait
// for the disk (synchronous=FULL). Claims and other settlements do not (synchronous=NORMAL), unless
// Options.Durable is set. They survive a crash of the process. A power failure can undo the latest of
// them, which redelivers messages but loses none.
//
// Times are stored in INTEGER columns, as microseconds since 1970 by the process's clock.
//
// An empty body is read as an empty slice from a TEXT column, which the standard tables have, and as
// nil from a BLOB column.
//
// # Concurrency
//
// With [sqlq.Lease], several processes can share a file. With [sqlq.AdvisoryLock], the locks are in
// memory, so a lock file next to the database keeps a second process off the table. [sqlq.RowLock]
// is not supported.
//
// SQLite has one writer at a time. Writers of this package in one process take turns. They wait up
// to Options.BusyTimeout for any other writer. An open write transaction blocks every queue in the
// file.
//
// # Temporary files
//
// After [Open], queues keep their temporary data in memory, so they run on a read-only root file
// system. Index builds and the pool of [DB.SQL] use temporary files for large statements. Set the
// environment variable SQLITE_TMPDIR if the system's temporary directory is not writable.
//
// # Foreign keys and statistics
//
// A consumer fails to start if an ack would delete a referenced row while foreign keys are not
// enforced, as in [HandleTx] on a [sqlq.Standard] table. Use [sqlq.Jobs], or wrap a pool with
// _pragma=foreign_keys(1).
//
// If ANALYZE or PRAGMA optimize has seen a nearly empty queue table, a consumer analyzes the table
// again when it grows. It then briefly creates the view settle_analyzed.
//
// # Terms in the source code
//
// A line is the rows of one key in a FIFO queue, or the whole queue if it has no keys.
package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	modernc "modernc.org/sqlite"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Options configures a [DB]. Zero values select the defaults.
type Options struct {
	// BusyTimeout is how long a writer waits for another writer. The default is 5 s.
	BusyTimeout time.Duration
	// Poll is the interval at which an idle consumer checks for messages. The default is 500 ms.
	// Messages published in the same process, and delayed messages that become due, are seen
	// immediately.
	Poll time.Duration
	// Durable makes claims and settlements wait for the disk too. It costs one sync per group
	// commit.
	Durable bool
	// Middleware wraps every publish to a queue or an outbox of this DB. The first is outermost.
	Middleware []settle.PublishMiddleware
	// IsolateCallers turns group commit off for publishers, so that each publish runs in its own
	// transaction.
	IsolateCallers bool
	// Logger receives the warnings of calls outside a runtime, such as that a table needs slower
	// inserts or ignores priorities. The default is [slog.Default].
	Logger *slog.Logger
}

const (
	defaultBusyTimeout = 5 * time.Second
	defaultPoll        = 500 * time.Millisecond
	// ownBusyTimeout is the busy timeout of the connections on which this package begins
	// transactions. It is short because the package retries by itself, and so notices the end of a
	// context.
	ownBusyTimeout = 100 * time.Millisecond
	// maxWAL is the size in bytes to which the WAL file is truncated. The file grows while a reader
	// such as a backup stays open. By default, SQLite frees that space only when the last connection
	// closes.
	maxWAL = 64 << 20
)

// DB is a SQLite database. It is safe for concurrent use.
type DB struct {
	pool  *sql.DB // for the application and for handlers' transactions
	pools []*sql.DB
	path  string // for errors; empty for a wrapped pool
	db    engine.Database

	mu     sync.Mutex // guards shared
	shared *database.Shared
}

// Open returns a DB for the file at path, which is created on first use. Errors about the file are
// returned by the first call that needs it. Close the DB after everything that uses it has stopped.
//
// The path is a file name, not a DSN. A URL, or a path with parameters such as
// app.db?_journal_mode=WAL, is rejected unless a file with that exact name exists. Use [Wrap] to
// pass driver parameters.
func Open(path string, o Options) (*DB, error) {
	if err := checkPath(path); err != nil {
		return nil, err
	}
	source := fmt.Sprintf("sqlite: %q", path)
	o, err := o.check(source)
	if err != nil {
		return nil, err
	}
	// An absolute path survives a change of the working directory.
	if path, err = filepath.Abs(path); err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	normal := "NORMAL"
	if o.Durable {
		normal = "FULL"
	}
	d := &DB{path: path}
	open := func(busy time.Duration, synchronous string, pragmas ...string) *sql.DB {
		pool, openErr := sql.Open("sqlite", dsn(path, busy, synchronous, pragmas...))
		err = errors.Join(err, openErr)
		if openErr == nil {
			d.pools = append(d.pools, pool)
		}
		return pool
	}
	// The application's pool keeps SQLite's defaults. With foreign keys, a migration that rebuilds a table
	// would cascade.
	const foreignKeys = "foreign_keys(1)"
	d.pool = open(o.BusyTimeout, "FULL")
	own := open(ownBusyTimeout, normal, tempInMemory, foreignKeys)
	durable := open(ownBusyTimeout, "FULL", tempInMemory, foreignKeys)
	ddl := open(ownBusyTimeout, "FULL", foreignKeys)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	ddl.SetMaxIdleConns(0) // it is rarely used
	d.setUp(o, own, durable)
	d.db.Durable = withDDLPool{DB: d.db.Durable, ddl: d.adapt(ddl, o)}
	return d, nil
}

// Wrap returns a DB that uses the caller's pool, driver and settings. [DB.Close] leaves the pool
// open. The driver must provide SQLite 3.42 or newer. The pool needs one connection for each
// consumer, plus two, plus those that handlers use.
//
// Give the DSN a busy timeout, WAL mode and _txlock=immediate. Without the last, a transaction that
// reads before it writes fails with "database is locked" whenever a worker has written in between.
func Wrap(pool *sql.DB, o Options) (*DB, error) {
	if pool == nil {
		return nil, &settle.ConfigError{Source: "sqlite", Setting: "pool", Reason: "the pool is nil", Fix: "pass an open *sql.DB"}
	}
	o, err := o.check("sqlite")
	if err != nil {
		return nil, err
	}
	d := &DB{pool: pool}
	d.setUp(o, pool, pool)
	d.db.Room = &engine.Room{Most: func() int { return pool.Stats().MaxOpenConnections }}
	if !o.Durable {
		d.db.Durable = durable{d.db.Durable}
	} else {
		d.db.DB = durable{d.db.DB}
		d.db.Durable = durable{d.db.Durable}
	}
	return d, nil
}

func (o Options) check(source string) (Options, error) {
	for _, s := range []struct {
		name  string
		value time.Duration
	}{{"BusyTimeout", o.BusyTimeout}, {"Poll", o.Poll}} {
		if s.value < 0 {
			return o, &settle.ConfigError{Source: source, Setting: s.name, Reason: fmt.Sprintf("%v is negative", s.value), Fix: "use zero for the default, or a positive value"}
		}
	}
	if o.BusyTimeout == 0 {
		o.BusyTimeout = defaultBusyTimeout
	}
	if o.Poll == 0 {
		o.Poll = defaultPoll
	}
	return o, nil
}

// adapt returns the engine's view of a pool.
func (d *DB) adapt(pool *sql.DB, o Options) driver.DB {
	explain := dialect{path: d.path}.explainTempFile
	db := &driver.SQL{Pool: pool, BeginWith: "BEGIN IMMEDIATE", Busy: busy, Patience: o.BusyTimeout, WrapError: explain}
	if _, ok := pool.Driver().(*modernc.Driver); ok { // Wrap also accepts other drivers
		db.WrapRows = func(rows *sql.Rows) driver.Rows { return nilBlobRows{rows} }
	}
	return db
}

func (d *DB) setUp(o Options, own, durable *sql.DB) {
	users := d.adapt(d.pool, o)
	d.db = engine.Database{
		Dialect: dialect{path: d.path}, DB: d.adapt(own, o), Durable: d.adapt(durable, o),
		OneWriter: true, Poll: o.Poll, Middleware: o.Middleware, SessionsVary: o.IsolateCallers, Logger: o.Logger,
		Shared: func(ctx context.Context) (*database.Shared, error) { return d.share(ctx, users) },
	}
}

// dsn returns the data source name of a file, with its path escaped. The settings apply to every
// connection.
func dsn(path string, busy time.Duration, synchronous string, pragmas ...string) string {
	slashed := filepath.ToSlash(path)
	if filepath.VolumeName(path) != "" {
		slashed = "/" + slashed
	}
	escaped := (&url.URL{Path: slashed}).EscapedPath()
	settings := url.Values{
		"_pragma": {
			"busy_timeout(" + strconv.FormatInt(busy.Milliseconds(), 10) + ")",
			"journal_mode(WAL)",
			"journal_size_limit(" + strconv.Itoa(maxWAL) + ")",
			"synchronous(" + synchronous + ")",
		},
		"_txlock": {"immediate"},
	}
	for _, pragma := range pragmas {
		settings.Add("_pragma", pragma)
	}
	return "file:" + escaped + "?" + settings.Encode()
}

// SQL returns a pool for the application's queries and transactions. After [Open], it uses WAL mode
// and the busy timeout, its transactions start with BEGIN IMMEDIATE, and its commits wait for the disk.
// As is SQLite's default, it does not enforce foreign keys.
func (d *DB) SQL() *sql.DB { return d.pool }

// Database returns the engine's view of the DB, for packages built on sqlq such as outbox.
func (d *DB) Database() *engine.Database { return &d.db }

// Close closes the pools that [Open] created.
func (d *DB) Close() error {
	var errs []error
	for _, p := range d.pools {
		errs = append(errs, p.Close())
	}
	return errors.Join(errs...)
}

// Queue is a queue in a SQLite table. It is a [settle.Source] and a [settle.Publisher].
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
	return callerTx{tx}
}

// HandleTx registers a handler that runs in a transaction. An Ack commits the handler's writes
// together with the ack. Any other outcome rolls them back and is then applied. The handler must
// not commit or roll back, and publishes with [Queue.In].
//
// The transaction blocks every other writer, so Workers must be 1 and Timeout must be set to less
// than half the lease. A handler that outlives its lease is rolled back with [settle.ErrLeaseLost].
func HandleTx(rt *settle.Runtime, q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome, o settle.Options) *settle.Subscription {
	if q == nil || handler == nil {
		return rt.Handle(q, nil, o) // Run reports which is nil
	}
	source, h := transactional(q, handler)
	return rt.Handle(source, h, o)
}

// transactional returns the source and the handler that HandleTx registers.
func transactional(q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome) (settle.Source, settle.Handler) {
	begin := func(ctx context.Context) (engine.HandlerTx[*sql.Tx], error) { return begin(ctx, q.db.pool) }
	return engine.Transactional(q.Queue, engine.TxRules{OneAtATime: true}, begin, handler)
}

// begin opens a transaction for a handler, on a pool or a connection.
func begin(ctx context.Context, on interface {
	BeginTx(context.Context, *sql.TxOptions) (*sql.Tx, error)
},
) (engine.HandlerTx[*sql.Tx], error) {
	tx, err := on.BeginTx(ctx, nil)
	if err != nil {
		return engine.HandlerTx[*sql.Tx]{}, err
	}
	// SQLite rolls a transaction back by itself when a write is interrupted, on a full disk, and on
	// OR ROLLBACK. The missing savepoint reveals that.
	if _, err := tx.ExecContext(ctx, "SAVEPOINT settle_handler"); err != nil {
		return engine.HandlerTx[*sql.Tx]{}, errors.Join(err, tx.Rollback())
	}
	return engine.HandlerTx[*sql.Tx]{
		Native: tx, Exec: Tx(tx), Commit: tx.Commit, Rollback: tx.Rollback,
		Intact: func(ctx context.Context) error {
			_, err := tx.ExecContext(ctx, "RELEASE settle_handler")
			return err
		},
		Undo: func(ctx context.Context) error {
			_, err := tx.ExecContext(ctx, "ROLLBACK TO settle_handler")
			return err
		},
		Ended: func(err error) bool { return errors.Is(err, sql.ErrTxDone) },
	}, nil
}

// HandlerRoom returns nil: handlers run one at a time, so they need no connection budget.
func (d *DB) HandlerRoom() *engine.Room { return nil }

// HandlerTx begins a transaction and runs the given steps in it. It blocks the other writers of
// this process until it ends, and its commit waits for the disk. It is for packages built on sqlq,
// such as inbox.
func (d *DB) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	return consume.LendOne(ctx, &d.db, d.beginDurable, first...)
}

// beginDurable is like begin, but its connection has synchronous=FULL until the transaction ends.
func (d *DB) beginDurable(ctx context.Context) (tx engine.HandlerTx[*sql.Tx], err error) {
	const full = 2
	conn, err := d.pool.Conn(ctx)
	if err != nil {
		return tx, err
	}
	was := full
	if err = conn.QueryRowContext(ctx, "PRAGMA synchronous").Scan(&was); err == nil && was < full {
		_, err = conn.ExecContext(ctx, "PRAGMA synchronous = FULL")
	}
	if err == nil {
		tx, err = begin(ctx, conn)
	}
	release := sync.OnceFunc(func() {
		if was < full {
			_, _ = conn.ExecContext(ctx, "PRAGMA synchronous = "+strconv.Itoa(was))
		}
		_ = conn.Close()
	})
	if err != nil {
		release()
		return tx, err
	}
	tx.Ended = func(err error) bool { // by a method, or by a statement that removed the savepoint
		return errors.Is(err, sql.ErrTxDone) || strings.Contains(err.Error(), "no such savepoint")
	}
	commit := tx.Commit
	rollback := tx.Rollback
	tx.Commit = func() error {
		err := commit()
		if err != nil { // a failed deferred constraint leaves the transaction open
			_, _ = conn.ExecContext(ctx, "ROLLBACK")
		}
		release()
		return err
	}
	tx.Rollback = func() error {
		err := rollback()
		release()
		return err
	}
	return tx, nil
}
