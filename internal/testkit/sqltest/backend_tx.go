package sqltest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file holds the tests of transactional handlers that all databases share.

// HandleInTx registers h as a transactional handler. Each database adapts its HandleTx to it.
type HandleInTx func(rt *settle.Runtime, h TxHandler, o settle.Options)

// WithoutTx adapts handle to handlers that do not use their transaction.
func (handle HandleInTx) WithoutTx(rt *settle.Runtime, h settle.Handler, o settle.Options) {
	handle(rt, func(ctx context.Context, _ engine.Execer, d *settle.Delivery) settle.Outcome {
		return h(ctx, d)
	}, o)
}

// CheckDrainRollsBack stops a runtime while a handler is blocked in its transaction, and expects
// the drain to time out. It then calls afterDrain, unblocks the handler, and returns the error of
// the handler's next write, which must fail. The table ledger must exist.
func CheckDrainRollsBack(t *testing.T, q settle.Publisher, handle HandleInTx, o settle.Options, afterDrain func()) error {
	t.Helper()
	Publish(t, q, "a")
	started := make(chan struct{})
	unblock := make(chan struct{})
	lateWrite := make(chan error, 1)
	rt := &settle.Runtime{Logger: Quiet, DrainTimeout: 50 * time.Millisecond}
	handle(rt, func(_ context.Context, tx engine.Execer, _ *settle.Delivery) settle.Outcome {
		_, err := tx.Exec(context.Background(), "INSERT INTO ledger VALUES ('early')")
		assert.NoError(t, err)
		close(started)
		<-unblock
		_, err = tx.Exec(context.Background(), "INSERT INTO ledger VALUES ('late')")
		lateWrite <- err
		return settle.Ack()
	}, o)
	ctx, cancel := context.WithCancel(t.Context())
	ran := make(chan error, 1)
	go func() { ran <- rt.Run(ctx) }()
	<-started
	cancel()
	var drain *settle.DrainError
	require.ErrorAs(t, <-ran, &drain)
	afterDrain()
	close(unblock)
	err := <-lateWrite
	require.Error(t, err)
	return err
}

// CheckAttemptLimitInTx publishes "a", which is already past MaxAttempts, and "b". It expects "a"
// to be dead-lettered without a call of the handler. serve starts a handler that records its
// delivery in the ledger and acks, and the query entries returns the ledger.
func CheckAttemptLimitInTx(t *testing.T, q *engine.Queue, entries string, serve func(settle.Options) (stop func() error)) {
	t.Helper()
	db := q.Database()
	Publish(t, q, "a", "b")
	Exec(t, db, "UPDATE jobs SET attempt = 9 WHERE payload = 'a'")
	stop := serve(settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Equal(t, "b/1", One[string](t, db, entries))
	assert.Equal(t, 1, One[int](t, db, "SELECT count(*) FROM jobs"))
	assert.Equal(t, "a", string(One[[]byte](t, db, "SELECT payload FROM jobs")))
}

// CheckPublishInHandlerTx runs a handler that publishes in its transaction, retries once and then
// acks. Only the message of the second attempt may be stored. T is the driver's transaction type.
func CheckPublishInHandlerTx[T any](t *testing.T, q *engine.Queue,
	publishTx func(context.Context, T, ...settle.Message) error,
	serve func(func(context.Context, T, *settle.Delivery) settle.Outcome) (stop func() error),
) {
	t.Helper()
	db := q.Database()
	Publish(t, q, "a")
	stop := serve(func(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome {
		next := settle.Message{Body: fmt.Appendf(nil, "of attempt %d", d.Attempt), To: "next"}
		if err := publishTx(ctx, tx, next); err != nil {
			return settle.DeadLetter(err)
		}
		if d.Attempt == 1 {
			return settle.Retry(nil)
		}
		return settle.Ack()
	})
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Equal(t, 1, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'next'"))
	assert.Equal(t, "of attempt 2", string(One[[]byte](t, db, "SELECT payload FROM jobs WHERE queue = 'next'")))
}

// CheckRetryPacing runs [HotRetryBacksOff] with a handler that register adds with the options o.
func CheckRetryPacing(t *testing.T, q settle.Publisher, register Register, o settle.Options) {
	t.Helper()
	HotRetryBacksOff(t, q, func(rt *settle.Runtime, h func(*settle.Delivery) settle.Outcome) {
		register(rt, func(_ context.Context, d *settle.Delivery) settle.Outcome { return h(d) }, o)
	})
}

// CheckRejectedClaimsInTx checks that a row whose claim the obstacle rejects does not block a
// transactional handler from processing the other rows.
func CheckRejectedClaimsInTx(t *testing.T, q *engine.Queue, obstacle *ClaimFault, handle HandleInTx, o settle.Options) {
	t.Helper()
	o.MaxAttempts = 3
	o.DeadLetter = "main.dead"
	obstacle.CheckTx(t, q.Database(), q, func(rt *settle.Runtime, record func(*settle.Delivery)) {
		handle(rt, func(_ context.Context, _ engine.Execer, d *settle.Delivery) settle.Outcome {
			record(d)
			return settle.Ack()
		}, o)
	})
}
