package job_test

import (
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestPriority_WarnsOnceIfTheTableHasNone(t *testing.T) {
	var log strings.Builder
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	require.NoError(t, err)
	defer db.Close()
	urgent := job.Define[int]("urgent")
	for i, c := range []struct {
		table, column      string
		priority, warnings int
	}{{"ranked", "priority", 9, 0}, {"plain", "", 0, 0}, {"plain", "", 9, 1}, {"plain", "", 9, 1}} {
		table := sqlq.Standard(c.table, "main")
		table.Priority = c.column
		q := db.Queue(table)
		require.NoError(t, q.CreateTable(t.Context()))
		_, err := urgent.Enqueue(t.Context(), q, i, job.Priority(c.priority))
		require.NoError(t, err)
		assert.Equal(t, c.warnings, strings.Count(log.String(), "priority ignored"), i)
	}
}

func TestSetResult_WarnsOnceIfTheQueueKeepsNoRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		report := job.Define[int]("unrecorded")
		r := job.NewRouter()
		report.Work(r, func(ctx context.Context, n int, _ *settle.Delivery) error { return job.SetResult(ctx, n) })
		w := newWorker().run(t, r, settle.Options{MaxAttempts: 2})
		enqueue(t, w.queue, report, 1)
		enqueue(t, w.queue, report, 2)
		synctest.Wait()
		assert.Equal(t, 1, w.logged("keeps no job record"))
	})
}
