package job_test

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

type roleKey struct{}

// runApp runs a with the values of ctx until the test ends.
func runApp(ctx context.Context, t *testing.T, a *app.Base) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
}

// The tenant's role can write its entries, but has no access to the queue table.
func TestSteps_AreStoredWithTheValuesOfRun(t *testing.T) {
	t.Parallel()
	for name, hasWorkerRole := range map[string]bool{"as the login role": false, "as the role of Run": true} {
		t.Run(name, func(t *testing.T) {
			url := sqltest.NewDatabase(t, sqltest.Postgres)
			admin := openTableAt(t, sqltest.Postgres, url, sqlq.Jobs("jobs", "default")).Database()
			schema := sqltest.One[string](t, admin, "SELECT current_schema()")
			tenant := schema + "_tenant"
			worker := schema + "_worker"
			sqltest.Exec(t, admin, "CREATE ROLE "+tenant+"; CREATE ROLE "+worker+" IN ROLE pg_read_all_data, pg_write_all_data")
			t.Cleanup(func() { sqltest.Exec(t, admin, "DROP OWNED BY "+tenant+"; DROP ROLE "+tenant+", "+worker) })
			sqltest.Exec(t, admin, `CREATE TABLE entries (writer text DEFAULT current_user, committer text);
				CREATE FUNCTION sign_entry() RETURNS trigger LANGUAGE plpgsql AS
					'BEGIN UPDATE entries SET committer = current_user WHERE committer IS NULL; RETURN NULL; END';
				CREATE CONSTRAINT TRIGGER signs AFTER INSERT ON entries INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION sign_entry();
				GRANT USAGE ON SCHEMA `+schema+" TO "+tenant+"; GRANT ALL ON entries TO "+tenant)

			db := wrapWithRoles(t, url)
			a := app.New(db, app.Config{})
			a.Runtime.Logger = sqltest.Quiet
			queue := a.Queue("default", 1)
			require.NoError(t, a.Migrate(t.Context()))
			failures := make(chan error, 100)
			order.Work(a.Router, func(ctx context.Context, _ string, d *settle.Delivery) error {
				ctx = context.WithValue(ctx, roleKey{}, tenant)
				assert.ErrorContains(t, errOf(order.Enqueue(ctx, queue, "")), "permission denied", "an enqueue keeps the tenant")
				err := errors.Join(tenantSteps(ctx, db), job.SetProgress(ctx, 1, 1, ""), job.SetResult(ctx, 7))
				failures <- err
				return err
			})
			id := enqueue(t, queue, order, "")
			ctx := t.Context()
			if hasWorkerRole {
				ctx = context.WithValue(ctx, roleKey{}, worker)
			}
			runApp(ctx, t, a.Base)

			require.NoError(t, <-failures)
			result, err := job.Wait[int](t.Context(), queue, id)
			require.NoError(t, err)
			assert.Equal(t, 7, result)
			assert.Equal(t, 4, sqltest.One[int](t, admin, "SELECT count(*) FROM entries WHERE writer = $1 AND committer = $1", tenant))
		})
	}
}

// wrapWithRoles returns a database whose connections have the role that the context names. It fails the
// test if a connection returns to the pool with another role, which a hook may not expect.
func wrapWithRoles(t *testing.T, url string) *postgres.DB {
	config, err := pgxpool.ParseConfig(url)
	require.NoError(t, err)
	config.PrepareConn = func(ctx context.Context, c *pgx.Conn) (bool, error) {
		role, named := ctx.Value(roleKey{}).(string)
		if !named {
			role = "none"
		}
		var previous string
		err := c.QueryRow(ctx, "SELECT current_setting('role'), set_config('role', $1, false)", role).Scan(&previous, new(string))
		if err != nil {
			return false, err
		}
		if set, known := c.PgConn().CustomData()["role"]; known {
			assert.Equal(t, set, previous, "the role of an idle connection")
		}
		c.PgConn().CustomData()["role"] = role
		return true, nil
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := postgres.Wrap(pool, postgres.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// tenantSteps runs every kind of step. They insert four entries in all.
func tenantSteps(ctx context.Context, db *postgres.DB) error {
	const insert = "INSERT INTO entries DEFAULT VALUES"
	return errors.Join(
		errOf(job.Step(ctx, "step", func(ctx context.Context) (int, error) { return 0, errOf(db.Pool().Exec(ctx, insert)) })),
		inLoop("loop", inStep("nested", returns(nil)))(ctx),
		job.Sleep(ctx, "sleep", 0),
		errOf(job.StepTx(ctx, db.WithSQLTx(), "database/sql", func(ctx context.Context, tx *sql.Tx) (int, error) {
			return 0, errOf(tx.ExecContext(ctx, insert))
		})),
		errOf(job.LoopTx(ctx, db, "pgx", 0, func(ctx context.Context, tx pgx.Tx, n int) (int, bool, error) {
			return n + 1, n == 0, errOf(tx.Exec(ctx, insert))
		})),
	)
}
