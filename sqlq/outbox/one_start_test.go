package outbox_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

// A resent copy would start the job a second time.
func TestMiddleware_StopsTheResendsOfAnInterruptedJobWithOneAttempt(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inSQLite}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		q := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "orders"))
		require.NoError(t, q.Publish(t.Context(), relayed(t, db, box, text("payout"))...))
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
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs WHERE queue = 'orders.dead'"))
		sqltest.Eventually(t, db.Database(), 1, "SELECT count(*) FROM outbox_relay WHERE state = 'dead'")
	})
}

// copiesOf returns the first n sends of the outbox's one waiting record.
func copiesOf(t *testing.T, box *outbox.Box, n int) (copies []settle.Message) {
	p := &fakePublisher{}
	defer start(t, &outbox.Relay{Box: box, Publisher: p, Pause: time.Millisecond, MaxPause: time.Millisecond, MaxSends: 1 << 30})()
	for _, c := range p.await(t, n)[:n] {
		c.To = ""
		copies = append(copies, c.Message)
	}
	return copies
}

// payouts is a broker's queue with one attempt.
type payouts struct {
	*settlemem.Queue
	t      *testing.T
	box    *outbox.Box
	starts atomic.Int64
}

// handle consumes msgs until the queue is empty, and returns how often the handler has started. It passes the
// number of each start to outcome.
func (p *payouts) handle(outcome func(start int64) settle.Outcome, msgs ...settle.Message) int64 {
	p.starts.Store(0)
	require.NoError(p.t, p.Publish(p.t.Context(), msgs...))
	var sub *settle.Subscription
	stop := sqltest.Serve(p.t, func(rt *settle.Runtime) {
		sub = rt.Handle(p.Queue, func(context.Context, *settle.Delivery) settle.Outcome { return outcome(p.starts.Add(1)) },
			settle.Options{Workers: 4, MaxAttempts: 1, DeadLetter: "dead", Middleware: []settle.Middleware{p.box.Middleware()}})
	})
	require.Eventually(p.t, func() bool {
		counts := sub.Status().Counts
		return int(counts.Ack+counts.DeadLetter) == len(msgs)
	}, sqltest.Deadline, time.Millisecond)
	require.NoError(p.t, stop())
	return p.starts.Load()
}

// The relay cannot see the queue's limit, so a backlog has several copies of the record.
func TestMiddleware_StartsOneCopyInAQueueWithOneAttempt(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		broker := new(settlemem.Broker)
		queue := func(name string) *payouts { return &payouts{Queue: broker.Queue(name), t: t, box: box} }
		fails := func(int64) settle.Outcome { return settle.Retry(errBroken) }
		db.record(t, box, text("payout"))
		copies := copiesOf(t, box, 4)

		assert.EqualValues(t, 1, queue("concurrent").handle(fails, copies...))

		orders := queue("orders")
		assert.EqualValues(t, 1, orders.handle(fails, copies[1]), "another queue of a fan-out")
		assert.Zero(t, orders.handle(fails, copies[0], copies[2]), "the copies behind a failed start")
		assert.EqualValues(t, 1, orders.handle(fails, copies[1]), "a redrive of the dead letter")

		redriven, err := box.Redrive(t.Context(), copies[0].Headers.Get(outbox.DefaultHeader))
		require.NoError(t, err)
		require.EqualValues(t, 1, redriven)
		copies = copiesOf(t, box, 3)
		assert.EqualValues(t, 1, orders.handle(fails, copies[2], copies[1], copies[0]), "a redrive of the record")

		snoozesOnce := func(start int64) settle.Outcome {
			if start == 1 {
				return settle.Snooze(0)
			}
			return settle.Ack()
		}
		assert.EqualValues(t, 2, queue("snoozing").handle(snoozesOnce, copies...))
		assert.Zero(t, sqltest.One[int](t, db.Database(), countUnmarked))
		assert.EqualValues(t, 1, queue("late").handle(fails, copies...), "a queue that starts after the mark")

		db.exec(t, "DELETE FROM outbox")
		db.exec(t, "DELETE FROM outbox_receipts")
		assert.EqualValues(t, 1, orders.handle(fails, copies[0]), "the copy of a purged record")
	})
}

// Without the database, nothing shows whether another copy has started.
func TestMiddleware_SnoozesAMessageWithOneAttemptDuringAnOutage(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inPostgres}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		q := new(settlemem.Broker).Queue("orders")
		require.NoError(t, q.Publish(t.Context(), relayed(t, db, box, text("payout"))...))
		proxy := faults.Proxy(t, s.url)
		proxy.Refuse()
		away := outbox.New(store{kind: s.kind, url: proxy.URL()}.open(t), outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		var sub *settle.Subscription
		sqltest.Serve(t, func(rt *settle.Runtime) {
			sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() },
				settle.Options{MaxAttempts: 1, DeadLetter: "dead", Middleware: []settle.Middleware{away.Middleware()}})
		})
		require.Eventually(t, func() bool {
			counts := sub.Status().Counts
			return counts.Ack+counts.Snooze > 0
		}, sqltest.Deadline, time.Millisecond)
		assert.Zero(t, sub.Status().Counts.Ack)
	})
}
