package compat

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func (f fixture) testCrashCounts(t *testing.T) {
	for name, crashes := range map[string]int{"crashed-1": 1, "deferred-1": 1, "deferred-2": 2, "crashed-3": 3} {
		t.Run(name, func(t *testing.T) {
			session := sqltest.Open(t, f.tasks(name), settle.Registration{MaxAttempts: 5, MaxCrashes: 1, DeadLetter: "killers"})
			d := sqltest.Receive(t, session, 1)[0]
			assert.Equal(t, crashes, d.Crashes)
			assert.Equal(t, 1, d.Attempt)
		})
	}
}

// A job that crashed the release four times is dead-lettered without another run.
func (f fixture) testCrashLimit(t *testing.T) {
	q := f.tasks("crashed-4")
	var sub *settle.Subscription
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.DeadLetter(assert.AnError)
		}, settle.Options{Workers: 1, MaxAttempts: 5, MaxCrashes: 1, DeadLetter: "killers"})
	})
	assert.Eventually(t, func() bool { return sub.Status().Counts.DeadLetter == 1 }, sqltest.Deadline, 5*time.Millisecond)
	require.NoError(t, stop())
	letters, _, err := deadletter.List(t.Context(), q.DeadLetters("killers"), deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 1)
	assert.Contains(t, letters[0].Cause, settle.ErrCrashed.Error())
}

// The release left three jobs in nested loops that repeat their step names. Each resumes with the step
// "send" at the position in its argument, and with the same keys.
func (f fixture) testRepeatedSteps(t *testing.T) {
	stored, _, err := f.tasks("repeated-keys").List(t.Context(), sqlq.ListQuery{})
	require.NoError(t, err)
	releasedKeys := map[string]string{}
	for _, info := range stored {
		releasedKeys[info.Message.Key] = string(info.Message.Body)
	}

	ran := map[string][]string{} // by job
	keys := map[string]string{}  // by job
	var finished log
	router := job.NewRouter()
	task.Work(router, func(ctx context.Context, failedAt string, _ *settle.Delivery) error {
		step := func(outer context.Context, name, position string) {
			result, err := job.Step(outer, name, func(ctx context.Context) (string, error) {
				ran[failedAt] = append(ran[failedAt], name+" "+position)
				if position == failedAt {
					keys[failedAt] = job.IdempotencyKey(outer) + " " + job.IdempotencyKey(ctx)
				}
				return position, nil
			})
			assert.NoError(t, err)
			assert.Equal(t, position, result)
		}
		step(ctx, "send", "notice")
		customers, err := job.Loop(ctx, "customers", 0, func(ctx context.Context, customer int) (int, bool, error) {
			_, err := job.Loop(ctx, "mails", 0, func(ctx context.Context, mail int) (int, bool, error) {
				position := fmt.Sprintf("%d/%d", customer, mail)
				step(ctx, "render", position)
				step(ctx, "send", position)
				return mail + 1, mail == 0, nil
			})
			return customer + 1, customer == 0, err
		})
		assert.NoError(t, err)
		finished.add([]byte(failedAt), customers)
		return nil
	})
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(f.tasks("repeated"), router.Handler(), settle.Options{Workers: 1})
	})
	finished.await(t, 3)
	require.NoError(t, stop())
	assert.Equal(t, map[string][]string{
		"0/0": {"send 0/0", "render 0/1", "send 0/1", "render 1/0", "send 1/0", "render 1/1", "send 1/1"},
		"0/1": {"send 0/1", "render 1/0", "send 1/0", "render 1/1", "send 1/1"},
		"1/1": {"send 1/1"},
	}, ran)
	assert.Equal(t, releasedKeys, keys)
}
