package sqlite

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestOpen_AppliesForeignKeysToDeletedJobs(t *testing.T) {
	t.Parallel()
	for name, table := range map[string]sqlq.Table{"by an ack": sqlq.Standard("jobs", "main"), "by a purge": sqlq.Jobs("jobs", "main")} {
		t.Run(name, func(t *testing.T) {
			db := openFile(t, Options{})
			q := newQueue(t, db, table)
			sqltest.Publish(t, q, "a")
			sqltest.Exec(t, &db.db, `CREATE TABLE invoices (job_id bigint REFERENCES jobs (id) ON DELETE SET NULL); INSERT INTO invoices SELECT id FROM jobs;
				CREATE TABLE notes (job_id bigint REFERENCES jobs (id) ON DELETE CASCADE); INSERT INTO notes SELECT id FROM jobs`)
			c := sqltest.Open(t, q, settle.Registration{})
			require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
			if table.ProcessedAt != "" {
				_, err := q.Purge(t.Context(), 0)
				require.NoError(t, err)
			}
			assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
			assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM invoices WHERE job_id IS NULL"))
			assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM notes"))

			var enforced bool
			require.NoError(t, db.SQL().QueryRowContext(t.Context(), "PRAGMA foreign_keys").Scan(&enforced))
			assert.False(t, enforced, "the application's pool keeps SQLite's default")
		})
	}
}

func TestPurge_KeepsAReferencedJob(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
	sqltest.Publish(t, q, "referenced", "other")
	sqltest.Exec(t, &db.db, "CREATE TABLE invoices (job_id bigint REFERENCES jobs (id)); INSERT INTO invoices SELECT min(id) FROM jobs")
	sqltest.Drain(t, sqltest.Open(t, q, settle.Registration{}), 2)
	_, err := q.Purge(t.Context(), 0)
	assert.Error(t, err)
	assert.Equal(t, "referenced", sqltest.One[string](t, &db.db, "SELECT coalesce(group_concat(payload), '') FROM jobs"))
}

// The ack of a transactional handler runs on the application's pool.
func TestHandleTx_RejectsForeignKeysThatItsAckWouldIgnore(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, &db.db, "CREATE TABLE invoices (job_id bigint REFERENCES jobs (id) ON DELETE SET NULL)")
	source, _ := transactional(q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() })
	err := sqltest.OpenError(t, source, settle.Registration{Timeout: 10 * time.Second})
	assert.ErrorContains(t, err, `column "job_id" of table "invoices"`)
	assert.ErrorContains(t, err, "ProcessedAt")
}
