package control

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

// brokenDepth is a queue whose depth query fails until it is fixed.
type brokenDepth struct {
	*settlemem.Queue
	fail  func(context.Context) error
	fixed atomic.Bool
}

func (q *brokenDepth) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if q.fixed.Load() {
		return q.Queue.Depth(ctx, deadLetter)
	}
	return settle.Depth{}, q.fail(ctx)
}

func TestBacklog_FailingDepthIsReportedWithoutControl(t *testing.T) {
	t.Parallel()
	hang := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	for name, c := range map[string]struct {
		fail  func(context.Context) error
		lines int
	}{
		"timeout":     {hang, 1},
		"denied":      {func(context.Context) error { return errors.New("permission denied") }, 1},
		"unsupported": {func(context.Context) error { return errors.ErrUnsupported }, 0},
	} {
		onFakeClock(t, name, func(t *testing.T, f *fleet) {
			log := new(warnings)
			q := &brokenDepth{Queue: f.queue, fail: c.fail}
			rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(log, nil))}
			rt.Handle(q, ack, options(1))
			f.runUntilCleanup(rt)
			for _, d := range []time.Duration{3 * time.Minute, time.Hour} {
				f.advance(d)
				assert.Equal(t, c.lines, strings.Count(log.String(), "background check failed"))
			}
			q.fixed.Store(true)
			f.advance(10 * time.Minute)
			assert.Equal(t, c.lines, strings.Count(log.String(), "background check recovered"))
		})
	}
}

func TestBacklog_FailingListAndHistoryAreReported(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		_, err := f.db.Database().DB.Exec(t.Context(), "DROP TABLE "+DefaultTable)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		log := new(warnings)
		New(f.db, Options{Logger: log.logger()}).RecordBacklog(ctx, func(context.Context) []Watched { panic("no list") })
		assert.Equal(t, 1, strings.Count(log.String(), historyTask.Effect))
		assert.Equal(t, 1, strings.Count(log.String(), listTask.Effect))
	})
}
