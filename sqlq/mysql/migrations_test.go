package mysql

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/migrate"
)

var _ migrate.ColumnMarker = dialect{}

func TestMigrations(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Migrations(t, func(t testing.TB) *engine.Database { return &openFresh(t, s, Options{}).db })
	})
}

func TestUpgradeUnderLoad(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Upgrade(t, func(t testing.TB) *engine.Database { return &openFresh(t, s, Options{}).db })
	})
}

func TestDiff(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Diff(t, func(t testing.TB) *engine.Database { return &openFresh(t, s, Options{}).db },
			"ALTER TABLE jobs MODIFY id INT NOT NULL AUTO_INCREMENT", "ALTER TABLE jobs MODIFY payload BLOB NOT NULL",
			"ALTER TABLE jobs MODIFY created_at DATETIME(3) DEFAULT (UTC_TIMESTAMP(3))", "ALTER TABLE jobs MODIFY unique_key VARCHAR(20) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin")
	})
}
