package sqltest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// LongLease returns a standard table whose lease is not renewed during a test.
func LongLease() sqlq.Table { return In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Hour}) }

// CancelBeforeRenewal cancels one of two running jobs of a [LongLease] queue from another process,
// under Handle and under each further way to register a handler.
func CancelBeforeRenewal(t *testing.T, q *engine.Queue, ways ...func(*settle.Runtime, settle.Handler, settle.Options)) {
	require.NoError(t, q.CreateTable(t.Context()))
	for _, register := range append(ways, func(rt *settle.Runtime, h settle.Handler, o settle.Options) { rt.Handle(q, h, o) }) {
		started := make(chan string, 2)
		causes := make(chan error, 2)
		finish := make(chan struct{})
		handler := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			started <- d.ID
			select {
			case <-ctx.Done():
			case <-finish:
			}
			causes <- context.Cause(ctx)
			return settle.Ack()
		}
		stop := Serve(t, func(rt *settle.Runtime) { register(rt, handler, settle.Options{Workers: 2}) })
		Publish(t, q, "a", "b")
		id := await(t, started)
		other := await(t, started)
		// A handler may change its own row, such as a status column that serves as the Group.
		Exec(t, q.Database(), "UPDATE jobs SET queue = 'moved' WHERE id = "+other)
		require.NoError(t, engine.NewQueue(OtherProcess(q.Database()), q.Table()).Cancel(t.Context(), id))
		assert.ErrorIs(t, await(t, causes, "the handler is not cancelled"), settle.ErrCancelled)
		assert.Never(t, func() bool { return len(causes) > 0 }, 100*time.Millisecond, 10*time.Millisecond)
		close(finish)
		assert.NoError(t, await(t, causes), "the other job is unaffected")
		require.NoError(t, stop())
	}
}
