package mysql

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// forms returns the three claim forms by name.
func forms() map[string]sqlq.Form {
	return map[string]sqlq.Form{
		"lease": sqlq.Lease{For: time.Minute}, "row lock": sqlq.RowLock{}, "advisory lock": sqlq.AdvisoryLock{Key: "jobs-{id}"},
	}
}

// TestContract runs the suite on the recommended table, for the forms and servers of inSample.
func TestContract(t *testing.T) { contract(t, false, bothServers...) }

// TestContract_OtherVersions runs the same on the other supported versions.
func TestContract_OtherVersions(t *testing.T) {
	services.TestAll(t)
	contract(t, false, services.MySQL84, services.MariaDB118)
}

// TestContractAll runs the suite on less common tables. Custom tables run on both servers, and the
// others on one.
func TestContractAll(t *testing.T) {
	services.TestAll(t)
	contract(t, true, bothServers...)
}

func contract(t *testing.T, rare bool, servers ...services.Service) {
	own := sqlq.Table{
		Name: "my `jobs`; --", ID: "uuid", Payload: "Body", Attempt: "try", RetryAfter: "run at", LockedUntil: "lock'd", Headers: "meta", Cause: "why",
	}
	const ownColumns = "(uuid %s PRIMARY KEY DEFAULT %s, Body longtext NOT NULL, try smallint, `run at` datetime(3), `lock'd` datetime(1), meta json, why varchar(100), extra int DEFAULT 7, KEY (`run at`))"
	json := sqlq.Standard("jobs", "main")
	json.Headers = ""
	const jsonColumns = "(id varchar(40) CHARACTER SET latin1 PRIMARY KEY, queue varchar(10) NOT NULL, payload json NOT NULL, attempt bigint, retry_after timestamp(6) NULL, locked_until timestamp NULL, msg_key int, cause text, expires_at timestamp(6) NULL, KEY (queue, retry_after))"

	for _, s := range servers {
		id := []any{"binary(16)", "(UUID_TO_BIN(UUID(), 1))"}
		if s == services.MariaDB || s == services.MariaDB118 {
			id = []any{"uuid", "(UUID())"}
		}
		shapes := []sqltest.Shape{sqltest.FIFO()}
		for name, f := range forms() {
			shapes = append(
				append(append(shapes, sqltest.Shapes(name, f)...), sqltest.Pairs(name, f)...),
				sqltest.Shape{Name: name + ", own table", Table: sqltest.In(own, f), DDL: fmt.Sprintf(ownColumns, id...), Dead: "dead `jobs`", Gaps: sqltest.TextOnly, Rare: true},
				sqltest.Shape{Name: name + ", text id and JSON", Table: sqltest.In(json, f), DDL: jsonColumns, Dead: "main.dead", Gaps: sqltest.JSONOnly, Rare: true},
			)
		}
		for i, shape := range shapes {
			shapes[i].Extended = !sqltest.Leased(shape.Table)
		}
		broker := sqltest.Broker{
			Home: func(t testing.TB) func() *engine.Database {
				h := newTestDB(t, s)
				return func() *engine.Database { return &h.open(t, Options{MaxConns: 40}).db }
			},
			Restricted: func(t testing.TB) (*engine.Database, func() *engine.Database) {
				h := newTestDB(t, s)
				owner := h.open(t, Options{})
				dsn := h.user(t, owner, "")
				sqltest.Exec(t, &owner.db, fmt.Sprintf("GRANT SELECT, INSERT, UPDATE, DELETE ON %s.* TO %[1]s", h.name))
				return &owner.db, func() *engine.Database { return &openDSN(t, dsn, Options{MaxConns: 40}).db }
			},
			Sever: sever,
		}
		t.Run(string(s), func(t *testing.T) {
			if rare { // otherwise the suite checks the whole process for leaked goroutines
				t.Parallel()
			}
			broker.Contract(t, slices.DeleteFunc(shapes, func(shape sqltest.Shape) bool {
				turn := len(shape.Name) + int(shape.Name[len(shape.Name)-1]) // each set of columns meets both servers
				onOther := rare && shape.DDL == "" && s != bothServers[turn%2]
				return shape.Rare != rare || onOther || !inSample("contract", s, shape.Table.Form)
			}))
		})
	}
}

// sever kills all other connections to the database and waits until their locks are released.
func sever(ctx context.Context, db *engine.Database, _ string) error {
	conn, err := db.DB.Conn(ctx) // the only connection that survives
	if err != nil {
		return err
	}
	defer conn.Close()
	ids, err := queryInts(ctx, conn, "SELECT ID FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND ID <> CONNECTION_ID()")
	for _, id := range ids {
		if _, kill := conn.Exec(ctx, fmt.Sprintf("KILL %d", id)); errorNumber(kill) != erNoThread { // it may have ended already
			err = errors.Join(err, kill)
		}
	}
	for err == nil { // KILL is asynchronous, and a MySQL thread outlives its PROCESSLIST entry
		var left []any
		left, err = queryInts(ctx, conn, "SELECT PROCESSLIST_ID FROM performance_schema.threads WHERE PROCESSLIST_ID IN ? UNION ALL SELECT ID FROM information_schema.PROCESSLIST WHERE ID IN ?", list(ids), list(ids))
		if len(left) == 0 {
			break
		}
		time.Sleep(time.Millisecond)
	}
	return err
}

// erNoThread is the error number of a KILL whose connection has already ended.
const erNoThread = 1094

// queryInts returns the results of a query for one integer column.
func queryInts(ctx context.Context, db engine.Execer, text string, args ...any) ([]any, error) {
	rows, err := db.Query(ctx, text, args...)
	if err != nil {
		return nil, err
	}
	var all []any
	for rows.Next() {
		var n int64
		err = errors.Join(err, rows.Scan(&n))
		all = append(all, n)
	}
	return all, errors.Join(err, rows.Err(), rows.Close())
}
