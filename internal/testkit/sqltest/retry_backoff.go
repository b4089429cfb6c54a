package sqltest

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// TableWithoutDelay returns the standard table without RetryAfter, so that it cannot delay a row.
func TableWithoutDelay(f sqlq.Form) sqlq.Table {
	table := In(sqlq.Standard("jobs", "main"), f)
	table.RetryAfter = ""
	table.Unique = ""
	return table
}

// HotRetryBacksOff retries the first message of a queue indefinitely and without a delay. The
// retries must be slowed by exponential backoff, and the only worker must still handle the other
// messages. register registers a handler with one worker and no MaxAttempts.
func HotRetryBacksOff(t *testing.T, q settle.Publisher, register func(*settle.Runtime, func(*settle.Delivery) settle.Outcome)) {
	const good, turns = 30, 12
	Publish(t, q, "odd")
	for range good {
		Publish(t, q, "good")
	}
	var mu sync.Mutex // guards what follows
	done := 0
	var began, ended []time.Time
	stop := Serve(t, func(rt *settle.Runtime) {
		register(rt, func(d *settle.Delivery) settle.Outcome {
			mu.Lock()
			defer mu.Unlock()
			if string(d.Body) == "good" {
				done++
				return settle.Ack()
			}
			began = append(began, time.Now())
			defer func() { ended = append(ended, time.Now()) }()
			return settle.Retry(nil)
		})
	})
	require.Eventually(t, func() bool {
		mu.Lock()
		defer mu.Unlock()
		return done == good && len(began) >= turns
	}, Deadline, 5*time.Millisecond, "the failing message blocks the others, or is not redelivered")
	require.NoError(t, stop())
	for n := 5; n < turns-1; n++ { // the sixth retry is the first that waits
		pause := 50 * time.Millisecond << (n - 5)
		assert.GreaterOrEqual(t, began[n+1].Sub(ended[n]), pause-time.Millisecond, "after attempt %d", n+1)
	}
}
