package postgres

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/faults"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A claim that has to wait for a lock on something else than its rows keeps no other row waiting.
func TestAClaimThatWaitsStopsNoQueue(t *testing.T) {
	t.Parallel()
	odd := append(raising(counts, "UPDATE customers SET seen = seen + 1"), "CREATE TABLE customers (seen int)", "INSERT INTO customers VALUES (0)")
	for _, c := range []struct {
		name string
		open func(testing.TB, home) *DB
	}{
		{"a lease", func(t testing.TB, h home) *DB { return h.open(t, Options{}) }},
		{"a time for statements", func(t testing.TB, h home) *DB { return openURL(t, with(h.url, "statement_timeout", "300"), Options{}) }},
		{"a pool of the caller's", func(t testing.TB, h home) *DB { return h.wrap(t) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			table := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{})).Table()
			sqltest.WaitsAlone(t, &db.db, c.open(t, h).Queue(table).Queue, odd, "UPDATE customers SET seen = 7")
		})
	}
}

// wrap opens a database at home by a pool of the caller's.
func (h home) wrap(t testing.TB) *DB {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), h.url)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// A session does not claim anew what it has in work.
func TestASessionKeepsWhatItHasInWork(t *testing.T) {
	inForm(t, sqlq.Lease{For: time.Second}, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.KeepsItsOwn(t, &db.db, q.Queue, raising("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", "RAISE EXCEPTION 'no'"))
	})
}

// The line of a FIFO queue without keys keeps its order when the lease of its head is over before it is settled.
func TestALineKeepsItsOrderAfterAnOutage(t *testing.T) {
	line := func(t *sqlq.Table) { t.FIFO, t.Key = true, "" }
	inForm(t, sqlq.Lease{For: time.Second}, line, func(t *testing.T, db *DB, q *Queue) {
		sqltest.KeepsItsPlace(t, &db.db, q.Queue, raising("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", "RAISE EXCEPTION 'no'"))
	})
}

// A claim whose commit is answered late has its rows all the same: they are not left to nobody, an attempt older.
func TestAClaimThatIsAnsweredLateHasItsRows(t *testing.T) {
	t.Parallel()
	for _, whose := range []string{"ours", "the caller's"} {
		t.Run(whose, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{}))
			sqltest.Publish(t, q, "1", "2")
			line := faults.Proxy(t, h.url)
			far := home{url: line.URL(), schema: h.schema}
			theirs := far.open(t, Options{})
			if whose != "ours" {
				theirs = far.wrap(t)
			}
			c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{})
			ds := sqltest.Receive(t, c, 1)      // the server knows the statement now
			line.Delay(2600 * time.Millisecond) // either way: when the server is asked to end the claim it is committed
			ds = append(ds, sqltest.Receive(t, c, 1)...)
			line.Restore()
			require.Equal(t, []string{"1", "2"}, sqltest.Bodies(ds))
			require.Equal(t, 1, ds[1].Attempt)
			for _, d := range ds { // on a line as slow as that one the request may come after the claim, and end what comes next
				require.Eventually(t, func() bool { return sqltest.Settle(c, d, ack) == nil }, deadline, time.Millisecond)
			}
		})
	}
}
