package app_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// watchedFlows runs a test on the fake clock, with an app whose symptoms must last for 12 s.
func watchedFlows(t *testing.T, test func(*testing.T, *flows)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFlows(t, openSQLite(t), app.Config{})
		f.Runtime.Attention.After = 12 * time.Second
		test(t, f)
	})
}

// symptomsDuring returns the symptoms that the app has at any second of a period.
func (f *flows) symptomsDuring(period time.Duration) (all []settle.Symptom) {
	for range period / time.Second {
		time.Sleep(time.Second)
		all = append(all, f.Runtime.Symptoms()...)
	}
	return all
}

func TestSymptoms_HealthyWaitsAreNoProblem(t *testing.T) {
	watchedFlows(t, func(t *testing.T, f *flows) {
		f.define("child", awaitsApproval(72*time.Hour))
		parent := f.enqueue("parent", calls([]string{"child", "child", "child", "child"}))
		release := make(chan struct{})
		var running []string
		for range 3 {
			running = append(running, f.enqueue("busy", func(ctx context.Context, d *settle.Delivery) (string, error) {
				select {
				case <-release:
				case <-ctx.Done():
				}
				return awaitsApproval(time.Hour)(ctx, d)
			}))
		}
		f.start()
		for _, id := range running {
			f.until(id, func(info sqlq.Info) bool { return info.State == sqlq.StateInFlight })
			require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
		}
		assert.Empty(t, f.symptomsDuring(40*time.Second))
		assert.True(t, isWaiting(f.get(parent)))
		close(release)
		for _, id := range running {
			assert.Equal(t, "yes", f.result(id))
		}
	})
}

func TestSymptoms_NameCallIfEveryWorkerWaitsForItsOwnQueue(t *testing.T) {
	watchedFlows(t, func(t *testing.T, f *flows) {
		late := f.enqueue("late", nil, job.Delay(time.Hour))
		waits := func(ctx context.Context, _ *settle.Delivery) (string, error) { return flow.Wait(ctx, f.main, late) }
		for range 3 {
			f.enqueue("waiter", waits)
		}
		f.start()
		assert.Empty(t, f.symptomsDuring(15*time.Second), "one worker is free")

		last := f.enqueue("waiter", waits)
		found := f.symptomsDuring(10 * time.Second)
		require.NotEmpty(t, found)
		assert.Contains(t, found[0].Text, "Use Call")
		assert.Equal(t, settle.SeverityWarning, found[0].Severity)
		assert.Equal(t, "flow", found[0].Name)
		assert.Equal(t, 4, f.runsOf("waiter"))
		assert.Equal(t, sqlq.StateInFlight, f.get(last).State, "the waits continue")

		require.NoError(t, f.main.Cancel(t.Context(), last))
		assert.Eventually(t, func() bool { return len(f.Runtime.Symptoms()) == 0 }, 30*time.Second, time.Second)
	})
}
