package job_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// abandoning returns a branch that stops waiting for b after a second.
func abandoning(b branch) branch {
	return func(ctx context.Context) error {
		done := make(chan error, 1)
		go func() { done <- b(ctx) }()
		select {
		case err := <-done:
			return err
		case <-time.After(time.Second):
			return context.DeadlineExceeded
		}
	}
}

func TestStep_RetriesTheJobAfterAnAbandonedCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		try := abandoning(charges(time.Minute, nil))
		r := runnerOf(t, func(ctx context.Context) error {
			if try(ctx) == nil {
				return nil
			}
			return try(ctx)
		})
		o := r.Run()
		assert.Equal(t, settle.ActionRetry, o.Action())
		assert.ErrorContains(t, o.Cause(), "job.Timeout")
		try = abandoning(charges(0, nil))
		assert.Equal(t, settle.Ack(), r.Run())
	})
}

func TestStep_RejectsANameThatTwoGoroutinesKeepUsing(t *testing.T) {
	r := runnerOf(t, onGoroutines(charges(0, nil), charges(0, nil)))
	assert.ErrorIs(t, r.Run().Cause(), job.ErrDuplicateStep)
	assert.Equal(t, settle.ActionDeadLetter, r.Run().Action())
}

func TestLoop_WarnsOfARetryInTheNextIteration(t *testing.T) {
	succeeds := charges(0, nil)
	fails := replaced(charges(0, errDeclined), nil)
	for name, c := range map[string]struct {
		iterations []branch
		warnings   int
	}{
		"failed":           {[]branch{fails, fails, succeeds}, 1},
		"failed later":     {[]branch{succeeds, fails, succeeds}, 1},
		"abandoned":        {[]branch{replaced(abandoning(charges(time.Minute, nil)), nil), succeeds}, 1},
		"after a sleep":    {[]branch{fails, inTurn(sleepsADay, succeeds)}, 1},
		"succeeded":        {[]branch{succeeds, inTurn(sleepsADay, succeeds), succeeds}, 0},
		"retried in place": {[]branch{inTurn(fails, succeeds), succeeds}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			logged := captureLog(t)
			synctest.Test(t, func(t *testing.T) {
				finish(t, func(ctx context.Context) error {
					return errOf(job.Loop(ctx, "tries", 0, func(ctx context.Context, i int) (int, bool, error) {
						return i + 1, i+1 < len(c.iterations), c.iterations[i](ctx)
					}))
				})
			})
			assert.Equal(t, c.warnings, strings.Count(logged.String(), "new idempotency key"))
		})
	}
}
