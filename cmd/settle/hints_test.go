package main

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestBatches_NameTheFixForSetupMistakes(t *testing.T) {
	ctx := t.Context()
	path := filepath.Join(t.TempDir(), "app.db")
	t.Setenv("SETTLE_URL", "sqlite:"+path)
	db, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	queue := db.Queue(sqlq.Jobs("jobs", "imports"))
	require.NoError(t, errors.Join(queue.CreateTable(ctx), db.Queue(sqlq.Standard("plain", "imports")).CreateTable(ctx)))
	assert.Contains(t, call(t, "", "-table", "plain", "batches", "list").errs, "settle init -tables queue@VERSION,batch")
	assert.Contains(t, call(t, "", "batches", "list").errs, "settle init -tables batch")

	batches := batch.New(queue, batch.Options{})
	require.NoError(t, batches.CreateTable(ctx))
	assert.Contains(t, call(t, "", "batches", "show", "customers.csv").errs, "settle batches list")
	b, err := batches.Create(ctx)
	require.NoError(t, err)
	receipts, err := b.Enqueue(ctx, settle.Message{})
	require.NoError(t, err)
	hint := func() string { return call(t, "", "batches", "show", b.ID()).errs }
	assert.Contains(t, hint(), "Batch.Close")
	require.NoError(t, b.Close(ctx))
	assert.Empty(t, hint(), "a member is pending")
	require.NoError(t, queue.Cancel(ctx, receipts[0].ID))
	assert.Contains(t, hint(), "rt.Add(batches)")
}
