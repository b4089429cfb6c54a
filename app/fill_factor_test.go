package app_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// docs/capacity.md lets operators change the fill factor.
func TestMigrate_KeepsACustomFillFactor(t *testing.T) {
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	first := openPostgresAt(t, url)
	migrated(t, first, app.Config{})
	db := first.Database()
	sqltest.Exec(t, db, "ALTER TABLE jobs SET (fillfactor = 80)")

	a, log := migrated(t, openPostgresAt(t, url), app.Config{})
	_, err := greet.Enqueue(t.Context(), a.Queue("emails", 1), "ann")
	require.NoError(t, err)
	stop := start(t, a.Run)
	sqltest.Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE processed_at IS NOT NULL")
	stop()

	assert.Contains(t, sqltest.One[string](t, db, "SELECT reloptions::text FROM pg_class WHERE oid = 'jobs'::regclass"), "fillfactor=80")
	assert.Empty(t, log.with("fill"))
}
