//go:build !basic

// Package guides tests the migration guides against the libraries that they describe.
package guides_test

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"os"
	"regexp"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/rivertype"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
)

// sampleSize keeps the standard error of an average window far below samplingTolerance.
const (
	sampleSize        = 500
	samplingTolerance = 0.12
)

// riverDelay returns River's delay after the given attempt.
func riverDelay(attempt int) time.Duration {
	row := &rivertype.JobRow{Attempt: attempt, Errors: make([]rivertype.AttemptError, attempt-1)}
	return time.Until(new(river.DefaultClientRetryPolicy).NextRetry(row))
}

// asynqDelay returns asynq's delay after the given attempt. With n earlier retries, that is n⁴ + 15
// seconds, plus 0 to 29 seconds per attempt.
func asynqDelay(attempt int) time.Duration {
	fixed := time.Duration(math.Pow(float64(attempt-1), 4)+15) * time.Second
	jitter := time.Duration(rand.N(30)*attempt) * time.Second
	return fixed + jitter
}

func TestGuideBackoff_RetriesAboutAsLongAsThePeer(t *testing.T) {
	for _, peer := range []struct {
		guide       string
		delay       func(attempt int) time.Duration
		maxAttempts int // its default
		closeFrom   int // below this limit, the guide promises only a longer window
	}{
		{"from-asynq.md", asynqDelay, 26, 2},
		{"from-river.md", riverDelay, river.MaxAttemptsDefault, 6},
	} {
		t.Run(peer.guide, func(t *testing.T) {
			options := guideOptions(t, peer.guide)
			require.Equal(t, peer.maxAttempts, options.MaxAttempts)
			synctest.Test(t, func(t *testing.T) {
				windows := averageWindows(t, options)
				var peerWindow time.Duration
				for limit := 2; limit <= peer.maxAttempts; limit++ {
					for range sampleSize {
						peerWindow += peer.delay(limit-1) / sampleSize
					}
					ratio := windows[limit].Seconds() / peerWindow.Seconds()
					t.Logf("%d attempts: %v, and %v on the peer", limit, windows[limit].Round(time.Second), peerWindow.Round(time.Second))
					assert.Greater(t, ratio, 0.85*(1-samplingTolerance), "%d attempts", limit)
					if limit >= peer.closeFrom {
						assert.Less(t, ratio, 2*(1+samplingTolerance), "%d attempts", limit)
					}
				}
			})
		})
	}
}

// guideOptions returns the attempt limit and the backoff that a guide passes to its queue.
func guideOptions(t *testing.T, name string) settle.Options {
	guide, err := os.ReadFile("../../../docs/" + name)
	require.NoError(t, err)
	m := regexp.MustCompile(`settle\.Backoff\{Base: (\d+) \* time\.Second, Factor: ([\d.]+), Max: (\d+) \* time\.Hour\}\n` +
		`.*app\.With\(settle\.Options\{MaxAttempts: (\d+), Backoff: backoff\}\)`).FindStringSubmatch(string(guide))
	require.NotNil(t, m, "%s has no backoff", name)
	number := func(i int) float64 {
		n, err := strconv.ParseFloat(m[i], 64)
		require.NoError(t, err)
		return n
	}
	return settle.Options{
		MaxAttempts: int(number(4)),
		Backoff:     settle.Backoff{Base: time.Duration(number(1)) * time.Second, Factor: number(2), Max: time.Duration(number(3)) * time.Hour},
	}
}

// averageWindows runs failing jobs in an app until they are dead-lettered. It returns the average time
// at which each attempt began.
func averageWindows(t *testing.T, options settle.Options) map[int]time.Duration {
	windows := make(map[int]time.Duration)
	began := time.Now()
	failing := job.Define[int]("always.failing")
	queue := new(settlemem.Broker).Queue("emails")
	a := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet})
	a.Runtime.Attention.Disabled = true // its timer would fire throughout the simulated weeks
	options.Prefetch = sampleSize       // the queue holds its delays in memory
	a.Consume(queue, 1, a.Router.Handler(), app.With(options))
	failing.Work(a.Router, func(_ context.Context, _ int, d *settle.Delivery) error {
		windows[d.Attempt] += time.Since(began) / sampleSize
		return errors.New("unavailable")
	})
	_, err := failing.EnqueueMany(t.Context(), queue, make([]int, sampleSize))
	require.NoError(t, err)
	result := make(chan error, 1)
	go func() { result <- a.Run(t.Context()) }()
	require.NoError(t, queue.WaitEmpty(t.Context()))
	require.NoError(t, a.Runtime.Shutdown(t.Context()))
	require.NoError(t, <-result)
	return windows
}
