package database

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/gather"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Database is what a driver package passes to engine.NewQueue. Set its fields before first use.
type Database struct {
	// Dialect provides the SQL.
	Dialect schema.Dialect
	// DB runs claims and settlements.
	DB driver.DB
	// Durable runs transactions that must be on disk when they commit, such as publishes.
	Durable driver.DB
	// OneWriter is true if the database allows one writer at a time. A consumer then groups its
	// writes on one connection.
	OneWriter bool
	// Room is the connection budget of DB. Nil means unlimited.
	Room *Room
	// Lent is true if DB is the application's pool, which handlers can exhaust.
	Lent bool
	// Home is the schema of tables that do not name one, if it is known without asking a
	// connection. A handler can change the default schema of its connection.
	Home string
	// Poll is the interval at which an idle consumer checks for messages.
	Poll time.Duration
	// Middleware wraps every publish to a queue or an outbox.
	Middleware []settle.PublishMiddleware
	// Shared returns the state shared by all users of this database in the process. It may query
	// the database to identify it.
	Shared func(ctx context.Context) (*Shared, error)
	// Server is the first configured host, for telemetry. It is zero if unknown.
	Server settle.Server
	// OnError is called with the error of a failed transaction, including a publish in a caller's
	// transaction. A driver package uses it to discard connections to a server that has become
	// read-only. It may be nil and is called concurrently.
	OnError func(error)
	// SessionsVary is true if a session may be set up from its caller's context, for example with a
	// tenant. Callers then share no transaction and, if Lent is true, no table binding.
	SessionsVary bool
	// Isolation checks the default isolation level before handlers get transactions. It may be nil.
	Isolation *Isolation
	// Logger reports what a table cannot do, such as a fast path. Nil means [slog.Default].
	Logger *slog.Logger

	//lint:ignore U1000 package fallback calls its unexported method
	fallbackReports
	homes    sync.Map // from the name of a table without a schema to the schema it is bound to
	tenants  sync.Map // like homes, if sessions vary; the schema in which each table was last found
	reported sync.Map // what Logger reports only once
	states   sync.Map // see [StateOf]
	opening  replay.Group
	merges   gather.Group[admission.Call, *mergedQuery]
	lineOnce sync.Once
	line     *admission.Line // see [Line]
	pace     Pace            // see [Paced]

	readsReplica atomic.Bool // a replica has answered a read

	invalidTable atomic.Pointer[error] // the latest reason of NoMigrations
}

// Through calls publish through the Middleware.
func (db *Database) Through(ctx context.Context, to settle.Place, msgs []settle.Message, publish func(context.Context, []settle.Message) error) error {
	direct := len(db.Middleware) == 0 && !settle.IsDryRun(ctx)
	if direct || len(msgs) == 0 || ctx.Value(withoutMiddlewareKey{}) != nil {
		return publish(ctx, msgs)
	}
	return settle.PublishThrough(settle.WithServer(ctx, db.Server), db.Middleware, to, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return publish(ctx, msgs)
	})
}

type withoutMiddlewareKey struct{}

// WithoutMiddleware returns a context for publishing messages that have already passed
// [Database.Through].
func WithoutMiddleware(ctx context.Context) context.Context {
	return context.WithValue(ctx, withoutMiddlewareKey{}, true)
}

// observe passes a non-nil error to OnError.
func (db *Database) observe(err error) {
	if err != nil && db.OnError != nil {
		db.OnError(err)
	}
}

// StatementContext returns the context that a statement runs under. On a single-writer database it
// is never cancelled: the transaction commits or rolls back as a whole, and the database bounds
// lock waits.
func StatementContext(ctx context.Context, db *Database) context.Context {
	if db.OneWriter {
		return context.Background()
	}
	return ctx
}
