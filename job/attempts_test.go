package job_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

func TestBackoff_AppliesToPanics(t *testing.T) {
	slow := job.Define[int]("slow", job.Backoff(settle.Backoff{Base: time.Minute, Min: time.Minute, Factor: 1}))
	for name, fault := range map[string]func(){"panic": func() { panic("bug") }, "Goexit": runtime.Goexit, "zero outcome": func() {}} {
		for _, place := range []settle.DelayPlace{settle.DelayBySource, settle.DelayInProcess, settle.NoDelay} {
			t.Run(fmt.Sprint(name, place), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newWorker()
					r := job.NewRouter()
					began := time.Now()
					w.broker.Delay = place
					var starts []time.Duration
					slow.Handle(r, func(context.Context, int, *settle.Delivery) (o settle.Outcome) {
						starts = append(starts, time.Since(began))
						fault()
						return o
					})
					enqueue(t, w.queue, slow, 1)
					assert.Len(t, w.run(t, r, settle.Options{MaxAttempts: 3}).causes(t), 1)
					assert.Equal(t, []time.Duration{0, time.Minute, 2 * time.Minute}, starts)
					assert.NotZero(t, w.logged("handler panicked or returned an invalid outcome"))
				})
			})
		}
	}
}

// graceOf delivers a job every 10 s and returns how long it was snoozed. It counts the snoozes in d.
func graceOf(t *testing.T, h settle.Handler, d *settle.Delivery) time.Duration {
	began := time.Now()
	for ; h(t.Context(), d).Action() == settle.ActionSnooze; d.Snoozes++ {
		require.Less(t, time.Since(began), 24*time.Hour)
		<-time.After(10 * time.Second)
	}
	return time.Since(began)
}

func TestUnknownType_EachJobHasItsOwnGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := job.NewRouter().Handler()
		old := time.Now().Add(-48 * time.Hour)
		for i, ownSnoozes := range []int{1000, 0, 0, 300} {
			d := &settle.Delivery{ID: fmt.Sprint(i), Type: "new", Published: old, Snoozes: ownSnoozes}
			assert.Equal(t, time.Hour, graceOf(t, h, d), "job %d", i)
		}
		for _, body := range []string{"a", "b"} {
			assert.Equal(t, time.Hour, graceOf(t, h, &settle.Delivery{Type: "new", Body: []byte(body)}), "a job without an ID")
		}
	})
}

func TestUnknownType_GraceBeginsAgain(t *testing.T) {
	for name, change := range map[string]func(*settle.Delivery){
		"after an attempt": func(d *settle.Delivery) { d.Attempt++ },
		"after a redrive":  func(d *settle.Delivery) { d.Snoozes = 0 },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := job.NewRouter().Handler()
				d := &settle.Delivery{ID: "1", Type: "new", Attempt: 1, Snoozes: 1}
				require.Equal(t, settle.ActionSnooze, h(t.Context(), d).Action())
				<-time.After(50 * time.Minute)
				change(d)
				assert.Equal(t, time.Hour, graceOf(t, h, d))
			})
		})
	}
}
