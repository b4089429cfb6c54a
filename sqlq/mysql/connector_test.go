package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"net"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// dials counts the connections made through the custom network "counted".
var dials atomic.Int64

func init() {
	mysqldriver.RegisterDialContext("counted", func(ctx context.Context, addr string) (net.Conn, error) {
		dials.Add(1)
		var d net.Dialer
		return d.DialContext(ctx, "tcp", addr)
	})
}

// A network registered with the driver works like TCP. Publishing to a read-only server dials only
// a few times, even though rejectReadOnly makes the driver discard each connection.
func TestCustomNetwork_WorksAndLimitsReadOnlyRedials(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, s := range bothServers { // sequential, because they share dials
		t.Run(string(s), func(t *testing.T) {
			h := newTestDB(t, s)
			newQueue(t, h.open(t, Options{}), sqlq.Standard("jobs", "main"))
			dsn := strings.Replace(h.dsn, "@tcp(", "@counted(", 1)
			before := dials.Load()
			db := openDSN(t, dsn, Options{})
			q := db.Queue(sqlq.Standard("jobs", "main"))
			sqltest.Publish(t, q.Queue, "a")
			assert.Greater(t, dials.Load(), before)
			stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
				defer cancel()
				if d.Attempt == 1 {
					_, err := tx.ExecContext(ctx, "SELECT SLEEP(20)")
					return settle.Retry(err)
				}
				return settle.Ack()
			}, settle.Options{Workers: 1})
			sqltest.Eventually(t, &db.db, 0, "SELECT COUNT(*) FROM jobs")
			require.NoError(t, stop())

			setting := map[services.Service]string{services.MySQL: "transaction_read_only", services.MariaDB: "tx_read_only"}[s]
			db = openDSN(t, with(with(dsn, "rejectReadOnly", "true"), setting, "1"), Options{})
			before = dials.Load()
			require.Error(t, db.Queue(sqlq.Standard("jobs", "main")).Publish(t.Context(), settle.Message{Body: []byte("b")}))
			assert.Less(t, dials.Load()-before, int64(10))
		})
	}
}

// A message larger than max_allowed_packet fails permanently, even if the driver's own limit is
// higher. The other messages of the call are stored.
func TestPublish_RejectsMessageOverMaxAllowedPacket(t *testing.T) {
	t.Parallel()
	services.TestAll(t) // it builds statements of tens of megabytes; TestPublish_RejectsOversizedMessage is its short form
	h := newTestDB(t, services.MariaDB)
	db := h.open(t, Options{})
	newQueue(t, db, sqlq.Standard("jobs", "main"))
	most := sqltest.One[int](t, &db.db, "SELECT @@max_allowed_packet")
	body := func(n int) settle.Message { return settle.Message{Body: make([]byte, n)} }
	pool, err := sql.Open("mysql", h.dsn)
	require.NoError(t, err)
	defer pool.Close()
	wrapped, err := Wrap(pool, Options{})
	require.NoError(t, err)
	for _, by := range []*DB{db, wrapped} {
		sqltest.Exec(t, &db.db, "DELETE FROM jobs")
		err := by.Queue(sqlq.Standard("jobs", "main")).Publish(t.Context(), body(1), body(most/4*3+1), body(2))
		assert.True(t, settle.IsPermanent(err), "%v", err)
		assert.ErrorIs(t, err, mysqldriver.ErrPktTooLarge, "it must not be sent: the server would close the connection, sometimes without a reply")
		assert.Equal(t, "1,2", sqltest.One[string](t, &db.db, "SELECT GROUP_CONCAT(LENGTH(payload) ORDER BY id) FROM jobs"))
	}
}

func TestPublish_RejectsOversizedMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const most = 1 << 16
	db := openDSN(t, with(newTestDB(t, services.MariaDB).dsn, "maxAllowedPacket", strconv.Itoa(most)), Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	body := func(n int) settle.Message { return settle.Message{Body: make([]byte, n)} }
	err := q.Publish(t.Context(), body(1), body(most), body(2))
	assert.True(t, settle.IsPermanent(err), "%v", err)
	assert.ErrorIs(t, err, mysqldriver.ErrPktTooLarge)
	assert.Equal(t, "1,2", sqltest.One[string](t, &db.db, "SELECT GROUP_CONCAT(LENGTH(payload) ORDER BY id) FROM jobs"))
}

// The session cache does not keep closed connections from being garbage collected.
func TestSessionCache_ReleasesClosedConnections(t *testing.T) {
	services.Extended(t)
	var theirs sessionCache
	gone := make(chan int64, 2)
	for id := range int64(2) {
		c := &fakeIDConn{id: id + 1}
		for range 2 {
			assert.Equal(t, c.id, theirs.get(t.Context(), c).id)
		}
		assert.Equal(t, 1, c.asked)
		runtime.AddCleanup(c, func(id int64) { gone <- id }, c.id)
	}
	require.Eventually(t, func() bool {
		runtime.GC()
		return len(gone) == cap(gone)
	}, deadline, time.Millisecond)
	assert.Len(t, theirs.known, 2)
}

// fakeIDConn is a fake driver connection that answers every query with its ID.
type fakeIDConn struct {
	id    int64
	asked int
	_     *int // avoids the tiny allocator, which packs small pointer-free values together
}

func (c *fakeIDConn) QueryContext(context.Context, string, []driver.NamedValue) (driver.Rows, error) {
	c.asked++
	return &oneNumber{n: c.id}, nil
}

// oneNumber is a result set that returns the number n.
type oneNumber struct {
	driver.Rows
	n int64
}

func (r *oneNumber) Next(to []driver.Value) error {
	to[0] = r.n
	return nil
}

func (r *oneNumber) Close() error { return nil }

// Connections expire after a few minutes, so that an idle consumer leaves a server that is no
// longer the primary.
func TestOpen_LimitsConnectionLifetime(t *testing.T) {
	services.Extended(t)
	db := openDSN(t, "settle:settle@tcp(127.0.0.1:1)/settle", Options{})
	for _, p := range db.owned {
		life := reflect.ValueOf(p).Elem().FieldByName("maxLifetime").Int() // database/sql has no getter
		assert.Equal(t, connLifetime, time.Duration(life))
	}
}
