package postgres

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// unprivilegedRole creates a role without privileges and returns its name.
func unprivilegedRole(t testing.TB, db *DB) string {
	t.Helper()
	name := sqltest.One[string](t, &db.db, "SELECT current_schema()") + "_tenant"
	sqltest.Exec(t, &db.db, "CREATE ROLE "+name)
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP ROLE "+name) })
	return name
}

// The handler switches to a role that cannot access the queue table. Its writes still commit, and
// the next claim runs as the session's own role.
func TestHandleTx_HandlerMaySetRole(t *testing.T) {
	t.Parallel()
	events := func(table *sqlq.Table) {
		table.Events = map[string][]string{"gone": {"DELETE FROM jobs WHERE id = :id"}}
	}
	eachTx(t, events, func(t *testing.T, db *DB, q *Queue, handle register) {
		withLedger(t, db)
		tenant := unprivilegedRole(t, db)
		sqltest.Publish(t, q, "SET LOCAL ROLE "+tenant, "SET LOCAL ROLE "+tenant, "SET ROLE "+tenant, "SET ROLE "+tenant)
		stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			if _, err := tx.Exec(ctx, "INSERT INTO ledger VALUES ('"+d.ID+"'); "+string(d.Body)); err != nil {
				return settle.DeadLetter(err)
			}
			if d.ID == "1" || d.ID == "3" {
				return settle.Event("gone", nil)
			}
			return settle.Ack()
		}, settle.Options{MaxAttempts: 1, DeadLetter: "main.dead"})
		sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
		require.NoError(t, stop())
		assert.Equal(t, 4, sqltest.One[int](t, &db.db, "SELECT count(*) FROM ledger"))
	})
}

func TestHandleTx_RestoresRoleSetByPoolHook(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	newQueue(t, db, sqlq.Standard("jobs", "main"))
	h.role(t, db, "")
	tenant := unprivilegedRole(t, db)
	config, err := pgxpool.ParseConfig(h.url)
	require.NoError(t, err)
	config.AfterConnect = func(ctx context.Context, c *pgx.Conn) error {
		_, err := c.Exec(ctx, "SET ROLE "+h.schema)
		return err
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	wrapped, err := Wrap(pool, Options{})
	require.NoError(t, err)
	defer wrapped.Close()
	q := wrapped.Queue(sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{}))
	sqltest.Publish(t, q, "a", "b")
	roles := make(chan string, 1000)
	stop := handleTx(t, q, func(ctx context.Context, tx pgx.Tx, _ *settle.Delivery) settle.Outcome {
		var role string
		err := tx.QueryRow(ctx, "SELECT current_user").Scan(&role)
		roles <- role
		if err == nil {
			_, err = tx.Exec(ctx, "SET ROLE "+tenant)
		}
		return settle.Backoff{}.Outcome(1, err)
	}, settle.Options{})
	sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
	require.NoError(t, stop())
	assert.Equal(t, []string{h.schema, h.schema}, []string{<-roles, <-roles})
}

// runTxSteps runs a job whose steps each execute statements, through pgx and through database/sql. It
// returns the result of the first attempt.
func runTxSteps(t *testing.T, db *DB, q *Queue, statements string) error {
	work := func(ctx context.Context) error {
		_, err := job.LoopTx(ctx, db, "pgx", 0, func(ctx context.Context, tx pgx.Tx, n int) (int, bool, error) {
			_, err := tx.Exec(ctx, statements)
			return n + 1, n < 2, err
		})
		if err != nil {
			return err
		}
		_, err = job.StepTx(ctx, db.WithSQLTx(), "sql", func(ctx context.Context, tx *sql.Tx) (bool, error) {
			_, err := tx.ExecContext(ctx, statements)
			return true, err
		})
		return err
	}
	result := make(chan error, 1)
	router := job.NewRouter()
	tenantJob.Handle(router, func(ctx context.Context, _ string, _ *settle.Delivery) settle.Outcome {
		select {
		case result <- work(ctx):
		default:
		}
		return settle.Ack()
	})
	_, err := tenantJob.Enqueue(t.Context(), q, "")
	require.NoError(t, err)
	stop := sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), settle.Options{}) })
	defer func() { assert.NoError(t, stop()) }()
	return <-result
}

func TestStepTx_FunctionMaySetRole(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
	sqltest.Exec(t, &db.db, "CREATE TABLE entries (who text)")
	tenant := unprivilegedRole(t, db)
	for _, set := range []string{"SET LOCAL ROLE ", "SET ROLE "} {
		require.NoError(t, runTxSteps(t, db, q, "INSERT INTO entries VALUES (current_user); "+set+tenant), set)
	}
	assert.Equal(t, 8, sqltest.One[int](t, &db.db, "SELECT count(*) FROM entries WHERE who = current_user"))
}

func TestStepTx_DeferredTriggerRunsAsTheFunctionsRole(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
	tenant := unprivilegedRole(t, db)
	sqltest.Exec(t, &db.db, `CREATE TABLE entries (who text);
		CREATE FUNCTION sign_entry() RETURNS trigger LANGUAGE plpgsql AS
			'BEGIN UPDATE entries SET who = current_setting(''role'') WHERE who IS NULL; RETURN NULL; END';
		CREATE CONSTRAINT TRIGGER signs AFTER INSERT ON entries INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION sign_entry();
		GRANT pg_read_all_data, pg_write_all_data TO `+tenant)
	require.NoError(t, runTxSteps(t, db, q, "SET LOCAL ROLE "+tenant+"; INSERT INTO entries VALUES (NULL)"))
	assert.Equal(t, 4, sqltest.One[int](t, &db.db, "SELECT count(*) FROM entries WHERE who = $1", tenant))
}
