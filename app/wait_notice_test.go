package app_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestShortWorkflow_WaitsForNoTimer(t *testing.T) {
	eachFlowsOnFakeClock(t, func(t *testing.T, f *flows) {
		var writes, reads atomic.Int64
		sqltest.CountStatements(f.db).Before = func(sql string) {
			sql = strings.ReplaceAll(sql, "`", `"`)
			switch {
			case strings.Contains(sql, `SET "steps" =`):
				writes.Add(1)
			case strings.HasPrefix(sql, "SELECT") && strings.Contains(sql, `t."result"`):
				reads.Add(1)
			}
		}
		run := func() {
			awaited := make(chan struct{})
			id := f.enqueue("short", func(ctx context.Context, _ *settle.Delivery) (string, error) {
				<-awaited
				return "done", storeSteps(ctx, "step ", 5, 190, new(atomic.Int64))
			})
			go func() {
				synctest.Wait()
				close(awaited)
			}()
			assert.Equal(t, "done", f.result(id))
		}
		f.start()
		time.Sleep(time.Second)
		run()
		writes.Store(0)
		reads.Store(0)

		const workflows = 10
		began := time.Now()
		for range workflows {
			run()
		}
		assert.Zero(t, time.Since(began))
		assert.EqualValues(t, 6*workflows, writes.Load(), "the seed and each step")
		assert.LessOrEqual(t, reads.Load(), int64(2*workflows), "Wait reads the job at its start and at the end")
	})
}

func TestWait_NoticesEachEndInItsProcessImmediately(t *testing.T) {
	eachFlowsOnFakeClock(t, func(t *testing.T, f *flows) {
		f.start()
		time.Sleep(time.Second)
		for want, end := range map[sqlq.FinalState]func(context.Context, string) error{
			sqlq.FinalCancelled: f.main.Cancel,
			sqlq.FinalDead:      func(ctx context.Context, id string) error { return f.main.Reschedule(ctx, id, 0) },
		} {
			id := f.enqueue("fails", func(context.Context, *settle.Delivery) (string, error) {
				return "", settle.Permanent(assert.AnError)
			}, job.Delay(time.Hour))
			began := time.Now()
			var waiters sync.WaitGroup
			for range 2 {
				waiters.Go(func() {
					_, err := flow.Wait(bounded(t), f.main, id)
					var ended *job.EndedError
					if assert.ErrorAs(t, err, &ended) {
						assert.Equal(t, want, ended.State)
					}
				})
			}
			synctest.Wait()
			require.NoError(t, end(t.Context(), id))
			waiters.Wait()
			assert.Zero(t, time.Since(began), want)
		}
	})
}
