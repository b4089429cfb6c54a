package postgres

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// TestContract runs the shared suite for each claim form. make test uses the recommended table, and
// make test-all adds other layouts, including custom tables.
func TestContract(t *testing.T) {
	own := sqlq.Table{
		Name: `my "jobs"; --`, ID: "uuid", Payload: "Body", Attempt: "try", RetryAfter: "run at", LockedUntil: "lock'd", Headers: "meta", Cause: "why",
	}
	// The ids ascend, because they order the dead letters if RetryAfter is nullable.
	const uuid = `CAST(lpad(to_hex(CAST(extract(epoch FROM clock_timestamp()) * 1e6 AS bigint)), 16, '0') || left(md5(random()::text), 16) AS uuid)`
	const ownColumns = `(uuid uuid PRIMARY KEY DEFAULT ` + uuid + `, "Body" text NOT NULL, try smallint, "run at" timestamp(3), "lock'd" timestamptz(0), meta json, why varchar(2000), extra int DEFAULT 7)`
	structured := sqlq.Standard("jobs", "main")
	structured.Headers = ""
	const jsonColumns = `(id text PRIMARY KEY, queue varchar(10) NOT NULL, payload jsonb NOT NULL, attempt bigint, retry_after timestamptz, locked_until timestamp, msg_key int, cause text, expires_at timestamptz)`

	shapes := []sqltest.Shape{sqltest.FIFO()}
	for name, f := range map[string]sqlq.Form{"lease": sqlq.Lease{}, "row lock": sqlq.RowLock{}, "advisory lock": sqlq.AdvisoryLock{}} {
		shapes = append(
			append(append(shapes, sqltest.Shapes(name, f)...), sqltest.Pairs(name, f)...),
			sqltest.Shape{Name: name + ", own table", Table: sqltest.In(own, f), DDL: ownColumns, Dead: `dead "jobs"`, Gaps: sqltest.TextOnly, Rare: true},
			sqltest.Shape{Name: name + ", text id and JSON", Table: sqltest.In(structured, f), DDL: jsonColumns, Dead: "main.dead", Gaps: sqltest.JSONOnly, Rare: true},
		)
	}
	broker := sqltest.Broker{
		Home: func(t testing.TB) func() *engine.Database {
			h := newHome(t, services.Postgres)
			return func() *engine.Database { return &h.open(t, Options{MaxConns: 40}).db }
		},
		Restricted: func(t testing.TB) (*engine.Database, func() *engine.Database) {
			h := newHome(t, services.Postgres)
			owner := &h.open(t, Options{}).db
			sqltest.Exec(t, owner, fmt.Sprintf(`CREATE ROLE %[1]s LOGIN PASSWORD 'settle'; GRANT USAGE ON SCHEMA %[1]s TO %[1]s;
				ALTER DEFAULT PRIVILEGES IN SCHEMA %[1]s GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO %[1]s`, h.schema))
			t.Cleanup(func() { sqltest.Exec(t, owner, "DROP OWNED BY "+h.schema+"; DROP ROLE "+h.schema) })
			url := strings.Replace(h.url, "://settle:settle@", "://"+h.schema+":settle@", 1)
			return owner, func() *engine.Database { return &openURL(t, url, Options{MaxConns: 40}).db }
		},
		Text:  func(column string) string { return column + "::text" },
		Sever: sever,
	}
	for i, s := range shapes {
		shapes[i].Extended = !sqltest.Leased(s.Table)
		// make check runs every rule on the other forms, and advisory_test.go covers the locks.
		if _, advisory := s.Table.Form.(sqlq.AdvisoryLock); advisory {
			shapes[i].Rare = true
		}
	}
	broker.Contract(t, shapes)
}

// sever terminates the connections that hold a lock on the table or an advisory lock of this test.
func sever(ctx context.Context, db *engine.Database, table string) error {
	_, err := db.DB.Exec(ctx, fmt.Sprintf(`SELECT pg_terminate_backend(l.pid, 5000) FROM (SELECT DISTINCT pid FROM pg_locks
		WHERE pid <> pg_backend_pid() AND (relation = to_regclass(%s) OR locktype = 'advisory'
			AND pid IN (SELECT pid FROM pg_stat_activity WHERE application_name = current_schema()))) AS l`, db.Dialect.Literal(db.Dialect.Quote(table))))
	// Remove terminated connections from the pool, so that the suite does not get one.
	for _, c := range db.DB.(*pool).p.AcquireAllIdle(ctx) {
		_ = c.Ping(ctx)
		c.Release()
	}
	return err
}
