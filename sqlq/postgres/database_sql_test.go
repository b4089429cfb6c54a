package postgres

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// This file is about what a *sql.Tx does otherwise than a pgx.Tx. What both do is tested for both, see eachKind.

// onceSQL runs a handler that writes, does something to its transaction at the first attempt, and acknowledges.
func onceSQL(t *testing.T, want string, first func(context.Context, *sql.Tx) error) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry text)")
		sqltest.Publish(t, q, "a")
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			HandleSQLTx(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				out := write(ackIt)(ctx, &standIn{tx: tx}, d)
				if d.Attempt == 1 {
					if err := first(ctx, tx); err != nil {
						return settle.DeadLetter(err)
					}
				}
				return out
			}, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
		})
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.Equal(t, want, sqltest.One[string](t, &db.db, entries))
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

// What a handler has rolled back is not committed by its Ack: its message comes again.
func TestAHandlerThatRollsBackAndAcknowledges(t *testing.T) {
	t.Parallel()
	onceSQL(t, "a/2", func(_ context.Context, tx *sql.Tx) error {
		assert.ErrorContains(t, tx.Rollback(), "return settle.Ack()")
		return nil
	})
}

// Rows and statements that a handler leaves open are in nobody's way.
func TestAHandlerThatLeavesRowsOpen(t *testing.T) {
	t.Parallel()
	onceSQL(t, "a/1", func(ctx context.Context, tx *sql.Tx) error {
		statement, err := tx.PrepareContext(ctx, "SELECT generate_series(1, $1)")
		if err != nil {
			return err
		}
		rows, err := statement.QueryContext(context.WithoutCancel(ctx), 20_000) // more than is read ahead
		if err == nil {
			assert.True(t, rows.Next())
		}
		return err
	})
}

// What is published in a transaction of database/sql is there once that commits, and not before, wherever the transaction is from.
func TestPublishInATransactionOfDatabaseSQL(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	theirs, err := sql.Open("pgx", h.url)
	require.NoError(t, err)
	defer theirs.Close()
	for i, pool := range []func(*DB) *sql.DB{(*DB).SQL, func(*DB) *sql.DB { return theirs }} {
		db := h.open(t, Options{})
		q := newQueue(t, db, sqlq.Standard([]string{"jobs", "others"}[i], "main"))
		message := settle.Message{Body: []byte("a$1?'; --"), Key: "k", Headers: settle.Headers{"n": int64(1)}, Unique: settle.Unique{Key: "one"}}
		for _, end := range []func(*sql.Tx) error{(*sql.Tx).Rollback, (*sql.Tx).Commit} {
			tx, err := pool(db).BeginTx(t.Context(), nil)
			require.NoError(t, err)
			require.NoError(t, q.PublishSQLTx(t.Context(), tx, message))
			n, err := q.Len(t.Context())
			require.NoError(t, err)
			assert.Zero(t, n)
			again := message
			again.Unique.Tell = true
			require.ErrorIs(t, q.PublishSQLTx(t.Context(), tx, again), settle.ErrDuplicate)
			require.NoError(t, end(tx))
		}
		d := sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0]
		assert.Equal(t, "a$1?'; --", string(d.Body))
		assert.Equal(t, "k", d.Key)
		assert.Equal(t, settle.Headers{"n": int64(1)}, d.Headers)
	}
	require.ErrorContains(t, h.open(t, Options{}).Queue(sqlq.Standard("jobs", "main")).PublishSQLTx(t.Context(), nil, settle.Message{}), "is nil")
}

// Once the DB is closed, a pool that the user keeps open lends no transaction, and says so.
func TestAClosedDBLendsNothing(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	pool, err := pgxpool.New(t.Context(), h.url)
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	require.NoError(t, db.Close())
	_, err = db.WithSQLTx().HandlerTx(t.Context())
	assert.ErrorContains(t, err, "closed")
	assert.ErrorContains(t, db.SQL().PingContext(t.Context()), "closed")
}
