package integration_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// rejectionLog keeps the last transaction that the database rejected for a reason other than a timeout.
type rejectionLog struct {
	engine.DB
	server schema.Server
	last   atomic.Pointer[string]
}

func (l *rejectionLog) Batch(ctx context.Context, steps []engine.Step) error {
	err := l.DB.Batch(ctx, steps)
	if err != nil && ctx.Err() == nil && !l.server.Waited(err) {
		l.last.Store(new(err.Error()))
	}
	return err
}

// A consumer hides an invalid statement for several rows, because it then settles them one by one.
func TestSettle_ServerAcceptsEachVerdictForSeveralJobs(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		server, ok := db.Dialect.(schema.Server)
		if !ok {
			t.Skip("rows are always settled one by one")
		}
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		rejections := &rejectionLog{DB: db.DB, server: server}
		db.DB = rejections
		c := sqltest.Open(t, q, settle.Registration{Batch: 3, MaxAttempts: 25, DeadLetter: "dead"})
		cause := errors.New("declined")
		for _, v := range []settle.Verdict{
			{Action: settle.ActionAck},
			{Action: settle.ActionDrop, Cause: cause},
			{Action: settle.ActionDeadLetter, Cause: cause},
			{Action: settle.ActionRetry, Cause: cause},
			{Action: settle.ActionRetry, Cause: cause, Delay: time.Hour},
			{Action: settle.ActionSnooze, Delay: time.Hour},
			{Action: settle.ActionRelease},
			deferral(time.Hour),
		} {
			require.NoError(t, q.Publish(t.Context(), make([]settle.Message, 3)...))
			settleAll(t, c, v, receiveAll(t, c, 3)...)
			if rejection := rejections.last.Swap(nil); rejection != nil {
				assert.Fail(t, *rejection, "%v", v)
			}
		}
	})
}
