package sqltest

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// CloseWithOpenTx checks that Close does not block on a delivery's open transaction, both
// inside the handler and after it returns. transactional returns a source for q, and a handler
// that writes in the transaction and returns the outcome of then.
func CloseWithOpenTx(t *testing.T, q *engine.Queue, transactional func(then func(*settle.Delivery) settle.Outcome) (settle.Source, settle.Handler)) {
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
		await(t, done, "Close blocks on the transaction; called in the handler: %v", inHandler)
	}
}
