package postgres

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// updateTrigger returns the DDL of a trigger that runs text when row 3 is updated and the condition
// when holds.
func updateTrigger(when, text string) []string {
	return []string{
		"CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF OLD.id = 3 AND " + when + " THEN " + text + "; END IF; RETURN NEW; END $f$",
		"CREATE TRIGGER odd BEFORE UPDATE ON jobs FOR EACH ROW EXECUTE FUNCTION odd()",
	}
}

const (
	onClaim     = "NEW.attempt > OLD.attempt"
	dropTrigger = "DROP TRIGGER odd ON jobs"
)

// The rejected row is reported, and is delivered once the obstacle is removed.
func TestClaim_RejectedRowDoesNotBlockOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, o := range []sqltest.ClaimFault{
		{
			Name:     "a CHECK on the attempt",
			Setup:    []string{"ALTER TABLE jobs ADD most int DEFAULT 9, ADD CONSTRAINT jobs_most CHECK (attempt <= most)", "UPDATE jobs SET most = 1 WHERE id = 1"},
			Teardown: []string{"UPDATE jobs SET most = 9"}, Reason: `constraint "jobs_most"`,
			IDs: []int64{1},
		},
		{Name: "a trigger that raises", Setup: updateTrigger(onClaim, "RAISE EXCEPTION 'no'"), Teardown: []string{dropTrigger}, Reason: "function odd", IDs: []int64{3}},
		{Name: "a trigger that raises for any update", Setup: updateTrigger("true", "RAISE EXCEPTION 'no'"), Teardown: []string{dropTrigger}, Reason: "function odd", IDs: []int64{3}},
		{Name: "a trigger that raises as a deadlock does", Setup: updateTrigger(onClaim, "RAISE EXCEPTION 'no' USING ERRCODE = '40P01'"), Teardown: []string{dropTrigger}, Reason: "function odd", IDs: []int64{3}},
		{Name: "a trigger that takes long", Setup: updateTrigger(onClaim, "PERFORM pg_sleep(60)"), Teardown: []string{dropTrigger}, Reason: "slow trigger", IDs: []int64{3}},
		{Name: "a trigger that lets nothing pass", Setup: updateTrigger("true", "RETURN NULL"), Teardown: []string{dropTrigger}, Reason: "trigger", IDs: []int64{3}},
		{Name: "a trigger that leaves the row as it was", Setup: updateTrigger("true", "RETURN OLD"), Teardown: []string{dropTrigger}, Reason: "trigger", IDs: []int64{3}},
		{
			Name: "a trigger that raises at the commit",
			Setup: []string{
				"CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN RAISE EXCEPTION 'no'; END $f$",
				"CREATE CONSTRAINT TRIGGER odd AFTER UPDATE ON jobs DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN (OLD.id = 3) EXECUTE FUNCTION odd()",
			},
			Teardown: []string{dropTrigger}, Reason: "function odd",
			IDs: []int64{3},
		},
		{
			Name:     "a generated column that overflows",
			Setup:    []string{"ALTER TABLE jobs ADD weight smallint DEFAULT 1, ADD worth smallint GENERATED ALWAYS AS (weight * CAST(attempt AS smallint)) STORED", "UPDATE jobs SET weight = 20000 WHERE id IN (1, 2, 50)"},
			Teardown: []string{"UPDATE jobs SET weight = 1"}, Reason: "22003",
			IDs: []int64{1, 2, 50},
		},
		{
			Name:     "a domain",
			Setup:    []string{"CREATE DOMAIN tries AS int CONSTRAINT tries_few CHECK (VALUE < 1000)", "ALTER TABLE jobs ALTER attempt TYPE tries", "UPDATE jobs SET attempt = 999 WHERE id = 100"},
			Teardown: []string{"UPDATE jobs SET attempt = 1 WHERE id = 100"}, Reason: "tries_few",
			IDs: []int64{100},
		},
		{
			Name: "a partial unique index",
			Setup: []string{
				"CREATE UNIQUE INDEX jobs_once ON jobs (msg_key) WHERE attempt > 1", "UPDATE jobs SET msg_key = 'k' WHERE id = 3",
				"INSERT INTO jobs (queue, payload, attempt, msg_key) VALUES ('other', '', 2, 'k')",
			},
			Teardown: []string{"DELETE FROM jobs WHERE queue = 'other'"}, Reason: `constraint "jobs_once"`,
			IDs: []int64{3},
		},
	} {
		t.Run(o.Name, func(t *testing.T) {
			for _, f := range sqltest.WritingForms {
				t.Run(sqltest.FormName(f), func(t *testing.T) {
					t.Parallel()
					inFormOnFakeClock(t, f, nil, func(t *testing.T, db *DB, q *Queue) { o.Check(t, &db.db, q.Queue, 4) })
				})
			}
		})
	}
}

func TestClaim_ReportsSuppressedRowDespiteNewerRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	inForm(t, sqlq.Lease{}, nil, func(t *testing.T, db *DB, q *Queue) {
		w, stop := sqltest.ServeAcked(t, q.Queue, 2)
		sqltest.Publish(t, q, "1", "2")
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		for _, text := range updateTrigger("true", "RETURN NULL") {
			sqltest.Exec(t, &db.db, text)
		}
		sqltest.Publish(t, q, "3", "4") // claims now start after both rows
		require.Eventually(t, func() bool {
			sqltest.Publish(t, q, "another")
			return w.Rejection(3) != nil
		}, sqltest.Deadline, 20*time.Millisecond)
		sqltest.Exec(t, &db.db, dropTrigger)
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
	})
}

func TestClaim_BlamesRowForAnyTriggerErrorCode(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range sqltest.WritingForms {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			t.Parallel()
			inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
				sqltest.SweepClaims(t, &db.db, q.Queue, sqltest.SweepErrors(&db.db))
			})
		})
	}
}

// The key keeps its order, and other keys continue.
func TestFIFO_KeyWaitsBehindRejectedRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, odd := range map[string][]string{
		"its time can be written": updateTrigger(onClaim, "RAISE EXCEPTION 'no'"),
		"nothing can be":          updateTrigger("true", "RAISE EXCEPTION 'no'"),
		"its claim is swallowed":  updateTrigger(onClaim, "RETURN NULL"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := sqltest.ClaimFault{Setup: odd, Teardown: []string{dropTrigger}}
			inForm(t, sqlq.Lease{}, func(table *sqlq.Table) { table.FIFO = true }, func(t *testing.T, db *DB, q *Queue) { o.CheckFIFO(t, &db.db, q.Queue) })
		})
	}
}

// A generated payload fails to compute for some rows. This also affects row locks, whose claims
// write nothing.
func TestClaim_IsolatesUnreadableRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	o := sqltest.ClaimFault{
		Setup:    []string{"UPDATE jobs SET weight = 0 WHERE id IN (1, 7, 8, 100)"},
		Teardown: []string{"UPDATE jobs SET weight = 1"},
		Reason:   "22012", IDs: []int64{1, 7, 8, 100},
	}
	for _, f := range append(sqltest.WritingForms, sqlq.RowLock{}) {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			t.Parallel()
			inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
				sqltest.Exec(t, &db.db, "ALTER TABLE jobs ADD weight int DEFAULT 1, ADD body text GENERATED ALWAYS AS (CAST(1 / weight AS text)) VIRTUAL, ALTER payload SET DEFAULT ''")
				table := q.Table()
				table.Payload = "body"
				sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue) SELECT 'main' FROM generate_series(1, 100)")
				o.CheckExistingRows(t, &db.db, db.Queue(table).Queue, 4, 100)
			})
		})
	}
}

func TestHandleTx_RejectedClaimDoesNotBlockOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	o := sqltest.ClaimFault{Setup: updateTrigger(onClaim, "RAISE EXCEPTION 'no'"), Teardown: []string{dropTrigger}}
	for _, f := range sqltest.WritingForms {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			t.Parallel()
			inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
				sqltest.CheckRejectedClaimsInTx(t, q.Queue, &o, sharedTx(q, HandleTx), settle.Options{Workers: 2})
			})
		})
	}
}
