package control

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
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
