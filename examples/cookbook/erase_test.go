package cookbook

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// eraseCustomer deletes a customer with all schedules and jobs, or nothing. If one of the jobs is running,
// the error matches sqlq.ErrInFlight; call it again later. Do the same if the error names a parent that still
// needs one of the jobs.
func eraseCustomer(ctx context.Context, db *sql.DB, a *app.App[*sqlite.Queue], store *schedule.Store, customer string) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	// The schedules come first, so that they enqueue no further job.
	for _, name := range []string{customer + "/digest", customer + "/invoice"} {
		if err := store.In(sqlite.Tx(tx)).Delete(ctx, name); err != nil && !errors.Is(err, schedule.ErrNoEntry) {
			return err
		}
	}
	filter := sqlq.JobFilter{Argument: sqlq.ArgumentEquals("Customer", customer)}
	if _, err := a.DeleteJobsIn(ctx, sqlite.Tx(tx), filter); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "DELETE FROM customers WHERE id = ?", customer); err != nil {
		return err
	}
	return tx.Commit()
}

func TestCustomer_IsErasedInOneTransaction(t *testing.T) {
	ctx := t.Context()
	db, err := sqlite.Open(t.TempDir()+"/app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().ExecContext(ctx, "CREATE TABLE customers (id TEXT); INSERT INTO customers VALUES ('ann'), ('ann ')")
	require.NoError(t, err)

	type Digest struct{ Customer string }
	digest := job.Define[Digest]("digest")
	a := app.New(db, app.Config{})
	digest.Work(a.Router, func(context.Context, Digest, *settle.Delivery) error { return nil })
	emails := a.Queue("emails", 1)
	store := a.ScheduleStore(emails)
	require.NoError(t, a.Migrate(ctx, store.Migrations()))
	go a.Run(ctx)
	defer a.Runtime.Shutdown(ctx)
	for _, customer := range []string{"ann", "ann "} {
		args := Digest{customer}
		require.NoError(t, store.Put(ctx, schedule.Stored{Name: customer + "/digest", When: schedule.Every(24 * time.Hour), Job: digest.Template(args)}))
		_, err = digest.Enqueue(ctx, a.EnqueueOnly("reminders"), args, job.Delay(time.Hour))
		require.NoError(t, err)
		id, err := digest.Enqueue(ctx, emails, args)
		require.NoError(t, err)
		_, err = job.Wait[struct{}](ctx, emails, id)
		require.NoError(t, err)
	}

	require.NoError(t, eraseCustomer(ctx, db.SQL(), a, store, "ann "))

	for table, want := range map[string]int{"customers": 1, "jobs": 2, `jobs WHERE CAST(payload AS TEXT) LIKE '%"ann"%'`: 2} {
		var rows int
		require.NoError(t, db.SQL().QueryRowContext(ctx, "SELECT count(*) FROM "+table).Scan(&rows))
		require.Equal(t, want, rows, table)
	}
	schedules, _, err := store.List(ctx, "", "", 0)
	require.NoError(t, err)
	require.Len(t, schedules, 1)
}
