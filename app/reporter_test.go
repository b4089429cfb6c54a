package app_test

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

// deadLetterAll runs an app until it has dead-lettered n messages. It must run in a synctest bubble.
func deadLetterAll(t *testing.T, n int, onFailure func(context.Context, app.Failure)) (log *logLines, stop func()) {
	log = new(logLines)
	var broker settlemem.Broker
	a := app.NewWithoutDB(app.Config{Logger: log.logger(), OnFailure: onFailure})
	a.Consume(broker.Queue("orders"), 1, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errBusy) })
	require.NoError(t, broker.Queue("orders").Publish(t.Context(), make([]settle.Message, n)...))
	stop = start(t, a.Run)
	synctest.Wait()
	require.Equal(t, n, broker.Queue("orders.dead").Len())
	return log, stop
}

func TestOnFailure_SurvivesPanicAndGoexit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		log, stop := deadLetterAll(t, 4, func(context.Context, app.Failure) {
			calls++
			if calls == 1 {
				runtime.Goexit()
			}
			panic("no client")
		})
		stop()
		assert.Equal(t, 4, calls)
		require.Len(t, log.with("callback panicked"), 1)
		assert.Regexp(t, `Config.OnFailure.*reporter_test.go.*no client`, log.with("callback panicked")[0])
	})
}

func TestOnFailure_ThatHangsStallsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		release := make(chan struct{})
		log, stop := deadLetterAll(t, 1100, func(context.Context, app.Failure) {
			calls.Add(1)
			<-release
		})
		assert.Len(t, log.with("failure reports dropped"), 1)
		stop()
		assert.Contains(t, log.await(t, "shutdown stopped waiting for OnFailure"), "total_dropped=1099")
		close(release)
		synctest.Wait()
		assert.EqualValues(t, 1, calls.Load(), "no call begins after Run has returned")
	})
}

func TestOnFailure_ContextEndsAStuckCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReports()
		deadLetterAll(t, 2, func(ctx context.Context, f app.Failure) {
			<-ctx.Done()
			r.add(ctx, f)
		})
		<-r
		<-r
	})
}

func TestOnFailure_RunWaitsForTheLastCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReports()
		log, stop := deadLetterAll(t, 3, func(ctx context.Context, f app.Failure) {
			time.Sleep(500 * time.Millisecond) // on the fake clock
			r.add(ctx, f)
		})
		stop()
		assert.Len(t, r, 3)
		assert.Empty(t, log.with("OnFailure"))
	})
}
