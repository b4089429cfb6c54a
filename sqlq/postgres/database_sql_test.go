package postgres

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// This file tests where *sql.Tx differs from pgx.Tx. For their common behaviour, see eachKind.

// onceSQL runs a handler that writes to the ledger and acks. On the first attempt it also calls
// first with its transaction. want is the expected ledger.
func onceSQL(t *testing.T, want string, first func(context.Context, *sql.Tx) error) {
	eachFormIn(t, nil, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry text)")
		sqltest.Publish(t, q, "a")
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			HandleSQLTx(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				out := write(ackIt)(ctx, &sqlTxAdapter{tx: tx}, d)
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

func TestHandleSQLTx_RetriesAckAfterRollback(t *testing.T) {
	t.Parallel()
	onceSQL(t, "a/2", func(_ context.Context, tx *sql.Tx) error {
		assert.ErrorContains(t, tx.Rollback(), "return settle.Ack()")
		return nil
	})
}

func TestHandleSQLTx_ToleratesUnclosedRows(t *testing.T) {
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

// The transaction comes from DB.SQL or from the caller's own sql.DB.
func TestPublishSQLTx_IsVisibleOnlyAfterCommit(t *testing.T) {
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
			require.NoError(t, q.InSQL(tx).Publish(t.Context(), message))
			n, err := q.Len(t.Context())
			require.NoError(t, err)
			assert.Zero(t, n)
			again := message
			again.Unique.Tell = true
			require.ErrorIs(t, q.InSQL(tx).Publish(t.Context(), again), settle.ErrDuplicate)
			require.NoError(t, end(tx))
		}
		d := sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0]
		assert.Equal(t, "a$1?'; --", string(d.Body))
		assert.Equal(t, "k", d.Key)
		assert.Equal(t, settle.Headers{"n": int64(1)}, d.Headers)
	}
	require.ErrorContains(t, h.open(t, Options{}).Queue(sqlq.Standard("jobs", "main")).InSQL(nil).Publish(t.Context(), settle.Message{}), "is nil")
}

// The caller's pool stays open, but the closed DB starts no transaction on it.
func TestClose_DisablesWrappedPoolTransactions(t *testing.T) {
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
