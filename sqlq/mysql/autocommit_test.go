package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"strconv"
	"sync"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// wrappedSite is a database with the table of leasedJobs, and a way to wrap a pool on it.
type wrappedSite struct {
	testDB
	owner *DB
	wrap  func(*testing.T, string, Options) *DB
}

// eachWrapping runs a test on both servers, with the driver's connections and with wrapped ones.
func eachWrapping(t *testing.T, test func(*testing.T, wrappedSite)) {
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, wrap := range map[string]func(*testing.T, string, Options) *DB{"plain": wrapWith, "traced": wrapTraced} {
			t.Run(name, func(t *testing.T) {
				if name == "traced" && s == services.MariaDB {
					services.Extended(t)
				}
				h := newTestDB(t, s)
				owner := h.open(t, Options{})
				newQueue(t, owner, leasedJobs())
				test(t, wrappedSite{h, owner, wrap})
			})
		}
	})
}

// committed returns the number of jobs that another session sees.
func (s wrappedSite) committed(t *testing.T, condition string) int {
	return sqltest.One[int](t, &s.owner.db, "SELECT count(*) FROM jobs WHERE "+condition)
}

// oneSession returns a queue whose pool has one connection.
func (s wrappedSite) oneSession(t *testing.T, dsn string) *Queue {
	db := s.wrap(t, dsn, Options{Logger: sqltest.Quiet})
	db.SQL().SetMaxOpenConns(1)
	return db.Queue(leasedJobs())
}

func TestWrap_CommitsEveryEnqueueWithoutAutocommit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachWrapping(t, func(t *testing.T, s wrappedSite) {
		fromStart := s.oneSession(t, with(s.dsn, "autocommit", "0"))
		later := s.oneSession(t, s.dsn)
		sqltest.Publish(t, later, "a")
		_, err := later.db.SQL().ExecContext(t.Context(), "SET autocommit = 0")
		require.NoError(t, err)
		want := 1
		for _, q := range []*Queue{fromStart, later} {
			for _, n := range []int{1, 1, 3} {
				_, err := q.Enqueue(t.Context(), make([]settle.Message, n)...)
				require.NoError(t, err)
				want += n
				require.Equal(t, want, s.committed(t, "TRUE"))
			}
			assert.Zero(t, sqltest.One[int](t, &q.db.db, "SELECT @@autocommit"))
		}
	})
}

// init_connect runs after the reply to the login, whose status still has autocommit on.
func TestWrap_CommitsEveryEnqueueIfInitConnectTurnsAutocommitOff(t *testing.T) {
	services.TestAll(t)
	for _, s := range []services.Service{services.MySQLFault, services.MariaDBFault} {
		t.Run(string(s), func(t *testing.T) {
			services.URL(t, s)
			faults.Exclusive(t, string(s))
			h := newTestDB(t, s)
			owner := h.open(t, Options{})
			newQueue(t, owner, leasedJobs())
			dsn := accountWith(t, h, owner, "SELECT, INSERT, TRIGGER")
			sqltest.Exec(t, &owner.db, "SET GLOBAL init_connect = 'SET autocommit = 0'")
			defer sqltest.Exec(t, &owner.db, "SET GLOBAL init_connect = ''")
			for _, wrap := range []func(*testing.T, string, Options) *DB{wrapWith, wrapTraced} {
				db := wrap(t, dsn, Options{Logger: sqltest.Quiet})
				db.SQL().SetMaxIdleConns(0) // each write is the first on its session
				require.Zero(t, sqltest.One[int](t, &db.db, "SELECT @@autocommit"))
				sqltest.Publish(t, db.Queue(leasedJobs()), "a")
			}
			assert.Equal(t, 2, sqltest.One[int](t, &owner.db, "SELECT count(*) FROM jobs"))
		})
	}
}

func TestWrap_CommitsAnAckAfterAutocommitIsTurnedOff(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachWrapping(t, func(t *testing.T, s wrappedSite) {
		const conns = 3
		db := s.wrap(t, s.dsn, Options{})
		db.SQL().SetMaxOpenConns(conns)
		db.SQL().SetMaxIdleConns(conns)
		q := db.Queue(leasedJobs())
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		func() {
			for range conns {
				conn, err := db.SQL().Conn(t.Context())
				require.NoError(t, err)
				defer conn.Close()
				_, err = conn.ExecContext(t.Context(), "SET autocommit = 0")
				require.NoError(t, err)
			}
		}()
		require.NoError(t, sqltest.Settle(c, d, ack))
		assert.Equal(t, 1, s.committed(t, "processed_at IS NOT NULL"))
	})
}

func TestWrap_GivesConcurrentEnqueuesTheirOwnIDs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachWrapping(t, func(t *testing.T, s wrappedSite) {
		const callers, calls = 12, 5
		q := s.wrap(t, s.dsn, Options{}).Queue(leasedJobs())
		var ids [callers * calls]string
		var group sync.WaitGroup
		for caller := range callers {
			group.Go(func() {
				for i := caller; i < len(ids); i += callers {
					receipts, err := q.Enqueue(t.Context(), settle.Message{Key: strconv.Itoa(i)})
					assert.NoError(t, err)
					ids[i] = receipts[0].ID
				}
			})
		}
		group.Wait()
		require.Equal(t, len(ids), s.committed(t, "TRUE"))
		for i, id := range ids {
			assert.Equal(t, i, sqltest.One[int](t, &s.owner.db, "SELECT msg_key FROM jobs WHERE id = ?", id))
		}
	})
}

func TestWrap_KillsAnInterruptedEnqueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachWrapping(t, func(t *testing.T, s wrappedSite) {
		const inserting = "SELECT count(*) FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'INSERT%'"
		q := s.oneSession(t, with(s.dsn, "innodb_lock_wait_timeout", "3600"))
		sqltest.Publish(t, q, "a")
		holder, err := s.owner.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = holder.Rollback() }()
		_, err = holder.ExecContext(t.Context(), "SELECT id FROM jobs FORCE INDEX (PRIMARY) FOR UPDATE") // also locks the end of the table
		require.NoError(t, err)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		result := make(chan error, 1)
		go func() { result <- q.Publish(ctx, settle.Message{}) }()
		sqltest.Eventually(t, &s.owner.db, 1, inserting)
		cancel()
		require.ErrorIs(t, <-result, settle.ErrUnconfirmed)
		sqltest.Eventually(t, &s.owner.db, 0, inserting)
		require.NoError(t, holder.Rollback())
		assert.Equal(t, 1, s.committed(t, "TRUE"))
	})
}

// failingIDQuery is a connection that rejects the query for the ids of several rows.
type failingIDQuery struct {
	nativeConn
	err error
}

func (c *failingIDQuery) QueryContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Rows, error) {
	if text == selectSetIDs {
		return nil, c.err
	}
	return c.nativeConn.QueryContext(ctx, text, args)
}

func TestWrap_InsertsOnceIfTheQueryForIDsFails(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, failure := range []error{driver.ErrBadConn, &mysqldriver.MySQLError{Number: erUserLimit}, &mysqldriver.MySQLError{Number: erDataOutOfRange}} {
			db := wrapThrough(t, newTestDB(t, s).dsn, Options{}, func(c nativeConn) driver.Conn { return &failingIDQuery{c, failure} })
			_, err := newQueue(t, db, leasedJobs()).Enqueue(t.Context(), make([]settle.Message, 3)...)
			assert.ErrorIs(t, err, settle.ErrUnconfirmed, failure)
			assert.False(t, settle.IsPermanent(err), failure)
			assert.Equal(t, 3, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"), failure)
		}
	})
}

func TestWrap_RecognizesAnAckWhoseReplyIsLost(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachWrapping(t, func(t *testing.T, s wrappedSite) {
		line := faults.Proxy(t, s.dsn)
		q := s.wrap(t, with(line.URL(), "interpolateParams", "true"), Options{}).Queue(leasedJobs()) // the UPDATE is one request
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		line.VanishAfter("UPDATE")
		defer line.Restore() // also after a failure, so that the consumer can close
		result := make(chan error, 1)
		go func() { result <- sqltest.Settle(c, d, ack) }()
		sqltest.Eventually(t, &s.owner.db, 1, "SELECT count(*) FROM jobs WHERE processed_at IS NOT NULL") // without a COMMIT
		line.Sever()
		line.Restore()
		err := <-result
		for try := 0; try < 10 && err != nil && q.db.db.Unavailable(err); try++ { // as the runtime does
			err = sqltest.Settle(c, d, ack)
		}
		assert.NoError(t, err)
	})
}

// In autocommit, the locks of a statement end with it. An open transaction keeps them for the test.
func TestAck_LocksNoGapAtRepeatableRead(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, processedAt := range []string{"", "processed_at"} {
			db := openFresh(t, s, Options{})
			table := sqltest.LongLease()
			table.ProcessedAt = processedAt
			q := newQueue(t, db, table)
			token := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
			sqltest.Exec(t, &db.db, "INSERT INTO jobs (id, queue, payload, attempt, locked_until, unique_key) VALUES (10, 'main', '', 2, ?, 'k')", token)
			text, err := q.SQL(t.Context(), settle.Options{})
			require.NoError(t, err)
			statement, args := sqltest.Statement(t, text, "ack", map[string]any{"id": 10, "attempt": 2, "token": token})

			tx, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
			require.NoError(t, err)
			defer func() { _ = tx.Rollback() }()
			n, err := Tx(tx).Exec(t.Context(), statement, args...)
			require.NoError(t, err)
			require.EqualValues(t, 1, n)
			sqltest.Exec(t, &db.db, "INSERT INTO jobs (id, queue, payload, unique_key) VALUES (9, 'main', '', 'j'), (11, 'main', '', 'l'), (12, 'main', '', NULL)")
		}
	})
}
