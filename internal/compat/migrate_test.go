package compat

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestReleasedTables_Migrate(t *testing.T) {
	for _, kind := range kinds {
		for _, version := range []int{1, 2, 4, 5, 6, 16, 20} {
			t.Run(fmt.Sprintf("%s/v%d", kind, version), func(t *testing.T) {
				t.Parallel()
				if version != 1 && (kind != sqltest.SQLite || version != 20) {
					services.TestAll(t)
				}
				f := load(t, kind, version)
				db := f.db.Database()
				db.Logger = sqltest.Quiet
				jobs := engine.NewQueue(db, sqlq.Jobs("jobs", "main"))
				require.NoError(t, db.Migrate(t.Context(), jobs.Migrations(), batch.New(jobs, batch.Options{}).Migrations(),
					(&schedule.Scheduler{DB: f.db}).Migrations(), control.New(f.db, control.Options{}).Migrations(), f.outbox().Migrations()))

				diff, err := jobs.Diff(t.Context())
				require.NoError(t, err)
				assert.Empty(t, diff)
				diff, err = f.outbox().Diff(t.Context())
				require.NoError(t, err)
				assert.Empty(t, diff)
				t.Run("queue", f.testQueue)
				t.Run("outbox", f.testOutbox)
			})
		}
	}
}
