package sqltest

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// cancelLostClaim lets a consumer of a FIFO table accept a cancellation request after it has lost its
// lease. Its drop fails and the new owner finishes the message, so Cancel must not report success.
func cancelLostClaim(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	notified := make(chan struct{}, 1)
	c := Open(t, q, settle.Registration{Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeCancelled {
			notified <- struct{}{}
		}
	}})
	Publish(t, q, "a")
	d := Receive(t, c, 1)[0]
	result := make(chan error, 1)
	go func() { result <- q.Cancel(t.Context(), d.ID) }()
	await(t, notified, "the consumer did not find the request")

	Exec(t, db, "UPDATE jobs SET attempt = attempt + 1 WHERE id = "+d.ID) // another consumer's claim
	require.ErrorIs(t, Settle(c, d, settle.Verdict{Action: settle.ActionDrop, Cause: settle.ErrCancelled}), settle.ErrLeaseLost)
	Exec(t, db, "DELETE FROM jobs WHERE id = "+d.ID) // its ack

	err := await(t, result, "Cancel did not return")
	require.True(t, errors.Is(err, sqlq.ErrNotFound) || errors.Is(err, sqlq.ErrInFlight), "Cancel returned %v", err)
	assert.NotContains(t, err.Error(), "did not confirm", "the consumer has reported its failure")
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM jobs"), "no request remains")
}
