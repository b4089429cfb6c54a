package schedule

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestScheduler_ReportsItsHealthToTheRuntime(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	var fixed atomic.Bool
	scheduler := &Scheduler{DB: db, Entries: []Entry{{
		Name: "report", When: Every(time.Second), To: sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "")),
		Message: func(time.Time) settle.Message {
			if !fixed.Load() {
				panic("a bug")
			}
			return settle.Message{}
		},
	}}}
	missing := &settle.Runtime{}
	missing.Add(scheduler)
	require.ErrorContains(t, missing.Run(t.Context()), "table does not exist")

	require.NoError(t, scheduler.CreateTable(t.Context()))
	rt := &settle.Runtime{}
	rt.Add(scheduler)
	result := make(chan error)
	go func() { result <- rt.Run(t.Context()) }()
	require.Eventually(t, func() bool { return rt.Services()[0].Err != nil }, sqltest.Deadline, 5*time.Millisecond)
	assert.ErrorContains(t, rt.Services()[0].Err, `entry "report"`)
	fixed.Store(true)
	require.Eventually(t, func() bool { return rt.Services()[0].State == settle.StateOpen }, sqltest.Deadline, 5*time.Millisecond)
	assert.NoError(t, rt.Shutdown(t.Context()))
	assert.NoError(t, <-result)
}
