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

// Untimed is the recommended table without a column that keeps a row from claims for a time.
func Untimed(f sqlq.Form) sqlq.Table {
	table := In(sqlq.Standard("jobs", "main"), f)
	table.RetryAfter = ""
	table.Unique = ""
	return table
}

// Paced checks that a message which is retried at once, for ever, and is the first of its queue turns no faster than its pauses say, and that the
// only worker has time for the others. register registers a handler with one worker and no cap.
func Paced(t *testing.T, q settle.Publisher, register func(*settle.Runtime, func(*settle.Delivery) settle.Outcome)) {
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
	}, Deadline, 5*time.Millisecond, "the others wait for it, or it does not come again")
	require.NoError(t, stop())
	for n := 5; n < turns-1; n++ { // the sixth retry is the first that waits
		pause := 50 * time.Millisecond << (n - 5)
		assert.GreaterOrEqual(t, began[n+1].Sub(ended[n]), pause-time.Millisecond, "after turn %d", n+1)
	}
}
