package postgres

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// raising makes a trigger that runs the statements for the row with the id 3.
func raising(when, text string) []string {
	return []string{
		"CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF OLD.id = 3 AND " + when + " THEN " + text + "; END IF; RETURN NEW; END $f$",
		"CREATE TRIGGER odd BEFORE UPDATE ON jobs FOR EACH ROW EXECUTE FUNCTION odd()",
	}
}

const (
	counts = "NEW.attempt > OLD.attempt"
	cured  = "DROP TRIGGER odd ON jobs"
)

// What keeps one row from being claimed keeps no other: the row is named, and comes when that is mended.
func TestRefusedClaims(t *testing.T) {
	t.Parallel()
	for _, o := range []sqltest.Obstacle{
		{
			Name: "a CHECK on the attempt",
			Make: []string{"ALTER TABLE jobs ADD most int DEFAULT 9, ADD CONSTRAINT jobs_most CHECK (attempt <= most)", "UPDATE jobs SET most = 1 WHERE id = 1"},
			Cure: []string{"UPDATE jobs SET most = 9"}, Reason: `constraint "jobs_most"`,
			IDs: []int64{1},
		},
		{Name: "a trigger that raises", Make: raising(counts, "RAISE EXCEPTION 'no'"), Cure: []string{cured}, Reason: "function odd", IDs: []int64{3}},
		{Name: "a trigger that raises for any update", Make: raising("true", "RAISE EXCEPTION 'no'"), Cure: []string{cured}, Reason: "function odd", IDs: []int64{3}},
		{Name: "a trigger that raises as a deadlock does", Make: raising(counts, "RAISE EXCEPTION 'no' USING ERRCODE = '40P01'"), Cure: []string{cured}, Reason: "function odd", IDs: []int64{3}},
		{Name: "a trigger that takes long", Make: raising(counts, "PERFORM pg_sleep(60)"), Cure: []string{cured}, Reason: "slow trigger", IDs: []int64{3}},
		{Name: "a trigger that lets nothing pass", Make: raising("true", "RETURN NULL"), Cure: []string{cured}, Reason: "trigger", IDs: []int64{3}},
		{Name: "a trigger that leaves the row as it was", Make: raising("true", "RETURN OLD"), Cure: []string{cured}, Reason: "trigger", IDs: []int64{3}},
		{
			Name: "a trigger that raises at the commit",
			Make: []string{
				"CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN RAISE EXCEPTION 'no'; END $f$",
				"CREATE CONSTRAINT TRIGGER odd AFTER UPDATE ON jobs DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN (OLD.id = 3) EXECUTE FUNCTION odd()",
			},
			Cure: []string{cured}, Reason: "function odd",
			IDs: []int64{3},
		},
		{
			Name: "a generated column that overflows",
			Make: []string{"ALTER TABLE jobs ADD weight smallint DEFAULT 1, ADD worth smallint GENERATED ALWAYS AS (weight * CAST(attempt AS smallint)) STORED", "UPDATE jobs SET weight = 20000 WHERE id IN (1, 2, 50)"},
			Cure: []string{"UPDATE jobs SET weight = 1"}, Reason: "22003",
			IDs: []int64{1, 2, 50},
		},
		{
			Name: "a domain",
			Make: []string{"CREATE DOMAIN tries AS int CONSTRAINT tries_few CHECK (VALUE < 1000)", "ALTER TABLE jobs ALTER attempt TYPE tries", "UPDATE jobs SET attempt = 999 WHERE id = 100"},
			Cure: []string{"UPDATE jobs SET attempt = 1 WHERE id = 100"}, Reason: "tries_few",
			IDs: []int64{100},
		},
		{
			Name: "a partial unique index",
			Make: []string{
				"CREATE UNIQUE INDEX jobs_once ON jobs (msg_key) WHERE attempt > 1", "UPDATE jobs SET msg_key = 'k' WHERE id = 3",
				"INSERT INTO jobs (queue, payload, attempt, msg_key) VALUES ('other', '', 2, 'k')",
			},
			Cure: []string{"DELETE FROM jobs WHERE queue = 'other'"}, Reason: `constraint "jobs_once"`,
			IDs: []int64{3},
		},
	} {
		t.Run(o.Name, func(t *testing.T) {
			for _, f := range sqltest.Writing {
				t.Run(sqltest.FormName(f), func(t *testing.T) {
					t.Parallel()
					inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) { o.Stands(t, &db.db, q.Queue, 4) })
				})
			}
		})
	}
}

// A row that claims get nothing of is named, also if there is always another behind it.
func TestASwallowedClaimIsNamedWhateverElseThereIs(t *testing.T) {
	t.Parallel()
	inForm(t, sqlq.Lease{}, nil, func(t *testing.T, db *DB, q *Queue) {
		w, stop := sqltest.ServeAcked(t, q.Queue, 2)
		sqltest.Publish(t, q, "1", "2")
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		for _, text := range raising("true", "RETURN NULL") {
			sqltest.Exec(t, &db.db, text)
		}
		sqltest.Publish(t, q, "3", "4") // claims begin behind both from now on
		require.Eventually(t, func() bool {
			sqltest.Publish(t, q, "another")
			return w.Refused(3) != nil
		}, sqltest.Deadline, 20*time.Millisecond)
		sqltest.Exec(t, &db.db, cured)
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
	})
}

// TestSweepOfClaims: whatever code a trigger raises for a row, it is that row's.
func TestSweepOfClaims(t *testing.T) {
	t.Parallel()
	for _, f := range sqltest.Writing {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			t.Parallel()
			inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.SweepClaims(t, &db.db, q.Queue, sqltest.Swept(&db.db)) })
		})
	}
}

// TestALineWaitsBehindWhatIsRefused: its order is kept, and other lines go on.
func TestALineWaitsBehindWhatIsRefused(t *testing.T) {
	t.Parallel()
	for name, odd := range map[string][]string{
		"its time can be written": raising(counts, "RAISE EXCEPTION 'no'"),
		"nothing can be":          raising("true", "RAISE EXCEPTION 'no'"),
		"its claim is swallowed":  raising(counts, "RETURN NULL"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := sqltest.Obstacle{Make: odd, Cure: []string{cured}}
			inForm(t, sqlq.Lease{}, func(table *sqlq.Table) { table.FIFO = true }, func(t *testing.T, db *DB, q *Queue) { o.LineWaits(t, &db.db, q.Queue) })
		})
	}
}

// A payload that the server cannot compute is that row's, also for row locks, whose claims write nothing.
func TestRowsThatCannotBeRead(t *testing.T) {
	t.Parallel()
	o := sqltest.Obstacle{
		Make:   []string{"UPDATE jobs SET weight = 0 WHERE id IN (1, 7, 8, 100)"},
		Cure:   []string{"UPDATE jobs SET weight = 1"},
		Reason: "22012", IDs: []int64{1, 7, 8, 100},
	}
	for _, f := range append(sqltest.Writing, sqlq.RowLock{}) {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			t.Parallel()
			inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
				sqltest.Exec(t, &db.db, "ALTER TABLE jobs ADD weight int DEFAULT 1, ADD body text GENERATED ALWAYS AS (CAST(1 / weight AS text)) VIRTUAL, ALTER payload SET DEFAULT ''")
				table := q.Table()
				table.Payload = "body"
				sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue) SELECT 'main' FROM generate_series(1, 100)")
				o.StandsIn(t, &db.db, db.Queue(table).Queue, 4, 100)
			})
		})
	}
}

// TestRefusedClaimsWithTransactions: as for other handlers.
func TestRefusedClaimsWithTransactions(t *testing.T) {
	t.Parallel()
	o := sqltest.Obstacle{Make: raising(counts, "RAISE EXCEPTION 'no'"), Cure: []string{cured}}
	for _, f := range sqltest.Writing {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			t.Parallel()
			inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
				sqltest.CheckRejectedClaimsInTx(t, q.Queue, &o, sharedTx(q, HandleTx), settle.Options{Workers: 2})
			})
		})
	}
}
