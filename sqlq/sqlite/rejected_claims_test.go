package sqlite

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// rejectTrigger returns a trigger that calls RAISE(how) when the row with ID 3 is updated and the
// condition when holds.
func rejectTrigger(when, how string) []string {
	return []string{"CREATE TRIGGER odd BEFORE UPDATE ON jobs WHEN OLD.id = 3 AND " + when + " BEGIN SELECT RAISE(" + how + "); END"}
}

const (
	onClaim     = "NEW.attempt > OLD.attempt"
	dropTrigger = "DROP TRIGGER odd"
)

// A row whose claim the database rejects does not block other rows. It is reported, and delivered
// once the cause is fixed.
func TestRejectedClaim_BlocksNoOtherRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, o := range []sqltest.ClaimFault{
		{
			Name:     "a CHECK on the attempt",
			Setup:    []string{"ALTER TABLE jobs ADD most int DEFAULT 9 CONSTRAINT jobs_most CHECK (attempt <= most)", "UPDATE jobs SET most = 1 WHERE id = 1"},
			Teardown: []string{"UPDATE jobs SET most = 9"}, Reason: "jobs_most", IDs: []int64{1},
		},
		{Name: "a trigger that raises", Setup: rejectTrigger(onClaim, "ABORT, 'no'"), Teardown: []string{dropTrigger}, Reason: "1811", IDs: []int64{3}},
		{Name: "a trigger that raises for any update", Setup: rejectTrigger("true", "ABORT, 'no'"), Teardown: []string{dropTrigger}, Reason: "1811", IDs: []int64{3}},
		{Name: "a trigger that ends the transaction", Setup: rejectTrigger(onClaim, "ROLLBACK, 'no'"), Teardown: []string{dropTrigger}, Reason: "1811", IDs: []int64{3}},
		{Name: "a trigger that lets nothing pass", Setup: rejectTrigger("true", "IGNORE"), Teardown: []string{dropTrigger}, Reason: "trigger", IDs: []int64{3}},
		{
			Name: "a partial unique index",
			Setup: []string{
				"CREATE UNIQUE INDEX jobs_once ON jobs (msg_key) WHERE attempt > 1", "UPDATE jobs SET msg_key = 'k' WHERE id = 3",
				"INSERT INTO jobs (queue, payload, attempt, msg_key) VALUES ('other', '', 2, 'k')",
			},
			Teardown: []string{"DELETE FROM jobs WHERE queue = 'other'"}, Reason: "jobs.msg_key", IDs: []int64{3},
		},
		{
			Name: "a time that is a fraction", Setup: []string{"UPDATE jobs SET retry_after = 1.5 WHERE id IN (3, 50)"},
			Teardown: []string{"SELECT 1"}, Reason: `column "retry_after"`, IDs: []int64{3, 50},
		},
	} {
		for _, f := range sqltest.WritingForms {
			t.Run(o.Name+", "+sqltest.FormName(f), func(t *testing.T) {
				// Deferring a row corrects a fractional time, so that fault ends by itself.
				synctest.Test(t, func(t *testing.T) {
					db := openFile(t, Options{})
					o.Check(t, &db.db, newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f)).Queue, 4)
				})
			})
		}
	}
}

// Every kind of RAISE during a claim is attributed to the row that caused it.
func TestRejectedClaim_IsAlwaysBlamedOnItsOwnRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range sqltest.WritingForms {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.SweepClaims(t, &db.db, newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f)).Queue, sqltest.SweepErrors(&db.db))
		})
	}
}

// In a FIFO queue, a row whose claim is rejected blocks the later rows of its key, but no other
// key.
func TestRejectedClaim_BlocksOnlyItsFIFOKey(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, odd := range map[string][]string{
		"its time can be written": rejectTrigger(onClaim, "ABORT, 'no'"),
		"nothing can be":          rejectTrigger("true", "ABORT, 'no'"),
		"its claim is swallowed":  rejectTrigger(onClaim, "IGNORE"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := sqltest.ClaimFault{Setup: odd, Teardown: []string{dropTrigger}}
			db := openFile(t, Options{})
			table := sqlq.Standard("jobs", "main")
			table.FIFO = true
			o.CheckFIFO(t, &db.db, newQueue(t, db, table).Queue)
		})
	}
}

// The trigger rejects either the claim or the write that begins the handler's transaction.
func TestRejectedClaim_BlocksNoTxHandler(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, when := range map[string]string{"claim": onClaim, "begin": "NEW.locked_until = OLD.locked_until"} {
		t.Run(name, func(t *testing.T) {
			db := openFile(t, Options{})
			q := newQueue(t, db, leased(longLease))
			o := sqltest.ClaimFault{Setup: rejectTrigger(when, "ABORT, 'no'"), Teardown: []string{dropTrigger}}
			sqltest.CheckRejectedClaimsInTx(t, q.Queue, &o, sharedTx(q), settle.Options{Timeout: longTimeout})
		})
	}
}

// A trigger rejects lease renewals. The session must not claim its own in-flight rows again.
func TestSession_DoesNotReclaimInFlightRows(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		db := openFile(t, Options{})
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Second}))
		sqltest.DoesNotReclaimInFlight(t, &db.db, q.Queue, rejectTrigger("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", "ABORT, 'no'"))
	})
}

// A FIFO queue without keys keeps its order when the first row's lease expires before it is
// settled.
func TestFIFO_KeepsOrderAfterLeaseExpiry(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		db := openFile(t, Options{})
		table := sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Second})
		table.FIFO = true
		table.Key = ""
		sqltest.ExpiredLeaseKeepsOrder(t, &db.db, newQueue(t, db, table).Queue, rejectTrigger("NEW.attempt = OLD.attempt AND NEW.locked_until > OLD.locked_until", "ABORT, 'no'"))
	})
}

// A trigger whose table was dropped makes every ack fail. The consumer stops claiming until the
// table is restored.
func TestATriggerThatLosesItsTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	const audit = "CREATE TABLE audit (id)"
	for _, f := range sqltest.WritingForms {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			db := openFile(t, Options{})
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
			sqltest.Exec(t, &db.db, audit+"; CREATE TRIGGER log AFTER DELETE ON jobs BEGIN INSERT INTO audit VALUES (OLD.id); END")
			sqltest.StopsClaimingWhenAcksFail(t, &db.db, q, q.Queue, func() { sqltest.Exec(t, &db.db, "DROP TABLE audit") }, func() { sqltest.Exec(t, &db.db, audit) })
		})
	}
}
