package control

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/testkit/memtest"
	"github.com/settlemq/settle/settlemem"
)

// deniedDeadLetters is a queue whose dead letters cannot be counted.
type deniedDeadLetters struct{ *settlemem.Queue }

func (q deniedDeadLetters) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if deadLetter != "" {
		return settle.Depth{}, errors.New("permission denied")
	}
	return q.Queue.Depth(ctx, "")
}

func TestBacklog_IsReportedIfDeadLettersCannotBeCounted(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.publish(3, settle.Message{})
		ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second)
		defer cancel()
		var log strings.Builder
		ctl := New(f.db, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		ctl.RecordBacklog(ctx, func(context.Context) []Watched {
			return []Watched{{Source: deniedDeadLetters{f.queue}, DeadLetter: "jobs.dead"}}
		})
		queues := f.overview(FleetOptions{}).Queues
		require.Len(t, queues, 1)
		assert.Equal(t, new(3), queues[0].Backlog)
		assert.Equal(t, 1, strings.Count(log.String(), "permission denied"))
	})
}

// Stall detection and trends compare readings, so they need every count below the limit to be current.
func TestBacklog_IsRecountedAtEachReadingUnlessItExceedsTheLimit(t *testing.T) {
	t.Parallel()
	for _, reader := range []string{"runtime", "control", "RecordBacklog"} {
		onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
			countable := &memtest.LargeQueue{Source: f.broker.Queue("countable"), Backlog: countcache.Limit - 1}
			large := &memtest.LargeQueue{Source: f.broker.Queue("large"), Backlog: 2_000_000}
			ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
			defer cancel()
			rt := &settle.Runtime{Logger: silent}
			for _, q := range []settle.Source{countable, large} {
				rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
			}
			switch reader {
			case "RecordBacklog":
				f.ctl.RecordBacklog(ctx, func(context.Context) []Watched { return []Watched{{Source: countable}, {Source: large}} })
			case "control":
				rt.Control = f.ctl
				fallthrough
			default:
				require.NoError(t, rt.Run(ctx))
			}
			synctest.Wait() // a reading may be in progress at the deadline
			assert.Equal(t, countable.Reads.Load(), countable.Scans.Load(), reader)
			assert.Less(t, large.Scans.Load(), large.Reads.Load(), reader)
			assert.LessOrEqual(t, large.Scans.Load(), int64(3), reader)
		})
	}
}
