package outage

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// newRetry returns a Retry that repeats io.EOF, and the lines that it logs.
func newRetry() (Retry, *[]string) {
	var lines []string
	return Retry{
		Timeout:   time.Second,
		Pause:     func(int) time.Duration { return time.Second },
		Retryable: func(err error) bool { return errors.Is(err, io.EOF) },
		Log: &Log{
			Failure:  func(err error) { lines = append(lines, err.Error()) },
			Recovery: func(after time.Duration) { lines = append(lines, after.String()) },
		},
	}, &lines
}

func TestRetry_LogsBothEndsOfAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, lines := newRetry()
		require.NoError(t, r.Do(t.Context(), func(context.Context) error { return nil }))
		require.Equal(t, io.ErrClosedPipe, r.Do(t.Context(), func(context.Context) error { return io.ErrClosedPipe }))
		require.Empty(t, *lines)

		began := time.Now()
		require.NoError(t, r.Do(t.Context(), func(context.Context) error {
			if time.Since(began) < 90*time.Second {
				return io.EOF
			}
			return nil
		}))
		assert.Equal(t, []string{"EOF", "EOF", "1m30s"}, *lines)
	})
}

func TestRetry_LimitsEachTry(t *testing.T) {
	for name, c := range map[string]struct {
		slow     bool
		deadline time.Duration
		seconds  []float64 // of each try of a call that needs 20
		err      error
	}{
		"short call":                {deadline: 36 * time.Second, seconds: []float64{1, 2, 4, 8, 8, 8}, err: context.DeadlineExceeded},
		"slow call":                 {slow: true, seconds: []float64{1, 2, 4, 8, 16, 20}},
		"slow call with a deadline": {slow: true, deadline: 21 * time.Second, seconds: []float64{20}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, _ := newRetry()
				r.MayBeSlow = c.slow
				ctx := t.Context()
				if c.deadline > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, c.deadline)
					defer cancel()
				}
				var seconds []float64
				err := r.Do(ctx, func(ctx context.Context) error {
					began := time.Now()
					finished := ctxtime.Sleep(ctx, 20*time.Second)
					seconds = append(seconds, time.Since(began).Seconds())
					if !finished {
						return io.EOF // hides the timeout
					}
					return nil
				})
				assert.ErrorIs(t, err, c.err)
				assert.Equal(t, c.seconds, seconds)
			})
		})
	}
}

func TestRetry_EndsSilentlyWithItsContext(t *testing.T) {
	r, lines := newRetry()
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(io.ErrClosedPipe)
	err := r.Do(ctx, func(context.Context) error { return io.EOF })
	for _, part := range []error{context.Canceled, io.ErrClosedPipe, io.EOF} {
		assert.ErrorIs(t, err, part)
	}
	assert.Empty(t, *lines)
}
