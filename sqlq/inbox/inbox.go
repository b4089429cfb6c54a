// Package inbox implements the idempotent consumer (inbox) pattern: it deduplicates messages from
// any source in a SQL database.
//
// Brokers deliver at least once. An inbox stores each message's id, called its mark, in the
// transaction that the handler writes in. A message whose id is already stored is acknowledged
// without running the handler.
//
//	a := app.New(db, app.Config{}) // PostgreSQL here; MySQL, MariaDB and SQLite use *sql.Tx
//	box := inbox.New(db, inbox.Options{Consumer: "billing"})
//	bill := func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
//		if _, err := tx.Exec(ctx, "INSERT INTO invoices ...", d.Body); err != nil {
//			return settle.Retry(err)
//		}
//		return settle.Ack()
//	}
//	app.ConsumeTx(a, broker.Jobs("orders"), 8, box, bill)
//	err := a.Migrate(ctx, box.Migrations())
//	err = a.Run(ctx)
//
// Without the app, call [Box.CreateTable] and [Box.Handle].
//
// # Guarantees
//
// The handler's writes in tx are committed once per id, across redeliveries, processes and crashes.
// The message is acknowledged after the commit. Effects outside the transaction, such as a call to
// another service, happen at least once.
//
// To publish as part of the same transaction, record the new message with package outbox.
//
// # Message ids
//
// The id is Delivery.ID unless [Options] selects a header or a function. A message without an id
// counts as a failed attempt, and is dead-lettered at the attempt limit. The number of a table's row
// is extended, so that it differs from that of any other row.
//
// The extension covers the table and the row's insert time, or without CreatedAt its body, key and
// type. Such a row has two marks. To have a message handled again, delete the rows of its marks.
//
// Ids are kept indefinitely unless Options.Keep is set. To deduplicate in a transaction that you
// manage yourself, use [Box.MarkIn].
package inbox

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// DB is an open database, such as a *postgres.DB. T is its driver's transaction type: pgx.Tx or
// *sql.Tx.
type DB[T any] interface {
	Database() *engine.Database
	// HandlerTx begins a transaction for a handler and runs the given steps in it.
	HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[T], error)
	// HandlerRoom returns the capacity of the pool that HandlerTx uses, or nil if it is unlimited.
	HandlerRoom() *engine.Room
}

// Options configures an inbox. Only Consumer is required.
type Options struct {
	// Consumer is the name under which message ids are stored. All processes that run the same
	// handler must use the same name, and different handlers different names. Do not change it:
	// under a new name, every message counts as new.
	Consumer string
	// SameMessages allows one Consumer on several queues of a process, as during a move between queues.
	// It declares that equal ids in those queues are the same message, which is then handled once. Without
	// it, a second queue fails to start, because the queues of a fan-out would skip each other's messages.
	SameMessages bool
	// Table is the name of the table. Several consumers may share it. The default is "inbox".
	Table string
	// Schema is the schema, database or attached database of the table. By default the inbox uses
	// the table that the pool finds, whatever search_path or USE a transaction sets later.
	Schema string
	// Header names a header that holds the message id. By default the id is Delivery.ID, which is
	// the publisher's [settle.Message].ID.
	Header string
	// ID computes the message id, for example from the body. It must return the same id for every
	// delivery of a message, and different ids for different messages. It excludes Header.
	ID func(*settle.Delivery) string
	// Keep is the retention period of ids. A message that is redelivered after its id was deleted
	// is handled again. A subscription of [Box.Handle] deletes older ids when it starts, at least
	// once a minute, and after every 250 messages. Zero keeps ids indefinitely.
	Keep time.Duration
	// Skipped, if not nil, is called for each duplicate that is acknowledged without running the
	// handler.
	Skipped func(*settle.Delivery)
	// Logger receives warnings and errors. The default is the Logger of the runtime that is passed
	// to Handle, or slog.Default().
	Logger *slog.Logger
}

// Box is an inbox in a database. It is safe for concurrent use.
type Box[T any] struct {
	native  DB[T]
	db      *database.Database
	o       Options
	store   table.Table
	invalid error // the validation error, returned by every call
	log     *slog.Logger
	outages *outage.Log
	purger  purger
	watcher panics.Watcher // recovers panics of Options.Skipped

	mu    sync.Mutex // guards table
	table *layout    // nil until the table is read
}

// New returns the inbox of one consumer. It does no I/O. Invalid options and an unsuitable table
// are reported by Run, or by the first call that needs them.
func New[T any](db DB[T], o Options) *Box[T] {
	if o.Table == "" {
		o.Table = "inbox"
	}
	o.Logger = logs.OrInherited(o.Logger)
	b := &Box[T]{native: db, o: o, store: table.Table{Schema: o.Schema, Name: o.Table, Source: fmt.Sprintf("inbox %q", o.Table)}}
	b.watcher.Name = "inbox: Options.Skipped"
	b.watcher.Logger = o.Logger
	if db == nil {
		b.invalid = b.store.Reject("db", "it is nil", "pass an open database")
		return b
	}
	b.db = db.Database()
	b.store.DB = b.db
	b.store.Source = fmt.Sprintf("%s: inbox %q", b.db.Dialect.Name(), o.Table)
	if o.Consumer != "" {
		b.store.Source += fmt.Sprintf(", consumer %q", o.Consumer)
	}
	b.log = o.Logger.With("inbox", b.store.Source)
	b.outages = newOutageLog(b.log)
	b.invalid = b.check()
	return b
}

// Name returns the name of the inbox in errors and logs.
func (b *Box[T]) Name() string { return b.store.Source }

// check validates the options without I/O.
func (b *Box[T]) check() error {
	switch {
	case b.o.Consumer == "":
		return b.store.Reject("Consumer", "it is empty", `set a stable name for the handler, such as "billing"`)
	case strings.ContainsRune(b.o.Schema+b.o.Table, 0):
		return b.store.Reject("Table", "the name contains a NUL byte", "remove it")
	case b.o.ID != nil && b.o.Header != "":
		return b.store.Reject("ID", "Header is also set", "set only one of them")
	case b.o.Keep < 0:
		return b.store.Reject("Keep", fmt.Sprintf("%v is negative", b.o.Keep), "use zero to keep ids indefinitely, or a positive value")
	}
	return nil
}
