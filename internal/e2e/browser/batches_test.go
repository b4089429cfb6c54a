//go:build !basic

package browser

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestBatch_RefreshRemovesTheActionsOfAFinishedBatch(t *testing.T) {
	tab := newTab(t)
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{BusyTimeout: timeout})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	queue := db.Queue(sqlq.Jobs("jobs", "imports"))
	batches := batch.New(queue, batch.Options{})
	require.NoError(t, errors.Join(queue.CreateTable(t.Context()), batches.CreateTable(t.Context())))
	b, err := batches.Create(t.Context())
	require.NoError(t, err)
	require.NoError(t, b.Publish(t.Context(), settle.Message{}))
	server := serveSignedIn(settleui.NewStandalone(settleui.Options{Batches: []*batch.Batches{batches}}))
	t.Cleanup(server.Close)

	actions := chromedp.Evaluate[[]string](`[...document.querySelectorAll("button[name=do]")].map(e => e.value)`)
	tab.do(chromedp.Navigate(server.URL + "?view=batches&id=" + b.ID()))
	assert.Equal(t, []string{"cancel", "close"}, evaluate(tab, actions))
	require.NoError(t, b.Cancel(t.Context()))
	tab.awaitText("#batch-state", "cancel")
	assert.Empty(t, evaluate(tab, actions))
}
