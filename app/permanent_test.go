package app_test

import (
	"database/sql"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Stored data is found by these names. See docs/versions.md.
func TestNames_ArePermanent(t *testing.T) {
	for name, c := range map[string]struct {
		config app.Config
		tables []string
	}{
		"jobs": {
			tables: []string{"jobs", "jobs_steps", "jobs_batches", "jobs_batch_parts", "schedules", "settle_control"},
		},
		"tasks": {
			config: app.Config{Table: sqlq.Jobs("tasks", "")},
			tables: []string{"tasks", "tasks_steps", "tasks_batches", "tasks_batch_parts", "schedules", "settle_control"},
		},
	} {
		db := openSQLite(t)
		a, _ := migrated(t, db, c.config)
		var tables string
		const catalog = "SELECT group_concat(name, ' ') FROM sqlite_schema WHERE type = 'table'"
		require.NoError(t, db.SQL().QueryRowContext(t.Context(), catalog).Scan(&tables))
		assert.Subset(t, strings.Fields(tables), c.tables)

		emails := a.EnqueueOnly("emails")
		assert.Equal(t, "queue", emails.Table().Group)
		assert.Equal(t, "emails", emails.Table().GroupValue)
		assert.Equal(t, name+"/emails", control.NameOf(emails))
	}
}

func TestDefaults_ApplyToEachKindOfQueue(t *testing.T) {
	a, log := migrated(t, openSQLite(t), app.Config{})
	a.Queue("emails", 8)
	app.QueueTx(a, "transfers", 1, sqlite.HandleTx, job.NewTxRouter[*sql.Tx]().Handler())
	a.Consume(new(settlemem.Broker).Queue("orders"), 1, ack)
	start(t, a.Run)
	common := []string{"max_attempts=25", "longest_backoff=4h0m0s", "max_crashes=3", "drain_timeout=15s"}
	for deadLetter, want := range map[string][]string{
		"emails.dead":    {"timeout=1m0s", "keep_completed=168h0m0s", "keep_dead=unlimited"},
		"transfers.dead": {"timeout=10s", "keep_completed=168h0m0s", "keep_dead=unlimited"},
		"orders.dead":    {"timeout=1m0s"},
	} {
		settings := strings.Fields(log.await(t, "dead_letter="+deadLetter))
		assert.Subset(t, settings, common, deadLetter)
		assert.Subset(t, settings, want, deadLetter)
	}
	assert.EqualExportedValues(t, settle.Backoff{Base: 2 * time.Second, Min: time.Second, Max: 4 * time.Hour}, settle.JobOptions(1, "").Backoff)
}
