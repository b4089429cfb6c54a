package app_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestMissingTable_NamesThePrefixOfTheService(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.SQLite, func(t *testing.T) { testMissingPrefix(t, openSQLite(t)) })
	t.Run(sqltest.Postgres, func(t *testing.T) {
		testMissingPrefix(t, openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres)))
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			services.Extended(t)
			testMissingPrefix(t, openMySQLAt(t, sqltest.NewDatabase(t, kind)))
		})
	}
}

func testMissingPrefix[Q app.Queue](t *testing.T, db app.DB[Q]) {
	enqueue := func(prefix string) error {
		_, err := greet.Enqueue(t.Context(), app.New(db, app.Config{TablePrefix: prefix}).EnqueueOnly("emails"), "ann")
		require.ErrorContains(t, err, "call Migrate")
		return err
	}
	sqltest.Exec(t, db.Database(), "CREATE TABLE print_jobs (id integer)")
	assert.NotContains(t, enqueue("").Error(), "TablePrefix", "the application's own table")

	migrated(t, db, app.Config{TablePrefix: "billing_"})
	for _, prefix := range []string{"", "biling_"} {
		assert.ErrorContains(t, enqueue(prefix), `to use the existing table "billing_jobs", set app.Config.TablePrefix to "billing_"`)
	}
	web := app.New(db, app.Config{})
	assert.ErrorContains(t, web.Control.Pause(t.Context(), "jobs/emails"), "TablePrefix")
	_, err := web.Scheduler.Status(t.Context())
	assert.ErrorContains(t, err, "TablePrefix")
}

func TestMissingTable_NamesTheMigrationsOfABox(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	a, _ := migrated(t, db, app.Config{})
	const advice = "a.Migrate(ctx, box.Migrations())"
	out := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
	assert.ErrorContains(t, out.Publisher().Publish(t.Context(), settle.Message{To: "events"}), advice)

	app.ConsumeTx(a, a.EnqueueOnly("orders"), 1, inbox.New(db, inbox.Options{Consumer: "billing"}), ackTx)
	assert.ErrorContains(t, a.Run(bounded(t)), advice)
}

func ackTx(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() }

func TestMigrate_NamesTheInvalidSetting(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	noPayload := sqlq.Jobs("jobs", "")
	noPayload.Payload = ""
	migrate := func(c app.Config, more ...sqlq.Migrations) error { return app.New(db, c).Migrate(bounded(t), more...) }
	scheduled := app.New(db, app.Config{})
	scheduled.Scheduler.StartTimeout = -time.Second
	for setting, err := range map[string]error{
		"Payload":      migrate(app.Config{Table: noPayload}),
		"Lease":        migrate(app.Config{Control: control.Options{Lease: time.Millisecond}}),
		"StartTimeout": scheduled.Migrate(bounded(t)),
		"Consumer":     migrate(app.Config{}, inbox.New(db, inbox.Options{}).Migrations()),
		"Name":         migrate(app.Config{}, outbox.New(db, outbox.Standard(""), outbox.Options{}).Migrations()),
	} {
		var invalid *settle.ConfigError
		if assert.ErrorAs(t, err, &invalid, setting) {
			assert.Contains(t, invalid.Setting, setting)
		}
	}
}
