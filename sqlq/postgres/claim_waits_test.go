package postgres

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestClaim_LockWaitInTriggerDoesNotBlockOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	odd := append(updateTrigger(onClaim, "UPDATE customers SET seen = seen + 1"), "CREATE TABLE customers (seen int)", "INSERT INTO customers VALUES (0)")
	for _, c := range []struct {
		name string
		open func(testing.TB, home) *DB
	}{
		{"a lease", func(t testing.TB, h home) *DB { return h.open(t, Options{}) }},
		{"a time for statements", func(t testing.TB, h home) *DB {
			return openURL(t, withParam(h.url, "statement_timeout", "300"), Options{})
		}},
		{"a pool of the caller's", func(t testing.TB, h home) *DB { return h.wrap(t) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			table := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{})).Table()
			sqltest.BlockedClaimIsIsolated(t, &db.db, c.open(t, h).Queue(table).Queue, odd, "UPDATE customers SET seen = 7")
		})
	}
}

// wrap opens a DB on a pool that the test created.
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

func TestClaim_SkipsOwnInFlightRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	inFormOnFakeClock(t, sqlq.Lease{For: time.Second}, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.DoesNotReclaimInFlight(t, &db.db, q.Queue, updateTrigger("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", "RAISE EXCEPTION 'no'"))
	})
}

func TestFIFO_KeepsOrderWhenHeadLeaseExpires(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	line := func(t *sqlq.Table) {
		t.FIFO = true
		t.Key = ""
	}
	inFormOnFakeClock(t, sqlq.Lease{For: time.Second}, line, func(t *testing.T, db *DB, q *Queue) {
		sqltest.ExpiredLeaseKeepsOrder(t, &db.db, q.Queue, updateTrigger("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", "RAISE EXCEPTION 'no'"))
	})
}

// The claim commits, but its reply is late. Its rows must be delivered, not left leased with an
// attempt used.
func TestClaim_LateReplyStillDeliversRows(t *testing.T) {
	services.Extended(t)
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
			ds := sqltest.Receive(t, c, 1)      // prepares the statement
			line.Delay(2600 * time.Millisecond) // in each direction, so the claim commits before its cancel request arrives
			ds = append(ds, sqltest.Receive(t, c, 1)...)
			line.Restore()
			require.Equal(t, []string{"1", "2"}, sqltest.Bodies(ds))
			require.Equal(t, 1, ds[1].Attempt)
			for _, d := range ds { // the late cancel request may hit the next statement
				require.Eventually(t, func() bool { return sqltest.Settle(c, d, ack) == nil }, deadline, time.Millisecond)
			}
		})
	}
}
