package outbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/outbox"
)

var (
	singlePayout = job.Define[string]("single payout", job.MaxAttempts(1))
	anyPayout    = job.Define[string]("any payout")
)

func TestOnMark_SendsAJobWithOneAttemptOnce(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		message := func(jobType *job.Type[string], body string, options ...job.Option) settle.Message {
			m, err := jobType.Message(body, append(options, job.To("orders"))...)
			require.NoError(t, err)
			return m
		}
		_, err := singlePayout.Enqueue(t.Context(), box.Publisher(), "type", job.To("orders"))
		require.NoError(t, err)
		copied := message(anyPayout, "copied headers")
		copied.Headers = message(singlePayout, "").Headers
		db.record(t, box, message(anyPayout, "job", job.AttemptLimit(1)), message(singlePayout, "raised", job.AttemptLimit(2)), copied)

		p := &fakePublisher{}
		stop := start(t, &outbox.Relay{Box: box, Publisher: p, Pause: time.Millisecond, MaxPause: time.Millisecond, MaxSends: 3})
		require.Eventually(t, func() bool {
			return sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay WHERE state = 'waiting'") == 0
		}, sqltest.Deadline, 10*time.Millisecond)
		stop()
		sends := make(map[string]int)
		var sent sentCopy
		for _, c := range p.copies() {
			if sends[string(c.Body)]++; string(c.Body) == `"type"` {
				sent = c
			}
		}
		require.Equal(t, map[string]int{`"type"`: 1, `"job"`: 1, `"raised"`: 3, `"copied headers"`: 3}, sends)

		// A relay that crashes after the confirm sends a second copy, so the consumer's mark must still work.
		handled := 0
		handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
			handled++
			return settle.Ack()
		})
		for range 2 {
			assert.Equal(t, settle.Ack(), handler(t.Context(), &settle.Delivery{Body: sent.Body, Headers: sent.Headers, Attempt: 1}))
		}
		assert.Equal(t, 1, handled)

		var purged int64
		require.Eventually(t, func() bool { // the database's clock must pass the time of the mark
			n, err := box.Purge(t.Context(), 0)
			purged += n
			return assert.NoError(t, err) && purged == 2
		}, sqltest.Deadline, 10*time.Millisecond, "the marked record and the unmarked one")
	})
}

func TestMiddleware_StopsTheResendsOfAJobThatABrokersDrainInterrupts(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inSQLite}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		q := new(settlemem.Broker).Queue("orders")
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("m"), Headers: sentOne(t, db, box).Headers}))
		started := make(chan struct{})
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.DrainTimeout = time.Millisecond
			rt.Handle(q, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
				close(started)
				<-ctx.Done()
				return settle.Retry(ctx.Err())
			}, settle.Options{MaxAttempts: 1, DeadLetter: "orders.dead", Middleware: []settle.Middleware{box.Middleware()}})
		})
		<-started
		_ = stop() // it may report the cancelled handler
		require.Zero(t, q.Len())
		sqltest.Eventually(t, db.Database(), 1, "SELECT count(*) FROM outbox_relay WHERE state = 'dead'")
	})
}
