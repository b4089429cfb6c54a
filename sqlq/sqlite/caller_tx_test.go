package sqlite

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestDeferredTransaction_EnqueueNamesTxlock(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "q.db")+"?_pragma=journal_mode(WAL)&_pragma=busy_timeout(5000)")
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
	require.NoError(t, box.CreateTable(ctx))
	keyed := settle.Message{To: "main", Unique: settle.Unique{Key: "k"}}
	for name, enqueue := range map[string]func(*sql.Tx) error{
		"one":    func(tx *sql.Tx) error { return q.In(tx).Publish(ctx, settle.Message{}) },
		"many":   func(tx *sql.Tx) error { return q.In(tx).Publish(ctx, make([]settle.Message, 50)...) },
		"unique": func(tx *sql.Tx) error { return q.In(tx).Publish(ctx, keyed) },
		"outbox": func(tx *sql.Tx) error { return box.Record(ctx, Tx(tx), keyed) },
	} {
		tx, err := pool.BeginTx(ctx, nil)
		require.NoError(t, err)
		require.NoError(t, tx.QueryRowContext(ctx, "SELECT count(*) FROM jobs").Scan(new(int)))
		sqltest.Publish(t, q, "another writer")
		err = enqueue(tx)
		require.NoError(t, tx.Rollback())
		require.ErrorContains(t, err, "_txlock=immediate", name)
		assert.NotContains(t, err.Error(), "BusyTimeout", name)
		assert.Equal(t, codeBusy, code(err), name)
		assert.False(t, settle.IsPermanent(err), name)
	}
}
