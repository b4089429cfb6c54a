package inbox_test

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestMigrations(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		box := db.inbox(billing())
		made := sqltest.MigrationSuite{Tables: []string{"inbox"}, Migrations: box.Migrations(), Create: func() error { return box.CreateTable(t.Context()) }}
		made.Run(t, db.Database)
		sqltest.CompareMigrations(t, "testdata/migrations/"+db.Dialect.Name(), box.Migrations())
	})
}
