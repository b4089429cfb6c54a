package docs

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestPlainSQL_SendsASignal(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, sqltest.SQLite} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			t.Parallel()
			switch dsn := sqltest.NewDatabase(t, kind); kind {
			case sqltest.Postgres:
				db, err := postgres.Open(dsn, postgres.Options{})
				require.NoError(t, err)
				defer db.Close()
				signalWithSQL(t, app.New(db, app.Config{}), func(insert string) { sqltest.Exec(t, db.Database(), insert) })
			case sqltest.SQLite:
				db, err := sqlite.Open(dsn, sqlite.Options{})
				require.NoError(t, err)
				defer db.Close()
				signalWithSQL(t, app.New(db, app.Config{}), func(insert string) { sqltest.Exec(t, db.Database(), insert) })
			default:
				db, err := mysql.Open(dsn, mysql.Options{})
				require.NoError(t, err)
				defer db.Close()
				signalWithSQL(t, app.New(db, app.Config{}), func(insert string) { sqltest.Exec(t, db.Database(), insert) })
			}
		})
	}
}

// signalWithSQL passes the INSERT of the manual to exec, and checks that a job receives its value.
func signalWithSQL[Q app.Queue](t *testing.T, a *app.App[Q], exec func(insert string)) {
	type payment struct{ Cents int }
	paid := job.DefineSignal[payment]("order.paid")
	process := job.Define[struct{}]("order.checkout").Returns[payment]()
	ctx, stop := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer stop()
	docs := a.Queue("docs", 1)
	a.Router.Use(paid)
	process.Work(a.Router, func(ctx context.Context, _ struct{}, _ *settle.Delivery) (payment, error) {
		value, _, err := paid.Await(ctx, time.Hour)
		return value, err
	})
	require.NoError(t, a.Migrate(ctx))
	id, err := process.Enqueue(ctx, docs, struct{}{})
	require.NoError(t, err)
	for _, block := range fenced.FindAllStringSubmatch(read(t, "steps-reference.md"), -1) {
		if block[1] == "sql" {
			exec(strings.Replace(strings.TrimSpace(block[2]), "4711", id, 1))
		}
	}
	go func() {
		defer stop()
		got, err := process.Wait(ctx, docs, id)
		assert.NoError(t, err)
		assert.Equal(t, 250, got.Cents)
	}()
	require.NoError(t, a.Run(ctx))
}
