package outbox_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

// A queue table with text ids stores a record once, although the relay has missed the first confirm. A record
// whose ID belongs to a different message is dead-lettered.
func TestRelay_QueueTableDeduplicatesResends(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		table := sqlq.Standard("jobs", "orders")
		table.IDType = "varchar(64)"
		jobs := sqltest.Create(t, db.Database(), table)
		require.NoError(t, jobs.Publish(t.Context(), settle.Message{ID: "mine", Body: []byte("first")}))
		other := text("second")
		other.ID = "mine"
		db.record(t, box, append(texts(3, "m"), other)...)
		var confirms atomic.Bool
		start(t, &outbox.Relay{Box: box, Publisher: publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			if !confirms.Swap(true) {
				_ = jobs.Publish(t.Context(), msgs...) // the record with the taken ID fails again below
				return settle.ErrUnconfirmed
			}
			return jobs.Publish(ctx, msgs...)
		})})
		awaitCounts(t, box, outbox.Counts{SetAside: 1})
		assert.Equal(t, 3, log.count(outbox.EventSent))
		assert.Equal(t, 4, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs"))
	})
}

// Each further copy in a queue table would be a job with its own steps.
func TestOnMark_SendsToAQueueTableOnce(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		q := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "orders"))
		workflow := job.Define[string]("workflow")
		broker := &fakePublisher{}
		send := func(to settle.Publisher, destinations ...string) {
			for _, name := range destinations {
				_, err := workflow.Enqueue(t.Context(), box.Publisher(), "", job.To(name))
				require.NoError(t, err)
			}
			defer start(t, &outbox.Relay{Box: box, Publisher: to, Pause: time.Millisecond, MaxPause: time.Millisecond, MaxSends: 3})()
			sqltest.Eventually(t, db.Database(), 0, "SELECT count(*) FROM outbox_relay WHERE state = 'waiting'")
		}
		send(q, "orders")
		send(outbox.ByQueue(q), q.Place().Queue)
		send(publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			for _, m := range msgs {
				to := settle.Publisher(q)
				if m.To == "broker" {
					to = broker
				}
				if err := to.Publish(ctx, m); err != nil {
					return err
				}
			}
			return nil
		}), "orders", "broker")
		assert.Len(t, broker.copies(), 3, "a broker still gets resends")
		require.Equal(t, 3, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs"))
		require.Equal(t, 3, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay WHERE state = 'sent'"))

		// The middleware marks nothing before the ack, so the run after the sleep is not skipped. The retention of
		// one record ends before its job does.
		db.exec(t, "DELETE FROM outbox WHERE id = (SELECT min(id) FROM outbox_relay WHERE state = 'sent')")
		var steps atomic.Int64
		router := job.NewRouter()
		workflow.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
			step := func(context.Context) (int64, error) { return steps.Add(1), nil }
			if _, err := job.Step(ctx, "charge", step); err != nil {
				return err
			}
			if err := job.Sleep(ctx, "rest", 50*time.Millisecond); err != nil {
				return err
			}
			_, err := job.Step(ctx, "ship", step)
			return err
		})
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, router.Handler(), settle.Options{Middleware: []settle.Middleware{box.Middleware()}})
		})
		sqltest.Eventually(t, db.Database(), 3, "SELECT count(*) FROM jobs WHERE final_state = 'succeeded'")
		require.NoError(t, stop())
		assert.EqualValues(t, 6, steps.Load())
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), countUnmarked), "the broker's record")
		assert.Empty(t, log.of(outbox.EventMarkFailed))
	})
}
