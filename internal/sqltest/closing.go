package sqltest

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// ClosesOverATransaction checks that a session closes while the transaction of a delivery is open: with its handler, and behind it. transactional makes
// a source of q, and a handler that writes something and returns what then says.
func ClosesOverATransaction(t *testing.T, q *engine.Queue, transactional func(then func(*settle.Delivery) settle.Outcome) (settle.Source, settle.Handler)) {
	t.Helper()
	Publish(t, q, "a", "b")
	for _, inHandler := range []bool{true, false} {
		var c settle.Consumer
		source, handle := transactional(func(*settle.Delivery) settle.Outcome {
			if inHandler {
				assert.NoError(t, c.Close(t.Context()))
			}
			return settle.Ack()
		})
		c, err := source.Open(t.Context(), Registration(settle.Registration{Workers: 1, Timeout: 2 * Deadline}))
		require.NoError(t, err)
		d := Receive(t, c, 1)[0]
		done := make(chan struct{})
		go func() {
			defer close(done)
			handle(t.Context(), d)
			if !inHandler {
				assert.NoError(t, c.Close(t.Context()))
			}
		}()
		await(t, done, "it waits for the transaction; in the handler: %v", inHandler)
	}
}
