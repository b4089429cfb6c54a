package sqlite

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

func freshDatabase(t testing.TB) *engine.Database { return &openFile(t, Options{}).db }

func TestMigrations(t *testing.T) {
	t.Parallel()
	sqltest.Migrations(t, freshDatabase)
}

func TestUpgradeUnderLoad(t *testing.T) {
	services.Extended(t)
	sqltest.Upgrade(t, freshDatabase)
}

func TestDiff(t *testing.T) {
	t.Parallel()
	sqltest.Diff(t, freshDatabase)
}
