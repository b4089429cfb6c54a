package main

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestBatches_AreListedShownAndCancelled(t *testing.T) {
	ctx := t.Context()
	path := filepath.Join(t.TempDir(), "app.db")
	t.Setenv("SETTLE_URL", "sqlite:"+path)
	db, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	queue := db.Queue(sqlq.Jobs("jobs", "imports"))
	batches := batch.New(queue, batch.Options{})
	require.NoError(t, queue.CreateTable(ctx))
	assert.Contains(t, call(t, "", "batches", "list").errs, "batch table does not exist")
	require.NoError(t, batches.CreateTable(ctx))
	b, err := batches.Create(ctx, batch.Name("customers.csv"))
	require.NoError(t, err)
	empty, err := batches.Create(ctx)
	require.NoError(t, err)
	receipts, err := b.Enqueue(ctx, settle.Message{Type: "import.row", Body: []byte("row \x1b[2J1")}, settle.Message{}, settle.Message{})
	require.NoError(t, errors.Join(err, empty.Close(ctx)))
	require.NoError(t, queue.Cancel(ctx, receipts[0].ID))

	assert.Regexp(t, b.ID()+` +customers.csv +open +3 +2 +0 +1 `, mustCall(t, "batches", "list"))
	open := decodeAll[batch.Status](t, mustCall(t, "batches", "list", "-json", "-state", "open"))
	require.Len(t, open, 1)
	assert.Equal(t, batch.Counts{Total: 3, Pending: 2, Cancelled: 1}, open[0].Counts)
	assert.Contains(t, call(t, "", "batches", "list", "-n", "1").errs, "-after "+empty.ID())
	shown := mustCall(t, "batches", "show", b.ID())
	assert.Contains(t, shown, "1 of 3 ended")
	assert.Regexp(t, `1 +imports +cancelled +import.row `, shown)
	assert.NotContains(t, shown, "\x1b")
	assert.Contains(t, mustCall(t, "batches", "show", "-json", b.ID()), `"failed":[{"ending":"cancelled","job":"1"`)

	assert.Regexp(t, `2 +imports +ready `, shown)
	assert.Len(t, decodeAll[map[string]any](t, mustCall(t, "batches", "members", "-json", "-state", "pending", b.ID())), 2)
	assert.Contains(t, call(t, "", "batches", "members", "-n", "2", b.ID()).errs, "-after j2")
	assert.Equal(t, exitUsage, call(t, "", "batches", "members", "-state", "done", b.ID()).code)

	assert.Equal(t, exitUsage, call(t, "", "batches", "close", b.ID()).code, "closing needs confirmation")
	assert.Contains(t, mustCall(t, "batches", "close", "-dry-run", b.ID()), "would be closed")
	assert.Contains(t, mustCall(t, "batches", "close", "-yes", b.ID()), "3 members (2 pending) closed")
	assert.Contains(t, mustCall(t, "batches", "close", b.ID()), "its state is closed")

	assert.Equal(t, exitUsage, call(t, "", "batches", "cancel", b.ID()).code, "cancelling needs confirmation")
	assert.Contains(t, mustCall(t, "batches", "cancel", "-dry-run", b.ID()), "2 pending members would be cancelled")
	assert.Contains(t, mustCall(t, "batches", "cancel", "-yes", b.ID()), "2 pending members cancelled")
	st, err := b.Status(ctx)
	require.NoError(t, err)
	assert.Equal(t, batch.Counts{Total: 3, Cancelled: 3}, st.Counts)

	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Add(batches)
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	require.Eventually(t, func() bool {
		st, err := b.Status(ctx)
		return err == nil && !st.Finished.IsZero()
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, errors.Join(rt.Shutdown(ctx), <-ended))
	assert.NotContains(t, call(t, "", "batches", "show", b.ID()).errs, "counts are from the finish")
	_, err = db.Database().DB.Exec(ctx, "DELETE FROM jobs WHERE id = 1")
	require.NoError(t, err)
	assert.Contains(t, call(t, "", "batches", "show", b.ID()).errs, "counts are from the finish")

	assert.Equal(t, exitNotFound, call(t, "", "batches", "show", "gone").code)
	for _, args := range [][]string{{"show"}, {"list", "imports"}, {"list", "-state", "done"}, {"list", "-n", "0"}} {
		assert.Equal(t, exitUsage, call(t, "", append([]string{"batches"}, args...)...).code, args)
	}
}
