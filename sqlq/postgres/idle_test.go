package postgres

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// counter counts the round trips (a batch is one) and the single statements that fail.
type counter struct{ sent, failed atomic.Int64 }

func (c *counter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.sent.Add(1)
	return ctx
}

func (c *counter) TraceQueryEnd(_ context.Context, _ *pgx.Conn, end pgx.TraceQueryEndData) {
	if end.Err != nil {
		c.failed.Add(1)
	}
}

func (c *counter) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	c.sent.Add(1)
	return ctx
}
func (c *counter) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (c *counter) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}

// traced opens a database whose round trips are counted.
func traced(t *testing.T, config *pgxpool.Config, o Options) (*DB, *counter) {
	t.Helper()
	var c counter
	config.MaxConns = 40
	config.ConnConfig.Tracer = &c
	return wrapConfig(t, config, o), &c
}

func TestIdle_CostsOneQueryPerPoll(t *testing.T) {
	assert.Equal(t, 500*time.Millisecond, defaultPoll)
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.IdleCost(t, &db.db, q.Queue) })
}

// The poll interval is an hour, so only a wake-up can deliver the message in time.
func TestIdle_LocalChangesWakeConsumer(t *testing.T) {
	for name, do := range sqltest.WakeActions() {
		t.Run(name, func(t *testing.T) {
			eachForm(t, func(table *sqlq.Table) {
				if sqltest.Leased(*table) {
					table.Form = sqlq.Lease{For: time.Minute} // a lease expiry would also wake the consumer
				}
			}, func(t *testing.T, db *DB, q *Queue) { sqltest.WakesConsumer(t, &db.db, q.Queue, do) })
		})
	}
}

func TestIdle_QueuesOfTableSharePoll(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.IdleTable(t, &db.db, q.Table()) })
}

func TestIdle_QueuesSharePollWithNonTextGroup(t *testing.T) {
	services.Extended(t)
	words := []string{"mail", "main", "größe"}
	for as, groups := range map[string][]string{"bigint": sqltest.NumberGroups, "numeric(20)": sqltest.NumberGroups, "uuid": sqltest.UUIDGroups, "kind": words, "char(8)": words, "bytea": words} {
		t.Run(as, func(t *testing.T) {
			t.Parallel()
			db := fresh(t, Options{})
			sqltest.Exec(t, &db.db, "CREATE TYPE kind AS ENUM ('main', 'mail', 'größe')")
			sqltest.IdleGroups(t, &db.db, groupedBy(t, db, as), groups)
		})
	}
}

// Every 120 polls, an idle queue checks the group of the rows that hold unique keys. That group is
// not a valid value for a numeric column, so the query would fail.
func TestIdle_PollSkipsGroupsThatColumnRejects(t *testing.T) {
	home := fresh(t, Options{})
	table := groupedBy(t, home, "bigint")
	table.GroupValue = "7"
	db, calls := traced(t, parseConfig(t, home.Pool().Config().ConnString()), Options{Poll: 2 * time.Millisecond})
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(db.Queue(table), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{DeadLetter: "8"})
	})
	sent := calls.sent.Load()
	require.Eventually(t, func() bool { return calls.sent.Load() > sent+300 }, sqltest.Deadline, time.Millisecond)
	assert.Zero(t, calls.failed.Load())
}

// groupedBy creates the standard table with the given type for its group column.
func groupedBy(t *testing.T, db *DB, as string) sqlq.Table {
	table := newQueue(t, db, sqlq.Standard("jobs", "main")).Table()
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs ALTER queue TYPE "+as+" USING NULL")
	return table
}

func TestIdle_QueuesWithDelayedRowsSharePoll(t *testing.T) {
	services.Extended(t)
	eachShape(t, func(t *testing.T, db *DB, shape sqltest.IdleShape) { sqltest.IdleDelayed(t, &db.db, shape) })
}

func TestIdle_PollCostIsIndependentOfDelayedRows(t *testing.T) {
	services.Extended(t)
	eachShape(t, func(t *testing.T, db *DB, shape sqltest.IdleShape) {
		theirs, pages := metered(t, db.Pool().Config().ConnString())
		text, err := theirs.Queue(shape.Table).SQL(t.Context(), settle.Options{})
		require.NoError(t, err)
		query, args := sqltest.Statement(t, text, "due in which groups", map[string]any{"groups": `["main"]`, "delay": int64(1e6)})
		var read []int64
		for _, rows := range []int{1_000, 20_000} {
			sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, retry_after) SELECT 'main', 'x', now() + interval '1 day' FROM generate_series(1, $1)", rows)
			sqltest.Exec(t, &db.db, "ANALYZE jobs")
			before := pages.Load()
			sqltest.Exec(t, &theirs.db, query, args...)
			read = append(read, pages.Load()-before)
		}
		assertSimilarCost(t, read[1], read[0], "20,000 more")
	})
}

// eachShape runs a test on a table of each shape, with the index that is recommended for it.
func eachShape(t *testing.T, test func(*testing.T, *DB, sqltest.IdleShape)) {
	for _, shape := range sqltest.IdleShapes() {
		t.Run(shape.Name, func(t *testing.T) {
			t.Parallel()
			db := fresh(t, Options{})
			newQueue(t, db, shape.Table)
			for _, column := range shape.Nullable {
				sqltest.Exec(t, &db.db, "ALTER TABLE jobs ALTER "+column+" DROP NOT NULL")
			}
			for _, statement := range sqltest.DiffStatements(t, db.Queue(shape.Table).Queue) {
				sqltest.Exec(t, &db.db, statement)
			}
			test(t, db, shape)
		})
	}
}

// The consumer is not notified of the commit, but must find the row soon after it.
func TestIdle_PollsSoonAfterPublishTx(t *testing.T) {
	eachFormOnFakeClock(t, func(t *testing.T, db *DB, q *Queue) { sqltest.FindsRowAfterCommit(t, &db.db, q.Queue) })
}

// TestRoundTrips pins the number of round trips per message for each claim form.
func TestRoundTrips(t *testing.T) {
	for _, f := range forms() {
		onFakeClock(t, func(t *testing.T, db *DB) {
			q := newQueue(t, db, sqltest.KillTable(f))
			sqltest.Publish(t, q, "a", "b")
			theirs, sent := traced(t, plainConfig(t, db), Options{})
			c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{})
			d := sqltest.Receive(t, c, 1)[0] // which prepares statements
			require.NoError(t, sqltest.Settle(c, d, ack))
			before := sent.sent.Load()
			d = sqltest.Receive(t, c, 1)[0]
			require.NoError(t, sqltest.Settle(c, d, ack))
			want := map[string]int64{"sqlq.Lease": 2, "sqlq.RowLock": 2, "sqlq.AdvisoryLock": 3}
			name := fmt.Sprintf("%T", f)
			assert.Equal(t, want[name], sent.sent.Load()-before, name)
		})
	}
}

func TestClaim_FindsRowBehindManyInFlight(t *testing.T) {
	services.Extended(t)
	db := fresh(t, Options{})
	sqltest.FindsRowBehindInFlight(t, &db.db, newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Minute})).Queue)
}
