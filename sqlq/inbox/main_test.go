package inbox_test

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) { sqltest.Main(m, roles) }

// everyKind runs a test on a fresh database of each kind.
func everyKind(t *testing.T, test func(t *testing.T, db *database)) {
	tiers := maps.Clone(sqltest.LongOnMariaDB)
	tiers[postgresSQL] = services.Extended // it mostly repeats pgx
	everyKindIn(t, tiers, test)
}

// everyKindIn is like everyKind, with other tiers for the variants.
func everyKindIn(t *testing.T, tiers services.Tiers, test func(t *testing.T, db *database)) {
	for _, variant := range []string{sqltest.SQLite, sqltest.Postgres, postgresSQL, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(variant, func(t *testing.T) {
			tiers.Declare(t, variant)
			t.Parallel() // most of a test is waiting
			db, err := open(variant, sqltest.NewDatabase(t, kindOf(variant)))
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.close()) })
			sqltest.FailOnFallback(t, db.Database)
			test(t, db)
		})
	}
}

// postgresSQL is the variant for PostgreSQL handlers that take a *sql.Tx. The other variants are
// named after their kind of database.
const postgresSQL = "postgres by database-sql"

func kindOf(variant string) string {
	kind, _, _ := strings.Cut(variant, " ")
	return kind
}

// handler is a handler for any database. It writes through engine.Execer.
type handler func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome

// box is an inbox.Box with any transaction type.
type box interface {
	Name() string
	Schema() string
	Migrations() sqlq.Migrations
	CreateTable(ctx context.Context) error
	Purge(ctx context.Context, olderThan time.Duration) (int64, error)
	MarkIn(ctx context.Context, tx engine.Execer, d *settle.Delivery) (bool, error)
	handle(rt *settle.Runtime, source settle.Source, h handler, o settle.Options) *settle.Subscription
}

type boxOf[T any] struct {
	*inbox.Box[T]
	exec func(T) engine.Execer
}

func (b boxOf[T]) handle(rt *settle.Runtime, source settle.Source, h handler, o settle.Options) *settle.Subscription {
	return b.Handle(rt, source, func(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome { return h(ctx, b.exec(tx), d) }, o)
}

// database is an open test database.
type database struct {
	*engine.Database
	variant, kind, url string
	close              func() error
	inbox              func(inbox.Options) box
}

func open(variant, url string) (*database, error) {
	switch kindOf(variant) {
	case sqltest.SQLite:
		db, err := sqlite.Open(url, sqlite.Options{BusyTimeout: sqltest.Deadline})
		if err != nil {
			return nil, err
		}
		return databaseOf(variant, url, db, sqlite.Tx, db.Close), nil
	case sqltest.Postgres:
		db, err := postgres.Open(url, postgres.Options{})
		if err != nil {
			return nil, err
		}
		return ofPostgres(variant, url, db, db.Close), nil
	}
	db, err := mysql.Open(url, mysql.Options{})
	if err != nil {
		return nil, err
	}
	return databaseOf(variant, url, db, mysql.Tx, db.Close), nil
}

// openOnFakeClock opens the database again, through a line on the fake clock.
func (db *database) openOnFakeClock(t *testing.T, line *sqltest.ClockLine) *database {
	t.Helper()
	var opened *database
	if db.kind == sqltest.Postgres {
		wrapped, err := postgres.Wrap(line.Pool, postgres.Options{})
		require.NoError(t, err)
		opened = ofPostgres(db.variant, db.url, wrapped, wrapped.Close)
	} else {
		var err error
		opened, err = open(db.variant, line.DSN)
		require.NoError(t, err)
	}
	t.Cleanup(func() { require.NoError(t, opened.close()) })
	return opened
}

// wrap is like open, but wraps a pool that the caller created.
func wrap(variant, url string) (*database, error) {
	kind := kindOf(variant)
	if kind == sqltest.Postgres {
		pool, err := pgxpool.New(context.Background(), url)
		if err != nil {
			return nil, err
		}
		db, err := postgres.Wrap(pool, postgres.Options{})
		return ofPostgres(variant, url, db, func() error {
			defer pool.Close()
			return db.Close()
		}), err
	}
	driver := "mysql"
	if kind == sqltest.SQLite {
		driver = "sqlite"
	}
	pool, err := sql.Open(driver, url)
	if err != nil {
		return nil, err
	}
	pool.SetMaxOpenConns(4)
	if kind == sqltest.SQLite {
		db, err := sqlite.Wrap(pool, sqlite.Options{})
		return databaseOf(variant, url, db, sqlite.Tx, pool.Close), err
	}
	db, err := mysql.Wrap(pool, mysql.Options{})
	return databaseOf(variant, url, db, mysql.Tx, pool.Close), err
}

func ofPostgres(variant, url string, db *postgres.DB, end func() error) *database {
	if variant == postgresSQL {
		return databaseOf(variant, url, db.WithSQLTx(), postgres.SQLTx, end)
	}
	return databaseOf(variant, url, db, postgres.Tx, end)
}

func databaseOf[T any](variant, url string, db inbox.DB[T], exec func(T) engine.Execer, end func() error) *database {
	return &database{
		Database: db.Database(), variant: variant, kind: kindOf(variant), url: url, close: end,
		inbox: func(o inbox.Options) box { return boxOf[T]{inbox.New(db, o), exec} },
	}
}

// billing returns the options that most tests use.
func billing() inbox.Options { return inbox.Options{Consumer: "billing", Logger: sqltest.Quiet} }

// newInbox creates an inbox, its table and the table effects.
func (db *database) newInbox(t testing.TB, o inbox.Options) box {
	t.Helper()
	b := db.inbox(o)
	require.NoError(t, b.CreateTable(context.Background()))
	db.exec(t, "CREATE TABLE IF NOT EXISTS effects (id varchar(100) NOT NULL)")
	return b
}

func (db *database) exec(t testing.TB, text string, args ...any) {
	t.Helper()
	sqltest.Exec(t, db.Database, text, args...)
}

func (db *database) count(t testing.TB, from string) int {
	t.Helper()
	return sqltest.One[int](t, db.Database, "SELECT count(*) FROM "+from)
}

// write inserts the message's id into the table effects.
func (db *database) write(ctx context.Context, tx engine.Execer, d *settle.Delivery) error {
	_, err := tx.Exec(ctx, "INSERT INTO effects (id) VALUES ("+db.Dialect.Placeholder(1)+")", d.ID)
	return err
}

// writer returns a handler that calls write and then returns the outcome of then.
func (db *database) writer(then func(*settle.Delivery) settle.Outcome) handler {
	return func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
		if err := db.write(ctx, tx, d); err != nil {
			return settle.Retry(err)
		}
		return then(d)
	}
}

func ack(*settle.Delivery) settle.Outcome { return settle.Ack() }

// serve handles a queue until the test ends.
func serve(t testing.TB, b box, q settle.Source, h handler, o settle.Options) (stop func() error) {
	t.Helper()
	if o.Timeout == 0 {
		o.Timeout = 2 * sqltest.Deadline // SQLite requires a timeout
	}
	return sqltest.Serve(t, func(rt *settle.Runtime) { b.handle(rt, q, h, o) })
}

func publish(t testing.TB, q *settlemem.Queue, ids ...string) {
	t.Helper()
	for _, id := range ids {
		require.NoError(t, q.Publish(context.Background(), settle.Message{ID: id, Body: []byte(id)}))
	}
}

func awaitEmpty(t testing.TB, q *settlemem.Queue) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), sqltest.Deadline)
	defer cancel()
	require.NoError(t, q.WaitEmpty(ctx), "%d are left", q.Len())
}

func ids(from, to int) []string {
	var all []string
	for ; from < to; from++ {
		all = append(all, fmt.Sprintf("m%d", from))
	}
	return all
}
