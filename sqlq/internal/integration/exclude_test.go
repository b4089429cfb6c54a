package integration_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

func byKey(values ...string) settle.Exclusion { return settle.Exclusion{Values: values} }

func exclude(c settle.Consumer, all ...settle.Exclusion) { c.Traits().Exclude(all) }

// keyed returns a message whose body is its key.
func keyed(key string) settle.Message { return settle.Message{Key: key, Body: []byte(key)} }

// backlog inserts 2^doublings copies of m into an empty table named jobs, all with one due time.
func backlog(t *testing.T, db *engine.Database, q *engine.Queue, m settle.Message, doublings int) {
	t.Helper()
	require.NoError(t, q.Publish(t.Context(), m))
	const columns = "queue, payload, msg_key, headers, retry_after"
	for range doublings {
		sqltest.Exec(t, db, "INSERT INTO jobs ("+columns+") SELECT "+columns+" FROM jobs")
	}
}

func TestExclude_OtherKeysOvertakeBacklog(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		backlog(t, db, q, settle.Message{Key: "big", Type: "mail", Headers: settle.Headers{"tenant": 42}, Body: []byte("big")}, 11)
		c := sqltest.Open(t, q, settle.Registration{})
		for _, e := range []settle.Exclusion{byKey("x", "big"), {Header: settle.HeaderType, Values: []string{"mail"}}, {Header: "tenant", Values: []string{"42"}}} {
			exclude(c, e)
			require.NoError(t, q.Publish(t.Context(),
				settle.Message{Body: []byte("bare")},
				settle.Message{Key: "BIG", Type: "Mail", Headers: settle.Headers{"tenant": 420}, Body: []byte("case")},
				settle.Message{Key: "big ", Type: "mail ", Headers: settle.Headers{"x": 42}, Body: []byte("space")}))
			assert.Equal(t, []string{"bare", "case", "space"}, sqltest.Drain(t, c, 3), e.Header)
		}
		sqltest.RequireNoDelivery(t, c, "only excluded rows remain")
		assert.Equal(t, 1<<11, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE attempt = 1 AND locked_until IS NULL"))

		first := sqltest.One[string](t, db, "SELECT min(id) FROM jobs")
		for _, set := range [][]settle.Exclusion{{byKey("other")}, nil} {
			exclude(c, set...)
			d := sqltest.Receive(t, c, 1)[0]
			assert.Equal(t, first, d.ID, "skipped rows are found again, in order")
			settleAll(t, c, deferral(0), d)
		}
	})
}

func TestExclude_FindsRowsBehindTheScan(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		require.NoError(t, q.Publish(t.Context(), keyed("small"), keyed("big"), keyed("big")))
		c := sqltest.Open(t, q, settle.Registration{})
		exclude(c, byKey("big"))
		d := sqltest.Receive(t, c, 1)[0]
		sqltest.RequireNoDelivery(t, c, "the scan has reached the end")
		settleAll(t, c, sqltest.Retry, d)

		d = sqltest.Receive(t, c, 1)[0]
		assert.Equal(t, []any{"small", 2}, []any{d.Key, d.Attempt}, "a row that this consumer retried")
		sqltest.Exec(t, db, "UPDATE jobs SET locked_until = NULL")
		d = sqltest.Receive(t, c, 1)[0]
		assert.Equal(t, []any{"small", 3}, []any{d.Key, d.Attempt}, "a row that another process freed")
	})
}

func TestExclude_CustomTableShapes(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		at := map[string]string{"sqlite": "INTEGER", "postgres": "timestamptz", "mysql": "DATETIME(6)"}[db.Dialect.Name()]
		sqltest.Exec(t, db, fmt.Sprintf("CREATE TABLE jobs (id varchar(40) PRIMARY KEY, payload text, meta text, level int, due %s, held %[1]s)", at))
		sqltest.Exec(t, db, "CREATE INDEX jobs_claim ON jobs (level DESC, due, id)")
		var rows, want []string
		for _, level := range []string{"5", "0", "NULL"} {
			for _, due := range []string{"n", "t"} {
				for i := range 40 { // more than one page
					rows = append(rows, fmt.Sprintf(`('%s%s%02d', 'big', '{"tenant": "big"}', %s)`, due, level, i, level))
				}
				for i, meta := range []string{"NULL", `'{"tenant": "big"'`, "'[1]'"} {
					want = append(want, fmt.Sprintf("%s%sx%d", due, level, i))
					rows = append(rows, fmt.Sprintf("('%s', '%[1]s', %s, %s)", want[len(want)-1], meta, level))
				}
			}
		}
		sqltest.Exec(t, db, "INSERT INTO jobs (id, payload, meta, level) VALUES "+strings.Join(rows, ", "))
		backdate(t, db, "jobs", "due")
		sqltest.Exec(t, db, "UPDATE jobs SET due = NULL WHERE id LIKE 'n%'")

		table := sqlq.Table{Name: "jobs", ID: "id", Payload: "payload", Headers: "meta", Priority: "level", RetryAfter: "due", LockedUntil: "held"}
		c := sqltest.Open(t, engine.NewQueue(db, table), settle.Registration{})
		exclude(c, settle.Exclusion{Header: "tenant", Values: []string{"big"}}, byKey("no such column"))
		assert.Equal(t, want, sqltest.Drain(t, c, len(want)))
		sqltest.RequireNoDelivery(t, c, "only excluded rows remain")

		table.Priority = ""
		table.RetryAfter = ""
		sqltest.Exec(t, db, "INSERT INTO jobs (id, payload) VALUES ('z', 'last')")
		c = sqltest.Open(t, engine.NewQueue(db, table), settle.Registration{})
		exclude(c, settle.Exclusion{Header: "tenant", Values: []string{"big"}})
		assert.Equal(t, []string{"last"}, sqltest.Drain(t, c, 1))
	})
}

// rowCounter counts the rows that queries outside of transactions return.
type rowCounter struct {
	engine.DB
	queries, rows atomic.Int64
}

func (c *rowCounter) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	c.queries.Add(1)
	rows, err := c.DB.Query(ctx, sql, args...)
	return countedRows{rows, &c.rows}, err
}

type countedRows struct {
	engine.Rows
	n *atomic.Int64
}

func (r countedRows) Scan(dest ...any) error {
	r.n.Add(1)
	return r.Rows.Scan(dest...)
}

func TestExclude_ReadsBacklogOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := open(t, sqltest.SQLite)
		counter := &rowCounter{DB: db.DB}
		db.DB = counter
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		const doublings, rounds = 14, 12
		backlog(t, db, q, keyed("big"), doublings)
		c := sqltest.Open(t, q, settle.Registration{})
		for range rounds { // a key at its limit enters and leaves the set with every job
			exclude(c)
			assert.Equal(t, []string{"big"}, sqltest.Drain(t, c, 1))
			d := sqltest.Receive(t, c, 1)[0]
			exclude(c, byKey("big"))
			settleAll(t, c, deferral(0), d)
			require.NoError(t, q.Publish(t.Context(), keyed("small")))
			assert.Equal(t, []string{"small"}, sqltest.Drain(t, c, 1))
		}
		assert.Less(t, counter.rows.Load(), int64(3<<doublings), "one pass, and at most two sweep pages per claim")

		before := counter.queries.Load()
		began := time.Now()
		sqltest.RequireNoDelivery(t, c, "only excluded rows remain")
		assert.Less(t, counter.queries.Load()-before, 10+time.Since(began).Milliseconds()/2, "an idle consumer does not spin")
	})
}

func TestExclude_SkipsRejectedRow(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.SQLite)
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	require.NoError(t, q.Publish(t.Context(), keyed("big"), keyed("bad"), keyed("good"), keyed("fine")))
	sqltest.Exec(t, db, "CREATE TRIGGER reject BEFORE UPDATE OF attempt ON jobs WHEN old.msg_key = 'bad' BEGIN SELECT RAISE(ABORT, 'no'); END")
	c := sqltest.Open(t, q, settle.Registration{Batch: 3})
	exclude(c, byKey("big"))
	assert.Equal(t, []string{"good", "fine"}, sqltest.Bodies(receiveAll(t, c, 2)))
	sqltest.RequireNoDelivery(t, c, "the rejected row is deferred")
	sqltest.Exec(t, db, "DROP TRIGGER reject")
	assert.Equal(t, []string{"bad"}, sqltest.Drain(t, c, 1))
}

func TestExclude_RequiresUnorderedLease(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.SQLite)
	fifo := sqlq.Standard("lines", "main")
	fifo.FIFO = true
	for _, table := range []sqlq.Table{fifo, customClaim(t, db, 9), sqltest.In(sqlq.Standard("jobs", "main"), sqlq.AdvisoryLock{})} {
		assert.Nil(t, sqltest.Open(t, sqltest.Create(t, db, table), settle.Registration{}).Traits().Exclude)
	}
}

// exposed passes a database to package control.
type exposed struct{ db *engine.Database }

func (e exposed) Database() *engine.Database { return e.db }

func TestExclude_SharedLimitDoesNotDelayOtherTenant(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		backlog(t, db, q, settle.Message{Headers: settle.Headers{"tenant": 1}}, 11)
		require.NoError(t, q.Publish(t.Context(), settle.Message{Headers: settle.Headers{"tenant": 2}}))
		ctl := control.New(exposed{db}, control.Options{Logger: sqltest.Quiet})
		require.NoError(t, ctl.CreateTable(t.Context()))
		require.NoError(t, ctl.SetLimit(t.Context(), q.Place().ControlName(), control.Limit{By: control.ByHeader("tenant"), Concurrency: 1}))

		var started atomic.Int64 // jobs of the first tenant, which block until the second's has run
		overtaken := make(chan struct{})
		finish := sync.OnceFunc(func() { close(overtaken) })
		defer finish()
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Control = ctl
			rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if d.Headers.Get("tenant") == "2" {
					finish()
					return settle.Ack()
				}
				<-overtaken
				started.Add(1)
				return settle.Ack()
			}, settle.Options{Workers: 4, MaxAttempts: 1, DeadLetter: "dead"})
		})
		require.Eventually(t, func() bool { return started.Load() >= 10 }, sqltest.Deadline, 10*time.Millisecond, "the first tenant continues after the second")
		assert.Zero(t, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'dead' OR snoozes > 0"), "waiting is neither an attempt nor a snooze")
		assert.Less(t, sqltest.One[int](t, db, "SELECT count(DISTINCT retry_after) FROM jobs"), 100, "the backlog was skipped, not deferred row by row")
	})
}

func TestExclude_SmallBacklogOvertakesALargeOneBelowItsLimit(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		backlog(t, db, q, keyed("big"), 6)
		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "quiet", Body: []byte("1")}, settle.Message{Key: "quiet", Body: []byte("2")}))
		c := sqltest.Open(t, q, settle.Registration{})
		exclude(c, byKey("big", "quiet"))
		require.NoError(t, q.Publish(t.Context(), keyed("last")))
		require.Equal(t, []string{"last"}, sqltest.Drain(t, c, 1))

		exclude(c, byKey("other"))
		var bodies []string
		for range 4 {
			d := sqltest.Receive(t, c, 1)[0]
			bodies = append(bodies, string(d.Body))
			if d.Key == "big" {
				settleAll(t, c, deferral(0), d)
			}
		}
		assert.Contains(t, [][]string{{"1", "big", "2", "big"}, {"big", "1", "big", "2"}}, bodies)
	})
}
