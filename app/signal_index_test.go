package app_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestMigrate_IndexesSignalsOnlyIfTheRouterUsesOne(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	const indexes = "SELECT count(*) FROM sqlite_schema WHERE name = 'jobs_signals'"
	a.Router.Use(flow)
	require.NoError(t, a.Migrate(t.Context()))
	assert.Zero(t, sqltest.One[int](t, db.Database(), indexes))
	a.Router.Use(approval)
	require.NoError(t, a.Migrate(t.Context()))
	assert.Equal(t, 1, sqltest.One[int](t, db.Database(), indexes))
}

func TestMigrate_NamesThePrivilegeForTheIndexOfSignals(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for kind, c := range map[string]struct{ drop, remedy string }{
		sqltest.Postgres: {"DROP INDEX jobs_signals", "as the owner"},
		sqltest.MySQL:    {"DROP INDEX jobs_signals ON jobs", "ALTER and INDEX"},
	} {
		t.Run(kind, func(t *testing.T) {
			f, administer := restrictedFlows(t, kind, app.Config{})
			administer(c.drop)
			err := f.db.Migrate(t.Context(), engine.SignalMigrations(f.main))
			assert.ErrorContains(t, err, "building index jobs_signals")
			assert.ErrorContains(t, err, c.remedy)

			id := f.enqueue("waits", awaitsApproval(time.Hour))
			f.start()
			require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
			assert.Equal(t, "yes", f.result(id))
		})
	}
}
