package postgres_test

import (
	"context"
	"crypto/rand"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

// hidingDatabase creates a database whose owner may not read the given catalogs, and returns that owner's URL.
func hidingDatabase(t *testing.T, catalogs string) string {
	address, err := url.Parse(services.URL(t, services.Postgres))
	require.NoError(t, err)
	administer := func(address string, statements ...string) {
		c, err := pgx.Connect(context.Background(), address)
		require.NoError(t, err)
		defer c.Close(context.Background())
		for _, statement := range statements {
			_, err := c.Exec(context.Background(), statement)
			require.NoError(t, err, statement)
		}
	}
	name, home := "hiding_"+strings.ToLower(rand.Text()), address.String()
	administer(home, "CREATE ROLE "+name+" LOGIN PASSWORD 'settle'", "CREATE DATABASE "+name+" TEMPLATE template0 OWNER "+name)
	t.Cleanup(func() { administer(home, "DROP DATABASE "+name+" WITH (FORCE)", "DROP ROLE "+name) })
	address.Path = name
	administer(address.String(), "REVOKE ALL ON "+catalogs+" FROM PUBLIC")
	address.User = url.UserPassword(name, "settle")
	return address.String()
}

func TestApp_RunsWithHiddenCatalogs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db, err := postgres.Open(hidingDatabase(t, "pg_settings, pg_stat_activity, pg_roles, pg_database"), postgres.Options{Logger: sqltest.Quiet})
	require.NoError(t, err)
	defer db.Close()
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	queue := a.Queue("orders", 2)
	book := job.Define[int]("book").Returns[int]()
	book.Work(a.Router, func(ctx context.Context, n int, _ *settle.Delivery) (int, error) {
		return job.StepTx(ctx, db, "book", func(context.Context, pgx.Tx) (int, error) { return n, nil })
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, a.Migrate(ctx))
	id, err := book.Enqueue(ctx, queue, 7)
	require.NoError(t, err)
	stopped := make(chan error, 1)
	go func() {
		defer cancel()
		stopped <- a.Run(ctx)
	}()
	booked, err := book.Wait(ctx, queue, id)
	cancel()
	require.NoError(t, <-stopped)
	require.NoError(t, err)
	assert.Equal(t, 7, booked)
}
