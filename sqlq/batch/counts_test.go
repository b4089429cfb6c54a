package batch

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A consumer of dead letters, such as one that raises alerts, acks them.
func TestBatch_DoesNotTakeAConsumedDeadLetterForASuccess(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.deadLettered("alerts")
		f.consume(f.queue("alerts"), ack)
		f.await("the ack", func() bool { c := f.status(b).Counts; return c.Dead+c.Pending == 0 })
		_, err := member.Enqueue(t.Context(), b, "retry")
		require.NoError(t, err)
		f.consume(f.jobs, handle)
		f.finishes(b, Unknown, Counts{Total: 2, Succeeded: 1, Unknown: 1}, "finish", "failure")
	})
}
