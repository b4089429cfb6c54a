package integration_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const year = 365 * 24 * time.Hour

// keeping returns a standard table that keeps its completed rows.
func keeping(name string) sqlq.Table {
	table := sqlq.Standard(name, "main")
	table.ProcessedAt = "processed_at"
	return table
}

// complete enqueues a message, acks it, and returns its state before the ack.
func complete(t *testing.T, q *engine.Queue, m settle.Message) sqlq.Job {
	t.Helper()
	receipts, err := q.Enqueue(t.Context(), m)
	require.NoError(t, err)
	before, err := q.Job(t.Context(), receipts[0].ID, "")
	require.NoError(t, err)
	c := sqltest.Open(t, q, settle.Registration{})
	sqltest.Drain(t, c, 1)
	require.NoError(t, c.Close(t.Context()))
	return before
}

func TestProcessedAt_ApplicationColumnDoesNotEndJobs(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		table := sqlq.Standard("jobs", "main")
		sqltest.Create(t, db, table)
		kind := map[string]string{"postgres": "timestamptz", "mysql": "DATETIME(6)", "sqlite": "INTEGER"}[db.Dialect.Name()]
		sqltest.Exec(t, db, "ALTER TABLE jobs ADD COLUMN processed_at "+kind)
		sqltest.Exec(t, db, "CREATE INDEX jobs_processed ON jobs (queue, processed_at)")
		q := engine.NewQueue(db, table)
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		sqltest.Exec(t, db, "UPDATE jobs SET processed_at = retry_after")
		require.NoError(t, sqltest.Settle(c, d, sqltest.Retry))

		n, err := q.Len(t.Context())
		require.NoError(t, err)
		require.Equal(t, 1, n)
		assert.Equal(t, []string{"a"}, sqltest.Drain(t, c, 1))
	})
}

func TestProcessedAt_MigratedColumnIsRecognized(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		prioritized := keeping("prioritized")
		prioritized.Priority = "priority"
		for _, table := range []sqlq.Table{keeping("plain"), prioritized, sqlq.Jobs("preset", "main")} {
			for _, step := range engine.NewQueue(db, table).Migrations() {
				require.NoError(t, applyStep(t, db, step))
			}
			unaware := engine.NewQueue(db, sqlq.Standard(table.Name, "main"))
			sqltest.Publish(t, unaware, "a")
			sqltest.Exec(t, db, "UPDATE "+table.Name+" SET processed_at = retry_after")
			n, err := unaware.Len(t.Context())
			require.NoError(t, err)
			assert.Zero(t, n, table.Name)
		}
	})
}

func TestProcessedAt_ColumnAddedByHandIsRecognized(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		table := sqlq.Standard("jobs", "main")
		sqltest.Create(t, db, table)
		kind := map[string]string{"postgres": "timestamptz", "mysql": "DATETIME(6)", "sqlite": "INTEGER"}[db.Dialect.Name()]
		sqltest.Exec(t, db, "ALTER TABLE jobs ADD COLUMN processed_at "+kind)
		if db.Dialect.Name() == "mysql" {
			sqltest.Exec(t, db, "CREATE INDEX by_hand ON jobs (queue, processed_at, retry_after)")
		} else {
			sqltest.Create(t, db, keeping("jobs"))
		}
		unaware := engine.NewQueue(db, table)
		sqltest.Publish(t, unaware, "a")
		sqltest.Exec(t, db, "UPDATE jobs SET processed_at = retry_after")

		n, err := unaware.Len(t.Context())
		require.NoError(t, err)
		assert.Zero(t, n)
	})
}

// applyStep runs a migration on one connection.
func applyStep(t *testing.T, db *engine.Database, step sqlq.Migration) error {
	conn, err := db.DB.Conn(t.Context())
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, text := range step.Up {
		if _, err := conn.Exec(t.Context(), text); err != nil {
			return err
		}
	}
	return nil
}

func TestRevivedRow_RunsAtTheNextStart(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		fifo := keeping("fifo")
		fifo.FIFO = true
		noExpiry := keeping("no_expiry")
		noExpiry.ExpiresAt = ""
		locked := sqltest.In(keeping("advisory"), sqlq.AdvisoryLock{})
		for _, table := range []sqlq.Table{keeping("plain"), fifo, noExpiry, locked, sqlq.Jobs("preset", "main")} {
			q := sqltest.Create(t, db, table)
			revived := complete(t, q, settle.Message{Body: []byte("revived"), Key: "k"})
			complete(t, q, settle.Message{Body: []byte("completed"), Key: "k"})
			sqltest.Exec(t, db, "UPDATE "+table.Name+" SET processed_at = NULL WHERE id = "+revived.ID)

			c := sqltest.Open(t, q, settle.Registration{})
			got, err := q.Job(t.Context(), revived.ID, "")
			require.NoError(t, err)
			require.Equal(t, revived.Due, got.Due, table.Name)
			assert.Zero(t, got.Expires, table.Name)
			assert.Equal(t, []string{"revived"}, sqltest.Drain(t, c, 1), table.Name)
			sqltest.RequireNoDelivery(t, c, "a completed row was claimed")
			require.NoError(t, c.Close(t.Context()))
		}
	})
}

func TestRevivedRow_RunsWithinAMinute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		file, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, file.Close()) })
		db := file.Database()
		q := sqltest.Create(t, db, keeping("jobs"))
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		sqltest.Drain(t, c, 1)
		sqltest.Exec(t, db, "UPDATE jobs SET processed_at = NULL")
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a"}, sqltest.Drain(t, c, 1))
	})
}

func TestRevivedRow_KeepsItsExpiry(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, keeping("jobs"))
		for _, reset := range []string{"", ", retry_after = created_at"} {
			for _, expires := range []time.Duration{0, time.Hour} {
				before := complete(t, q, settle.Message{Expires: expires})
				sqltest.Exec(t, db, "UPDATE jobs SET processed_at = NULL"+reset+" WHERE id = "+before.ID)
				c := sqltest.Open(t, q, settle.Registration{})
				require.NoError(t, q.Reschedule(t.Context(), before.ID, 0))
				d := sqltest.Receive(t, c, 1)[0]
				assert.Equal(t, before.Expires, d.Expires, "reset %q", reset)
				require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))
				require.NoError(t, c.Close(t.Context()))
			}
		}
	})
}

// Release bac4fa6 set expires_at to the time of completion.
func TestRevivedRow_LosesTheExpiryOfAnEarlierRelease(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, keeping("jobs"))
		complete(t, q, settle.Message{})
		sqltest.Exec(t, db, "UPDATE jobs SET expires_at = processed_at")
		sqltest.Exec(t, db, "UPDATE jobs SET processed_at = NULL")
		c := sqltest.Open(t, q, settle.Registration{})
		require.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE expires_at IS NULL"))
		sqltest.Drain(t, c, 1)
	})
}

func TestRevivedRow_IsNotConfusedWithALongDelay(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, keeping("jobs"))
		for _, years := range []time.Duration{100, 150, 200, 250} {
			require.NoError(t, q.Publish(t.Context(), settle.Message{Delay: years * year}))
		}
		sqltest.RequireNoDelivery(t, sqltest.Open(t, q, settle.Registration{}), "a delayed row was claimed")
	})
}

func TestCompletion_LeavesConstrainedColumnsUnchanged(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for column, condition := range map[string]string{"retry_after": "processed_at >= retry_after", "expires_at": "expires_at > retry_after"} {
			table := keeping("checked_" + column)
			sqltest.Create(t, db, table)
			if db.Dialect.Name() == "sqlite" {
				sqltest.Exec(t, db, fmt.Sprintf("ALTER TABLE %s ADD COLUMN other integer CHECK (%s)", table.Name, condition))
			} else {
				sqltest.Exec(t, db, fmt.Sprintf("ALTER TABLE %s ADD CHECK (%s)", table.Name, condition))
			}
			q := engine.NewQueue(db, table)
			complete(t, q, settle.Message{Expires: time.Hour})
			receipts, err := q.Enqueue(t.Context(), settle.Message{Expires: time.Hour})
			require.NoError(t, err)
			require.NoError(t, q.Cancel(t.Context(), receipts[0].ID), column)
			warnings := sqltest.OpenWarnings(t, q, settle.Options{})
			require.Len(t, warnings, 1, column)
			assert.Contains(t, warnings[0], "completed rows are not hidden")
		}
	})
}

func TestCompletion_LeavesColumnsThatATriggerGuardsUnchanged(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		sqltest.Create(t, db, keeping("jobs"))
		changesExpiry := sqltest.Operation{Event: "UPDATE", When: "NEW.expires_at IS NOT NULL"}
		sqltest.RejectRows(t, db, changesExpiry, sqltest.TriggerErrors(db)[0])
		q := engine.NewQueue(db, keeping("jobs"))
		sqltest.Publish(t, q, make([]string, 7)...) // the trigger guards the seventh row
		sqltest.Drain(t, sqltest.Open(t, q, settle.Registration{}), 7)
	})
}
