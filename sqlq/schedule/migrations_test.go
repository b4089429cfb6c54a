package schedule

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestMigrations(t *testing.T) {
	eachDatabase(t, func(t *testing.T, open func() DB) {
		s := &Scheduler{DB: open()}
		made := sqltest.MigrationSuite{Tables: []string{"schedules"}, Migrations: s.Migrations(), Create: func() error { return s.CreateTable(t.Context()) }}
		made.Run(t, s.DB.Database())
		sqltest.CompareMigrations(t, "testdata/migrations/"+s.DB.Database().Dialect.Name(), s.Migrations())
	})
}
