package schedule

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestScheduler_AddsAndRemovesEntriesWhileRunning(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	s := &Scheduler{DB: db}
	require.NoError(t, s.CreateTable(t.Context()))
	var warned atomic.Bool
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Logger = slog.New(slog.NewTextHandler(writer(func(line string) {
			warned.CompareAndSwap(false, strings.Contains(line, "cron step is not an interval"))
		}), nil))
		rt.Add(s)
	})
	building := make(chan struct{}, 100)
	proceed := make(chan struct{})
	entry := Entry{Name: "report", When: Every(time.Second), To: jobs, Message: func(at time.Time) settle.Message {
		if !hook.IsSampleTime(at) {
			building <- struct{}{}
			<-proceed
		}
		return stamped(at)
	}}
	require.NoError(t, s.Add(entry, Entry{Name: "odd", When: Cron("*/45 0 1 1 *", "UTC"), To: jobs, Message: stamped}))
	assert.ErrorContains(t, s.Add(Entry{Name: "Report", When: Every(time.Hour), To: jobs, Message: stamped}), "duplicate entry name")
	assert.ErrorContains(t, s.Add(Entry{Name: "incomplete"}), "must not be nil")
	require.Eventually(t, func() bool { return len(building) > 0 }, sqltest.Deadline, time.Millisecond)
	assert.True(t, warned.Load(), "the scheduler uses the runtime's logger")

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	assert.ErrorContains(t, s.Remove(ended, "REPORT"), "still publishing")
	close(proceed)
	sqltest.Eventually(t, db.Database(), 1, "SELECT count(*) FROM jobs")
	require.NoError(t, s.Remove(t.Context(), "odd"))
	status, err := s.Status(t.Context())
	require.NoError(t, err)
	assert.Empty(t, status)

	var others atomic.Int32
	require.NoError(t, s.Add(Entry{Name: "other", When: Every(time.Second), To: jobs, Message: func(at time.Time) settle.Message {
		others.Add(1)
		return stamped(at)
	}}))
	require.Eventually(t, func() bool { return others.Load() > 2 }, sqltest.Deadline, time.Millisecond)
	assert.Len(t, building, 1, "the removed entry has missed its instants")
	require.NoError(t, s.Add(entry))
	require.Eventually(t, func() bool { return len(building) > 1 }, sqltest.Deadline, time.Millisecond)
	require.NoError(t, stop())
	assert.Empty(t, s.runners)
}
