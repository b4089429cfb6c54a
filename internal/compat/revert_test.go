package compat

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// inboxDB describes a database to an inbox that runs no handler.
type inboxDB struct {
	inbox.DB[any]
	db *engine.Database
}

func (d inboxDB) Database() *engine.Database { return d.db }

func TestReleasedTables_PassTheGuardOfTheirFirstStep(t *testing.T) {
	for _, kind := range kinds {
		for _, version := range []int{1, 2, 4, 5, 6, 16, 20} {
			t.Run(fmt.Sprintf("%s/v%d", kind, version), func(t *testing.T) {
				t.Parallel()
				if version != 1 && kind != sqltest.SQLite {
					services.TestAll(t)
				}
				f := load(t, kind, version)
				db := f.db.Database()
				jobs := f.queue("main")
				creations := slices.Concat(
					jobs.Migrations()[:1],
					f.outbox().Migrations()[:2],
					inbox.New[any](inboxDB{db: db}, inbox.Options{Consumer: "billing"}).Migrations(),
					batch.New(jobs, batch.Options{}).Migrations(),
					(&schedule.Scheduler{DB: f.db}).Migrations(),
					control.New(f.db, control.Options{}).Migrations(),
				)
				for _, step := range creations {
					for _, text := range step.Up {
						sqltest.Exec(t, db, text)
					}
					columns, err := db.Dialect.Found(t.Context(), db.DB, "", step.Name)
					require.NoError(t, err)
					assert.NotEmpty(t, columns, step.Name)
				}
			})
		}
	}
}
