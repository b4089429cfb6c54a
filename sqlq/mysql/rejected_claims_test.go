package mysql

import (
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// rejectTrigger returns a trigger that runs text when the row with ID 3 is updated and the condition when
// holds.
func rejectTrigger(when, text string) []string {
	return []string{"CREATE TRIGGER odd BEFORE UPDATE ON jobs FOR EACH ROW BEGIN IF OLD.id = 3 AND " + when + " THEN " + text + "; END IF; END"}
}

const (
	onClaim     = "NEW.attempt > OLD.attempt"
	dropTrigger = "DROP TRIGGER odd"
	signal      = "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no'"
)

// A row whose claim the database rejects does not block other rows. It is reported, and delivered
// once the cause is fixed.
func TestRejectedClaim_BlocksNoOtherRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, o := range []sqltest.ClaimFault{
		{
			Name:     "a CHECK on the attempt",
			Setup:    []string{"ALTER TABLE jobs ADD most int DEFAULT 9, ADD CONSTRAINT jobs_most CHECK (attempt <= most)", "UPDATE jobs SET most = 1 WHERE id = 1"},
			Teardown: []string{"UPDATE jobs SET most = 9"}, Reason: "jobs_most", IDs: []int64{1},
		},
		{Name: "a trigger that raises", Setup: rejectTrigger(onClaim, signal), Teardown: []string{dropTrigger}, Reason: "1644", IDs: []int64{3}},
		{Name: "a trigger that raises for any update", Setup: rejectTrigger("true", signal), Teardown: []string{dropTrigger}, Reason: "1644", IDs: []int64{3}},
		{Name: "a trigger that raises as a lock wait does", Setup: rejectTrigger(onClaim, signal+", MYSQL_ERRNO = 1205"), Teardown: []string{dropTrigger}, Reason: "1205", IDs: []int64{3}},
		{Name: "a trigger that takes long", Setup: rejectTrigger(onClaim, "SET @slept = SLEEP(60)"), Teardown: []string{dropTrigger}, Reason: "slow trigger", IDs: []int64{3}},
		{
			Name:     "a generated column that overflows",
			Setup:    []string{"ALTER TABLE jobs ADD weight int DEFAULT 1, ADD worth smallint GENERATED ALWAYS AS (weight * attempt) STORED", "UPDATE jobs SET weight = 20000 WHERE id IN (1, 2, 50)"},
			Teardown: []string{"UPDATE jobs SET weight = 1"}, Reason: "1264", IDs: []int64{1, 2, 50},
		},
		{
			Name: "a unique index",
			Setup: []string{
				"ALTER TABLE jobs ADD once varchar(90) GENERATED ALWAYS AS (CASE WHEN attempt > 1 THEN msg_key END) STORED, ADD UNIQUE KEY jobs_once (once)",
				"UPDATE jobs SET msg_key = 'k' WHERE id = 3", "INSERT INTO jobs (queue, payload, attempt, msg_key) VALUES ('other', '', 2, 'k')",
			},
			Teardown: []string{"DELETE FROM jobs WHERE queue = 'other'"}, Reason: "jobs_once", IDs: []int64{3},
		},
	} {
		t.Run(o.Name, func(t *testing.T) {
			t.Parallel()
			eachWritingForm(t, func(t *testing.T, db *DB, q *Queue) { o.Check(t, &db.db, q.Queue, 4) })
		})
	}
}

// Every claim fails with an error that could also mean a server problem. The rows are reported as
// soon as the server accepts other writes.
func TestRejectedClaims_AllRowsAreReported(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	o := sqltest.ClaimFault{
		Setup:    []string{"CREATE TRIGGER odd BEFORE UPDATE ON jobs FOR EACH ROW BEGIN IF " + onClaim + " THEN SIGNAL SQLSTATE '42S02' SET MYSQL_ERRNO = 1146, MESSAGE_TEXT = 'no'; END IF; END"},
		Teardown: []string{dropTrigger}, Reason: "1146",
	}
	bodies := make([]string, 20)
	for i := range bodies {
		bodies[i] = fmt.Sprint(i)
		o.IDs = append(o.IDs, int64(i+1))
	}
	eachWritingForm(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, bodies...)
		o.CheckExistingRows(t, &db.db, q.Queue, 4, len(bodies))
	})
}

// eachWritingForm runs a test on both servers, in the forms whose claims write to rows.
func eachWritingForm(t *testing.T, test func(t *testing.T, db *DB, q *Queue)) {
	parent := t.Name()
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, f := range sqltest.WritingForms {
			if !inSample(parent, s, f) {
				continue
			}
			t.Run(sqltest.FormName(f), func(t *testing.T) {
				t.Parallel()
				db := openFresh(t, s, Options{})
				test(t, db, newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f)))
			})
		}
	})
}

// Every error code that a trigger raises during a claim is attributed to that row.
func TestRejectedClaim_IsAlwaysBlamedOnItsOwnRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachWritingForm(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.SweepClaims(t, &db.db, q.Queue, sqltest.SweepErrors(&db.db))
	})
}

// In a FIFO queue, a row whose claim is rejected blocks the later rows of its key, but no other
// key.
func TestRejectedClaim_BlocksOnlyItsFIFOKey(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, when := range map[string]string{"its time can be written": onClaim, "nothing can be": "true"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := sqltest.ClaimFault{Setup: rejectTrigger(when, signal), Teardown: []string{dropTrigger}}
			eachServer(t, func(t *testing.T, s services.Service) {
				db := openFresh(t, s, Options{})
				table := sqlq.Standard("jobs", "main")
				table.FIFO = true
				o.CheckFIFO(t, &db.db, newQueue(t, db, table).Queue)
			})
		})
	}
}

func TestRejectedClaim_BlocksNoTxHandler(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	o := sqltest.ClaimFault{Setup: rejectTrigger(onClaim, signal), Teardown: []string{dropTrigger}}
	eachWritingForm(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.CheckRejectedClaimsInTx(t, q.Queue, &o, sharedTx(q), settle.Options{Workers: 2})
	})
}

// A claim that waits for a lock on another table does not block the other rows.
func TestBlockedClaim_BlocksNoOtherRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	odd := append(rejectTrigger(onClaim, "UPDATE customers SET seen = seen + 1"), "INSERT INTO customers VALUES (0)")
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, f := range sqltest.WritingForms {
			for _, whose := range []string{"ours", "the caller's"} {
				t.Run(sqltest.FormName(f)+"/"+whose, func(t *testing.T) {
					t.Parallel()
					h := newTestDB(t, s)
					db := h.open(t, Options{})
					q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
					sqltest.Exec(t, &db.db, "CREATE TABLE customers (seen int)")
					if whose != "ours" {
						q = h.wrap(t).Queue(q.Table())
					}
					sqltest.BlockedClaimIsIsolated(t, &db.db, q.Queue, odd, "UPDATE customers SET seen = 7")
				})
			}
		}
	})
}

// wrap opens the database with Wrap.
func (h testDB) wrap(t testing.TB) *DB {
	t.Helper()
	pool, err := sql.Open("mysql", h.dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = pool.Close() })
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// A trigger rejects lease renewals. The session must not claim its own in-flight rows again.
func TestSession_DoesNotReclaimInFlightRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		onFakeClock(t, newTestDB(t, s).dsn, func(t *testing.T, db *DB) {
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Second}))
			sqltest.DoesNotReclaimInFlight(t, &db.db, q.Queue, rejectTrigger("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", signal))
		})
	})
}

// A FIFO queue without keys keeps its order when the first row's lease expires before it is
// settled.
func TestFIFO_KeepsOrderAfterLeaseExpiry(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		onFakeClock(t, newTestDB(t, s).dsn, func(t *testing.T, db *DB) {
			table := sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Second})
			table.FIFO = true
			table.Key = ""
			sqltest.ExpiredLeaseKeepsOrder(t, &db.db, newQueue(t, db, table).Queue, rejectTrigger("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", signal))
		})
	})
}
