package outbox_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestMigrations(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db := s.open(t)
		box := outbox.New(db, outbox.Standard("outbox"), new(events).options())
		made := sqltest.MigrationSuite{
			Tables: []string{"outbox", "outbox_relay", "outbox_receipts"}, Migrations: box.Migrations(),
			Create: func() error { return box.CreateTable(t.Context()) }, Diff: func() (string, error) { return box.Diff(t.Context()) },
		}
		made.Run(t, db.Database())
		sqltest.CompareMigrations(t, "testdata/migrations/"+db.Database().Dialect.Name(), box.Migrations())
	})
}

// The side table in the diff must use the id type of the custom table.
func TestDiff_CreatesSideTableForCustomTable(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db := s.open(t)
		db.exec(t, "CREATE TABLE events (id varchar(40) NOT NULL PRIMARY KEY, destination varchar(100) NOT NULL, body text NOT NULL)")
		box := outbox.New(db, outbox.Table{Name: "events", ID: "id", To: "destination", Payload: "body", Side: "events_relay"}, new(events).options())
		lacks, err := box.Diff(t.Context())
		require.NoError(t, err)
		require.Contains(t, lacks, "events_relay")
		for _, text := range sqltest.Statements(lacks) {
			db.exec(t, text)
		}
		lacks, err = box.Diff(t.Context())
		require.NoError(t, err)
		require.Empty(t, lacks)
		db.record(t, box, text("a"))
		require.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM "+schema.QuotedName(db.Database().Dialect, "", "events_relay")))
	})
}
