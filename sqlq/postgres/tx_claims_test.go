package postgres

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// Claims are slow, so that workers wait for each other. The database rejects every claim of row 30.
func TestHandleTx_WorkersShareClaimsAndSkipARejectedRow(t *testing.T) {
	t.Parallel()
	const jobs = 60
	db, err := Open(sqltest.NewDatabase(t, sqltest.Postgres), Options{})
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	q := db.Queue(sqlq.Jobs("jobs", "main"))
	require.NoError(t, q.CreateTable(t.Context()))
	sqltest.Publish(t, q, make([]string, jobs)...)
	_, err = db.Pool().Exec(t.Context(), `
		CREATE TABLE claims (tx bigint);
		CREATE TABLE handled (job text, attempt int);
		CREATE FUNCTION note_claim() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			IF NEW.id = 30 THEN RAISE 'rejected'; END IF;
			INSERT INTO claims SELECT txid_current() FROM pg_sleep(0.01);
			RETURN NEW;
		END $$;
		CREATE TRIGGER note_claim BEFORE UPDATE ON jobs FOR EACH ROW WHEN (NEW.attempt > OLD.attempt) EXECUTE FUNCTION note_claim()`)
	require.NoError(t, err)

	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	HandleTx(rt, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
		_, err := tx.Exec(ctx, "INSERT INTO handled VALUES ($1, $2)", d.ID, d.Attempt)
		assert.NoError(t, err)
		return settle.Ack()
	}, settle.JobOptions(8, "dead"))
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(t.Context()) }()
	count := func(query string) int { return sqltest.One[int](t, db.Database(), query) }
	require.Eventually(t, func() bool { return count("SELECT count(*) FROM handled") >= jobs-1 }, services.Patience(time.Minute), 20*time.Millisecond)
	require.NoError(t, rt.Shutdown(t.Context()))
	require.NoError(t, <-ended)

	assert.Equal(t, jobs-1, count("SELECT count(*) FROM handled"))
	assert.Equal(t, jobs-1, count("SELECT count(DISTINCT job) FROM handled WHERE attempt = 1"))
	assert.Less(t, count("SELECT count(DISTINCT tx) FROM claims"), jobs-1)
}
