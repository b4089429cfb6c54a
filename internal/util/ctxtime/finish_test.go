package ctxtime

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestFinish_DelaysCancellationButNotDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		wait := func(ctx context.Context) error {
			cancel()
			<-ctx.Done()
			return ctx.Err()
		}
		assert.ErrorIs(t, Finish(ctx, wait), context.Canceled)
		assert.ErrorIs(t, Finish(ctx, wait), context.Canceled)
		assert.Equal(t, finishGrace, time.Since(began), "the second step must not start")

		began = time.Now()
		timed, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		assert.ErrorIs(t, Finish(timed, wait), context.DeadlineExceeded)
		assert.Equal(t, time.Second, time.Since(began))
	})
}
