package consume

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Database is what a driver package passes to [NewQueue]. Set its fields before first use.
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
	// Logger reports that a table cannot use a fast path. Nil means [slog.Default].
	Logger *slog.Logger

	homes       sync.Map // from the name of a table without a schema to the schema it is bound to
	reported    sync.Map // the tables for which Logger has reported a slower path
	pollers     tablePollers
	unannounced atomic.Int64 // when a poll last found a row without a notification, in Unix nanoseconds
}

// Through calls publish through the Middleware.
func (db *Database) Through(ctx context.Context, to settle.Place, msgs []settle.Message, publish func(context.Context, []settle.Message) error) error {
	if len(db.Middleware) == 0 || len(msgs) == 0 {
		return publish(ctx, msgs)
	}
	return settle.PublishThrough(settle.WithServer(ctx, db.Server), db.Middleware, to, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return publish(ctx, msgs)
	})
}

// observe passes a non-nil error to OnError.
func (db *Database) observe(err error) {
	if err != nil && db.OnError != nil {
		db.OnError(err)
	}
}

// StatementContext is like [core.statementContext] for calls outside a session.
func StatementContext(ctx context.Context, db *Database) context.Context {
	if db.OneWriter {
		return context.Background()
	}
	return ctx
}

// Layout reads a table's columns on ex, validates their roles, and binds the table to its schema;
// see [Database.SchemaOf]. The table's Form and claim settings may be empty. source names the
// caller in errors.
func (db *Database) Layout(ctx context.Context, ex driver.Execer, t sqlq.Table, source string) (*schema.Layout, error) {
	return schema.LoadLayout(ctx, ex, db.Dialect, schema.NewTable(t, "", db.catalog()), source)
}

// Locate does nothing.
//
// Deprecated: [Database.Layout] binds the table to its schema.
func (db *Database) Locate(context.Context, *schema.Layout) error { return nil }

// BindTable returns t as a table of this database.
func BindTable(db *Database, t sqlq.Table) schema.Table {
	return schema.NewTable(t, db.Home, db.catalog())
}

// PinTable is like [BindTable], but the table stays bound to its first schema even if sessions
// vary. Consumers need that, because their background work has no context values.
func PinTable(db *Database, t sqlq.Table) schema.Table {
	return schema.NewTable(t, db.Home, dbCatalog{db, cmp.Or(db.catalog().bound, new(sync.Map))})
}

// dbCatalog implements the catalog of a table without adding methods to Database.
type dbCatalog struct {
	*Database
	bound *sync.Map // like Database.homes; nil if each call resolves the name
}

func (db *Database) catalog() dbCatalog {
	if db.SessionsVary && db.Lent {
		return dbCatalog{db, nil}
	}
	return dbCatalog{db, &db.homes}
}

func (c dbCatalog) Binds() bool { return c.bound != nil }

func (c dbCatalog) Unbind(table, schema string) bool {
	return c.Binds() && c.bound.CompareAndDelete(table, schema)
}

func (c dbCatalog) StatementContext(ctx context.Context) context.Context {
	return StatementContext(ctx, c.Database)
}

// bindTimeout bounds the wait for a pooled connection on behalf of a caller's transaction, which
// may hold the last one.
const bindTimeout = 2 * time.Second

// SchemaOf returns the schema that statements must name to reach a table: schema itself if it is
// set, otherwise the schema where the pool first found the table. The result does not depend on
// the search_path, USE or temporary tables of a later session. It is empty if the pool does not
// find the table. ex is the pool or the transaction that the caller works in.
//
// In an application's pool whose sessions vary, each call looks for the table on ex.
func (db *Database) SchemaOf(ctx context.Context, ex driver.Execer, schema, table string) (string, error) {
	return db.catalog().SchemaOf(ctx, ex, schema, table)
}

func (c dbCatalog) SchemaOf(ctx context.Context, ex driver.Execer, schema, table string) (string, error) {
	if known := cmp.Or(schema, c.Home); known != "" {
		return known, nil
	}
	if !c.Binds() {
		home, err := c.Dialect.Home(ctx, ex, table)
		if err != nil || home != "" && !strings.HasPrefix(home, "pg_temp_") {
			return home, err
		}
		return c.resolve(ctx, ex, table) // a transaction has left the pool's search path
	}
	if known, ok := c.bound.Load(table); ok {
		return known.(string), nil
	}
	home, err := c.resolve(ctx, ex, table)
	if err != nil || home == "" {
		return "", err
	}
	known, _ := c.bound.LoadOrStore(table, home)
	return known.(string), nil
}

// resolve looks a table up as the pool's connections do.
func (db *Database) resolve(ctx context.Context, ex driver.Execer, table string) (string, error) {
	_, pool := ex.(driver.DB)
	_, ours := ex.(driver.Tx)
	if pool || ours || db.OneWriter {
		return db.Dialect.Home(ctx, ex, table)
	}
	wait, cancel := context.WithTimeout(ctx, bindTimeout)
	defer cancel()
	home, err := db.Dialect.Home(wait, db.DB, table)
	if err == nil || ctx.Err() != nil {
		return home, err
	}
	if d, ok := db.Dialect.(schema.PathChecker); ok {
		if err := d.CheckPath(ctx, ex, table); err != nil {
			return "", err
		}
	}
	return db.Dialect.Home(ctx, ex, table)
}

func (db *Database) inspector() schema.Inspector {
	return schema.Inspector{Dialect: db.Dialect, DB: db.DB}
}

// Lacks returns the statements of [Queue.Diff] for any table. source names the caller in errors.
func (db *Database) Lacks(ctx context.Context, table sqlq.Table, source string) ([]string, error) {
	return db.inspector().Lacks(ctx, table, source)
}

// Made reports whether a table and its indexes exist, so that CreateTable can skip its statements.
// Even a CREATE INDEX IF NOT EXISTS that does nothing needs the owner's privileges on PostgreSQL,
// and takes a lock that blocks writers.
func (db *Database) Made(ctx context.Context, t *schema.Table) (made bool, err error) {
	err = RetryTx(ctx, db, func() (err error) {
		made, err = db.inspector().Made(ctx, *t)
		return err
	})
	return made, err
}

// CreateStatements returns the statements of [Dialect.Create] for a table. An index whose usual
// name belongs to another table gets a numbered name.
func (db *Database) CreateStatements(ctx context.Context, ex driver.Execer, t *schema.Table) ([]string, error) {
	return db.inspector().CreateStatements(ctx, ex, t)
}

// Shared is the state shared by all users of one database in a process.
type Shared struct {
	// Gate serializes writers. It is nil for a database with concurrent writers.
	Gate *driver.Gate
	// Exclude reserves the advisory locks of a table for this process, and returns a function that
	// releases the reservation. It is nil if the database holds the locks.
	Exclude func(ctx context.Context, db driver.DB, schema, table string) (release func() error, err error)

	// Bell carries wake-ups between processes. It may be nil.
	Bell Bell

	hub         hub
	missed      signal // notifications may have been missed
	locks       locks
	uncounted   uncounted
	quarantines quarantines
}

// Room is the connection budget of a pool: its size and the connections reserved for deliveries. It
// is safe for concurrent use.
type Room struct {
	// Most returns the size of the pool, or 0 if it is unlimited.
	Most func() int

	mu    sync.Mutex // guards taken
	taken int
}

// spare is the number of connections required in addition to those of deliveries, for polling and
// for handlers' queries.
const spare = 2

// most returns Most, or 0 if r is nil.
func (r *Room) most() int {
	if r == nil {
		return 0
	}
	return r.Most()
}

// Reserve reserves n connections and returns a function that releases them. It returns a
// [*settle.ConfigError] if fewer than two would remain for polls and handlers' queries. In that
// error, what describes the need and fix lists alternatives to a larger pool.
func (r *Room) Reserve(source, setting, what, fix string, n int) (release func() error, err error) {
	most := r.most()
	if most == 0 {
		return func() error { return nil }, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if need := r.taken + n + spare; need > most {
		others := ""
		if r.taken > 0 {
			others = fmt.Sprintf(" in addition to %d for other queues", r.taken)
		}
		return nil, schema.ConfigError(source, setting, fmt.Sprintf("%s%s, but the pool size is %d", what, others, most),
			fmt.Sprintf("raise the pool size to %d connections or more%s", need, fix))
	}
	r.taken += n
	return sync.OnceValue(func() error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.taken -= n
		return nil
	}), nil
}

// starvationWarning returns a warning if a session's handlers can exhaust the connections needed
// for lease renewal, or nil.
func (s *Database) starvationWarning(source string, r settle.Registration) error {
	room, need := s.Room.most(), r.Workers+spare
	if !s.Lent || room == 0 || room >= need {
		return nil
	}
	return fmt.Errorf("%s: the pool has only %d connections, so handlers can exhaust it and block lease renewal; raise its size to %d or more", source, room, need)
}
