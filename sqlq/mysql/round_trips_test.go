package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"math"
	"slices"
	"strconv"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// wrappingConnector wraps the driver's connections.
type wrappingConnector struct {
	driver.Connector
	wrap func(nativeConn) driver.Conn
}

func (c wrappingConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return c.wrap(conn.(nativeConn)), nil
}

// wrapTraced is like wrapWith, but hides the driver's connections, as a package for tracing does.
func wrapTraced(t *testing.T, dsn string, o Options) *DB {
	return wrapThrough(t, dsn, o, func(c nativeConn) driver.Conn { return &struct{ nativeConn }{c} })
}

// wrapThrough is like wrapWith, but passes each connection through wrap.
func wrapThrough(t *testing.T, dsn string, o Options, wrap func(nativeConn) driver.Conn) *DB {
	connector, err := mysqldriver.MySQLDriver{}.OpenConnector(dsn)
	require.NoError(t, err)
	pool := sql.OpenDB(wrappingConnector{connector, wrap})
	db, err := Wrap(pool, o)
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = db.Close()
		_ = pool.Close()
	})
	return db
}

// leasedJobs is the app's table, with a lease that no test outlasts.
func leasedJobs() sqlq.Table {
	return sqltest.In(sqlq.Jobs("jobs", "main"), sqlq.Lease{For: time.Hour})
}

// countedQueue is a queue behind a proxy that counts round trips.
type countedQueue struct {
	*Queue
	line *faults.Line
}

func newCountedQueue(t *testing.T, dsn string, table sqlq.Table, open func(*testing.T, string, Options) *DB) countedQueue {
	line := faults.Proxy(t, dsn)
	return countedQueue{open(t, line.URL(), Options{Logger: sqltest.Quiet}).Queue(table), line}
}

const countedCalls = 10

// roundTrips returns the fewest round trips of several calls, which excludes logins and background work.
func (q countedQueue) roundTrips(call func()) int {
	fewest := math.MaxInt
	for range countedCalls {
		before := q.line.RoundTrips()
		call()
		fewest = min(fewest, int(q.line.RoundTrips()-before))
	}
	return fewest
}

// enqueueTrips returns the round trips of an Enqueue of n messages.
func (q countedQueue) enqueueTrips(t *testing.T, to sqlq.Enqueuer, n int) int {
	return q.roundTrips(func() {
		receipts, err := to.Enqueue(t.Context(), make([]settle.Message, n)...)
		require.NoError(t, err)
		require.NotEmpty(t, receipts[n-1].ID)
	})
}

// jobTrips returns the round trips of a claim and its settlement.
func (q countedQueue) jobTrips(t *testing.T, v settle.Verdict) int {
	sqltest.Publish(t, q, slices.Repeat([]string{"a"}, countedCalls)...)
	c := sqltest.Open(t, q, settle.Registration{})
	defer func() { require.NoError(t, c.Close(t.Context())) }()
	return q.roundTrips(func() { require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], v)) })
}

func TestRoundTrips_OfUsualCalls(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	type trips struct{ publish, enqueue, enqueueMany, inTx, manyInTx, acked, retried int }
	for name, c := range map[string]struct {
		open func(*testing.T, string, Options) *DB
		want trips
	}{
		"Open": {func(t *testing.T, dsn string, o Options) *DB { return openDSN(t, dsn, o) }, trips{1, 1, 1, 1, 2, 3, 3}},
		"Wrap": {wrapWith, trips{1, 1, 2, 1, 2, 8, 8}},
		"traced with interpolateParams": {
			func(t *testing.T, dsn string, o Options) *DB {
				return wrapTraced(t, with(dsn, "interpolateParams", "true"), o)
			},
			trips{2, 2, 3, 1, 2, 10, 10},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				q := newCountedQueue(t, newTestDB(t, s).dsn, leasedJobs(), c.open)
				require.NoError(t, q.CreateTable(t.Context()))
				var got trips
				got.publish = q.roundTrips(func() { sqltest.Publish(t, q, "a") })
				got.enqueue = q.enqueueTrips(t, q, 1)
				got.enqueueMany = q.enqueueTrips(t, q, 3)
				tx, err := q.db.SQL().BeginTx(t.Context(), nil)
				require.NoError(t, err)
				got.inTx = q.enqueueTrips(t, q.In(tx), 1)
				got.manyInTx = q.enqueueTrips(t, q.In(tx), 3)
				require.NoError(t, tx.Commit())
				got.acked = q.jobTrips(t, ack)
				got.retried = q.jobTrips(t, sqltest.RetryAfter(time.Hour))
				assert.Equal(t, c.want, got)
			})
		})
	}
}

// A transaction adds five round trips to its statements.
func TestRoundTrips_OfWritesThatMayNeedATransaction(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct {
		setUp        []string
		privileges   string
		customAck    string
		enqueue, job int
	}{
		"insert trigger": {setUp: []string{"CREATE TRIGGER x AFTER INSERT ON jobs FOR EACH ROW SET @n = 1"}, enqueue: 6, job: 8},
		"id trigger":     {setUp: []string{"CREATE TRIGGER x BEFORE INSERT ON jobs FOR EACH ROW SET @n = 1"}, enqueue: 7, job: 8},
		"delete trigger": {setUp: []string{"CREATE TRIGGER x AFTER DELETE ON jobs FOR EACH ROW SET @n = 1"}, enqueue: 1, job: 13},
		"hidden trigger": {privileges: "SELECT, INSERT, UPDATE, DELETE", enqueue: 7, job: 13},
		"custom ack":     {customAck: "DELETE FROM jobs WHERE id = :id AND attempt = :attempt AND locked_until = :token", enqueue: 1, job: 13},
		"custom index":   {setUp: []string{"ALTER TABLE jobs ADD n INT UNIQUE"}, enqueue: 1, job: 8},
		"secondary id":   {setUp: []string{"ALTER TABLE jobs ADD UNIQUE (id), DROP PRIMARY KEY, ADD PRIMARY KEY (id, queue)"}, enqueue: 1, job: 13},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				h := newTestDB(t, s)
				owner := h.open(t, Options{})
				table := sqltest.LongLease()
				newQueue(t, owner, table)
				for _, statement := range c.setUp {
					sqltest.Exec(t, &owner.db, statement)
				}
				dsn := h.dsn
				if c.privileges != "" {
					dsn = accountWith(t, h, owner, c.privileges)
				}
				if c.customAck != "" {
					table.Statements.Ack = []string{c.customAck}
					dsn = with(dsn, "clientFoundRows", "true")
				}
				q := newCountedQueue(t, dsn, table, wrapWith)
				assert.Equal(t, c.enqueue, q.enqueueTrips(t, q, 1), "enqueue")
				assert.Equal(t, c.job, q.jobTrips(t, ack), "job")
			})
		})
	}
}

func TestEnqueue_TakesTheRightIDsFromReplies(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := wrapWith(t, newTestDB(t, s).dsn, Options{})
		db.SQL().SetMaxOpenConns(1)
		q := newQueue(t, db, leasedJobs())
		enqueue := func(n int) (ids []string) {
			msgs := make([]settle.Message, n)
			for i := range msgs {
				msgs[i].Key = strconv.Itoa(i)
			}
			receipts, err := q.Enqueue(t.Context(), msgs...)
			require.NoError(t, err)
			for _, r := range receipts {
				ids = append(ids, r.ID)
			}
			return ids
		}
		assert.Equal(t, []string{"1", "2", "3"}, enqueue(3))
		sqltest.Exec(t, &db.db, "SET auto_increment_increment = 10")
		assert.Equal(t, []string{"11", "21", "31"}, enqueue(3))
		assert.Equal(t, []string{"41"}, enqueue(1))
		assert.Equal(t, "1:0 2:1 3:2 11:0 21:1 31:2 41:0", sqltest.One[string](t, &db.db, "SELECT GROUP_CONCAT(id, ':', msg_key ORDER BY id SEPARATOR ' ') FROM jobs"))

		// The queue does not know of this trigger, so a receipt may lack its id. It must not name another row.
		sqltest.Exec(t, &db.db, "CREATE TABLE ids (n bigint)")
		sqltest.Exec(t, &db.db, "INSERT INTO ids VALUES (99)")
		_, err := db.SQL().ExecContext(t.Context(), "CREATE TRIGGER x BEFORE INSERT ON jobs FOR EACH ROW "+
			"BEGIN UPDATE ids SET n = LAST_INSERT_ID(n + 1); SET NEW.id = LAST_INSERT_ID(); END")
		require.NoError(t, err)
		assert.Equal(t, []string{"100"}, enqueue(1))
		assert.Equal(t, []string{"", "", ""}, enqueue(3))
	})
}
