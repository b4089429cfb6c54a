// Package sqlite keeps queues in a SQLite database, with the driver modernc.org/sqlite.
//
//	db, err := sqlite.Open("app.db", sqlite.Options{})
//	defer db.Close()
//	emails := db.Queue(sqlq.Standard("jobs", "emails"))
//	err = emails.CreateTable(ctx)
//	rt.Handle(emails, handler, settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "emails.dead"})
//
// # What is kept, and when
//
// Times are whole microseconds since 1970 by the process's clock, in INTEGER
// columns. The database is in WAL mode. What Publish commits is on the disk
// (synchronous=FULL). Claims and settlements are not waited for on the disk
// (synchronous=NORMAL), unless Options.Durable says so: they survive a crash of
// the process, and if the machine loses power the last of them may be undone, so
// that a message comes again. Nothing is lost by that. In a transaction of the caller the settings of
// its own connection stand.
//
// # Processes
//
// With [sqlq.Lease] several processes may work on one file. With
// [sqlq.AdvisoryLock] the locks live in the process, so a second process on the
// same table is refused, by a lock on a file beside the database. [sqlq.RowLock]
// is refused: SQLite has no row locks.
//
// SQLite has one writer at a time. Those of one process that use this package queue
// up in order; against others there is Options.BusyTimeout. A transaction of
// your own that stays open keeps all queues of the file waiting.
package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	_ "modernc.org/sqlite" // the driver

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Options are the settings of a database. The zero value of each means the
// default that stands beside it.
type Options struct {
	// BusyTimeout is how long a writer waits for another. Default 5 s.
	BusyTimeout time.Duration
	// Poll is how long a consumer waits before it looks again at a queue that
	// had nothing for it. Default 500 ms. What is published in the same process, and what falls
	// due, is seen at once.
	Poll time.Duration
	// Durable has claims and settlements too wait for the disk. It costs a sync for
	// each group of them.
	Durable bool
	// Middleware is passed by all that is published in queues and outboxes, the first outermost. Default: none.
	Middleware []settle.PublishMiddleware
}

const (
	defaultBusyTimeout = 5 * time.Second
	defaultPoll        = 500 * time.Millisecond
	// ownBusyTimeout is that of the connections that this package begins
	// transactions on: it tries again itself, and ends soon after its context does.
	ownBusyTimeout = 100 * time.Millisecond
	// maxWAL is how many bytes the WAL file is cut back to. It grows for as long as one reader stays, such as a backup, and
	// SQLite by itself gives none of that back until the last connection closes.
	maxWAL = 64 << 20
)

// DB is an opened SQLite database. It may be used by several goroutines at once.
type DB struct {
	pool  *sql.DB // the user's, and for handlers' transactions
	pools []*sql.DB
	path  string // for errors; empty: the caller's
	db    engine.Database

	mu     sync.Mutex // guards shared
	shared *engine.Shared
}

// Open makes ready the database in the file at path, which need not exist yet. It
// does no I/O: what is wrong with the file is the error of the first call that needs it. Close
// the result when everything that uses it has ended.
func Open(path string, o Options) (*DB, error) {
	if err := checkPath(path); err != nil {
		return nil, err
	}
	source := fmt.Sprintf("sqlite: %q", path)
	o, err := o.check(source)
	if err != nil {
		return nil, err
	}
	// The file stays the same one when the process changes its directory.
	if path, err = filepath.Abs(path); err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	normal := "NORMAL"
	if o.Durable {
		normal = "FULL"
	}
	d := &DB{path: path}
	open := func(busy time.Duration, synchronous string) *sql.DB {
		pool, openErr := sql.Open("sqlite", dsn(path, busy, synchronous))
		err = errors.Join(err, openErr)
		if openErr == nil {
			d.pools = append(d.pools, pool)
		}
		return pool
	}
	d.pool = open(o.BusyTimeout, normal)
	own := open(ownBusyTimeout, normal)
	durable := open(ownBusyTimeout, "FULL")
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	d.setUp(o, own, durable)
	return d, nil
}

// Wrap makes ready a database that the caller has opened, with its driver and
// its settings; [DB.Close] leaves it open. Its pool must have room for two
// connections, one for each consumer that runs, and those the handlers need.
func Wrap(pool *sql.DB, o Options) (*DB, error) {
	if pool == nil {
		return nil, &settle.ConfigError{Source: "sqlite", Setting: "pool", Reason: "it is nil", Fix: "pass the database you opened"}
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
		d.db.DB, d.db.Durable = durable{d.db.DB}, durable{d.db.Durable}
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

func (d *DB) setUp(o Options, own, durable *sql.DB) {
	on := func(pool *sql.DB) engine.DB {
		return &engine.SQL{Pool: pool, BeginWith: "BEGIN IMMEDIATE", Busy: busy, Patience: o.BusyTimeout}
	}
	users := on(d.pool)
	d.db = engine.Database{
		Dialect: dialect{path: d.path}, DB: on(own), Durable: on(durable),
		OneWriter: true, Poll: o.Poll, Middleware: o.Middleware,
		Shared: func(ctx context.Context) (*engine.Shared, error) { return d.share(ctx, users) },
	}
}

// dsn is the data source name of a file, whatever its path holds. What it sets
// holds for each connection.
func dsn(path string, busy time.Duration, synchronous string) string {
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
	return "file:" + escaped + "?" + settings.Encode()
}

// SQL returns the database's pool, for queries and transactions of your own:
// with the busy timeout, in WAL mode, and with transactions that begin as writers.
func (d *DB) SQL() *sql.DB { return d.pool }

// Database returns the database for packages that are built on sqlq, such as outbox.
func (d *DB) Database() *engine.Database { return &d.db }

// Close closes the database. It leaves one that was wrapped open.
func (d *DB) Close() error {
	var errs []error
	for _, p := range d.pools {
		errs = append(errs, p.Close())
	}
	return errors.Join(errs...)
}

// Queue is one queue in a table of a SQLite database.
type Queue struct {
	*engine.Queue
	db *DB
}

// Queue returns the queue of a table. It does no I/O: what is wrong with the
// table is the error of the first call that needs it.
func (d *DB) Queue(t sqlq.Table) *Queue {
	return &Queue{Queue: engine.NewQueue(&d.db, t), db: d}
}

// Tx makes a transaction of database/sql what package outbox and the engine run statements in.
func Tx(tx *sql.Tx) engine.Execer { return engine.SQLTx(tx) }

// PublishTx is [engine.Queue.PublishIn] in a transaction of database/sql: the
// messages are there once tx commits, as durable as its connection's settings
// make it. Consumers in this process see them soon after, others within a Poll.
func (q *Queue) PublishTx(ctx context.Context, tx *sql.Tx, msgs ...settle.Message) error {
	return q.PublishIn(ctx, Tx(tx), msgs...)
}

// HandleTx registers a handler that writes to the same database in a
// transaction of its delivery: an Ack commits its writes together with the settlement, all
// else undoes them and settles. The handler neither commits nor rolls back, and
// publishes with PublishTx.
//
// SQLite has one writer, so the transaction begins before the handler and keeps
// every other writer waiting. Handlers go one at a time: Workers is 1. Timeout
// must be set, under half the lease. A handler that outlives its lease is
// undone, with [settle.ErrLeaseLost].
func HandleTx(rt *settle.Runtime, q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome, o settle.Options) *settle.Subscription {
	if q == nil || handler == nil {
		return rt.Handle(q, nil, o) // Run says which
	}
	source, h := transactional(q, handler)
	return rt.Handle(source, h, o)
}

// transactional makes the source and the handler that HandleTx registers.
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
	// SQLite rolls a transaction back by itself when a statement that writes is interrupted,
	// on a full disk, and on OR ROLLBACK. The savepoint is gone then.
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

// HandlerRoom is for the same packages as HandlerTx: there is no bound, as handlers go one at a time.
func (d *DB) HandlerRoom() *engine.Room { return nil }

// HandlerTx begins a transaction for a handler of messages from elsewhere, and runs steps in it first. It is for
// packages that are built on sqlq, such as inbox. Its commit waits for the disk: the message is acknowledged behind it. Until its end all
// other writers of this process wait.
func (d *DB) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	return engine.LendOne(ctx, &d.db, d.beginDurable, first...)
}

// beginDurable is begin on a connection that has synchronous=FULL until it is given back.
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
	giveBack := sync.OnceFunc(func() {
		if was < full {
			_, _ = conn.ExecContext(ctx, "PRAGMA synchronous = "+strconv.Itoa(was))
		}
		_ = conn.Close()
	})
	if err != nil {
		giveBack()
		return tx, err
	}
	tx.Ended = func(err error) bool { // by its methods, or by a statement, with which the savepoint has gone
		return errors.Is(err, sql.ErrTxDone) || strings.Contains(err.Error(), "no such savepoint")
	}
	commit, rollback := tx.Commit, tx.Rollback
	tx.Commit = func() error {
		err := commit()
		if err != nil { // a constraint that waited for the commit leaves the transaction open
			_, _ = conn.ExecContext(ctx, "ROLLBACK")
		}
		giveBack()
		return err
	}
	tx.Rollback = func() error {
		err := rollback()
		giveBack()
		return err
	}
	return tx, nil
}
