package settlemem_test

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settlemem"
)

// refusal rejects an operation on message 7 until fixed is set.
type refusal struct {
	putOff bool
	fixed  atomic.Bool
	asked  atomic.Int64
}

func (r *refusal) of(d *settle.Delivery) error {
	if d.ID != "7" || r.fixed.Load() {
		return nil
	}
	r.asked.Add(1)
	return &settle.RefusedError{Reason: `constraint "paid"`, PutOff: r.putOff}
}

// A rejected message does not block the others. Once the server accepts it, the handler's outcome
// is applied.
func TestRejectedMessage_DoesNotBlockOthers(t *testing.T) {
	for _, c := range []struct {
		name    string
		putOff  bool
		broker  func(*refusal) *settlemem.Broker
		handled int // handler calls for message 7
	}{
		{"its ack", false, func(r *refusal) *settlemem.Broker {
			return &settlemem.Broker{FailSettle: func(d *settle.Delivery, _ settle.Verdict) error { return r.of(d) }}
		}, 1},
		{"its ack, and it is put off", true, func(r *refusal) *settlemem.Broker {
			return &settlemem.Broker{FailSettle: func(d *settle.Delivery, _ settle.Verdict) error { return r.of(d) }}
		}, 70},
		{"to hand it out", false, func(r *refusal) *settlemem.Broker { return &settlemem.Broker{FailReceive: r.of} }, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &refusal{putOff: c.putOff}
				queue := c.broker(r).Queue("queue")
				handled := make(map[string]int)
				run(t, queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					handled[d.ID]++
					assert.Equal(t, 1, d.Attempt, "it costs no attempt")
					return settle.Ack()
				}, settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
				for i := range 20 {
					require.NoError(t, queue.Publish(t.Context(), settle.Message{ID: strconv.Itoa(i)}))
				}
				synctest.Wait()
				assert.Equal(t, 1, queue.Len(), "the other messages are acked immediately")

				time.Sleep(time.Hour)
				assert.Equal(t, 1, queue.Len())
				assert.Less(t, r.asked.Load(), int64(80), "the retries back off")
				r.fixed.Store(true)
				require.NoError(t, queue.WaitEmpty(t.Context()))
				for id, n := range handled {
					if id == "7" {
						assert.InDelta(t, c.handled, n, 5)
					} else {
						assert.Equal(t, 1, n, id)
					}
				}
				assert.Len(t, handled, 20)
			})
		})
	}
}

// Open fails with a fatal ConfigError, a temporary one, or an outage. Only the first fails the
// start. After a successful start, the subscription recovers from all three.
func TestFailOpen_AtStartAndAfterSessionLoss(t *testing.T) {
	noPermission := &settle.ConfigError{Source: "broker", Setting: "User", Reason: "it may not read", Fix: "grant it"}
	for name, c := range map[string]struct {
		err   error
		final bool
		later settle.State
	}{
		"a right":    {noPermission, true, settle.StateRefused},
		"a limit":    {&settle.ConfigError{Source: "broker", Reason: "no more connections", Transient: true}, false, settle.StateRefused},
		"it is away": {errTest, false, settle.StateLost},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var answer atomic.Pointer[error]
				broker := &settlemem.Broker{FailOpen: func(queue string) error {
					assert.Equal(t, "queue", queue)
					return *answer.Load()
				}}
				queue := broker.Queue("queue")
				refuse := func(err error) { answer.Store(&err) }
				start := func() (*settle.Runtime, <-chan error) {
					rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
					rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
					done := make(chan error, 1)
					go func() { done <- rt.Run(context.Background()) }()
					return rt, done
				}
				refuse(c.err)
				rt, done := start()
				if c.final {
					require.ErrorIs(t, <-done, c.err)
					refuse(nil)
					rt, done = start()
				} else {
					time.Sleep(time.Second)
					refuse(nil)
				}
				require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
				require.NoError(t, queue.WaitEmpty(t.Context()))

				refuse(c.err)
				broker.Sever()
				require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
				time.Sleep(time.Hour)
				assert.Equal(t, c.later, rt.Status()[0].State)
				assert.Equal(t, 1, queue.Len())
				refuse(nil)
				require.NoError(t, queue.WaitEmpty(t.Context()))
				require.NoError(t, rt.Shutdown(t.Context()))
				require.NoError(t, <-done)
			})
		})
	}
}

// Failed receives lose no message, keep the order and cost no attempt.
func TestFailReceive_LosesNoMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		broker := &settlemem.Broker{FailReceive: func(*settle.Delivery) error {
			if asked++; asked < 30 && asked%3 == 0 {
				return errTest
			}
			return nil
		}}
		queue := broker.Queue("queue")
		var got []string
		for i := range 20 {
			require.NoError(t, queue.Publish(t.Context(), settle.Message{ID: strconv.Itoa(i)}))
		}
		run(t, queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			assert.Equal(t, 1, d.Attempt)
			got = append(got, d.ID)
			return settle.Ack()
		}, settle.Options{})
		require.NoError(t, queue.WaitEmpty(t.Context()))
		assert.Len(t, got, 20)
		for i, id := range got {
			assert.Equal(t, strconv.Itoa(i), id, "in their order")
		}
	})
}

// One of two consumers fails to receive, and the other takes the only message. The first must
// recover without receiving a message.
func TestFailReceive_RecoversOnEmptyQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failed := false
		broker := &settlemem.Broker{FailReceive: func(*settle.Delivery) error {
			if failed {
				return nil
			}
			failed = true
			return errTest
		}}
		queue := broker.Queue("queue")
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		for range 2 {
			rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
		}
		done := make(chan error, 1)
		go func() { done <- rt.Run(t.Context()) }()
		synctest.Wait()
		require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
		synctest.Wait()
		assert.Zero(t, queue.Len(), "the other consumer has handled the message")
		assert.Contains(t, []settle.State{rt.Status()[0].State, rt.Status()[1].State}, settle.StateLost)
		time.Sleep(time.Minute)
		assert.NoError(t, rt.Ready())
		require.NoError(t, rt.Shutdown(t.Context()))
		require.NoError(t, <-done)
	})
}

// The server rejects the ack of one order. That order waits, and the others complete.
func ExampleBroker_refused() {
	var repaired atomic.Bool
	broker := &settlemem.Broker{FailSettle: func(d *settle.Delivery, _ settle.Verdict) error {
		if d.ID == "2" && !repaired.Load() {
			return &settle.RefusedError{Reason: `foreign key "invoices_order"`}
		}
		return nil
	}}
	orders := broker.Queue("orders")
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(orders, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	ctx, stop := context.WithTimeout(context.Background(), time.Minute)
	defer stop()
	go rt.Run(ctx)

	_ = orders.Publish(ctx, settle.Message{ID: "1"}, settle.Message{ID: "2"}, settle.Message{ID: "3"})
	for orders.Len() > 1 {
		time.Sleep(time.Millisecond)
	}
	fmt.Println("the others are done")
	repaired.Store(true)
	_ = orders.WaitEmpty(ctx)
	fmt.Println("and so is order 2")
	_ = rt.Shutdown(ctx)
	// Output:
	// the others are done
	// and so is order 2
}

// A queue that imitates a real one rejects the same Options.
func TestImitate(t *testing.T) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://nobody.invalid"}}) // it does not dial
	require.NoError(t, err)
	var memory settlemem.Broker
	orders := memory.Queue("orders").Imitate(&rabbit.QuorumQueue{Broker: broker, Queue: "orders"})
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(orders, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{MaxAttempts: 3, DeadLetter: "dead"})
	var config *settle.ConfigError
	require.ErrorAs(t, rt.Run(t.Context()), &config)
	assert.Equal(t, "MaxAttempts", config.Setting, "without DeclareTopology, nothing enforces MaxAttempts")
	assert.NoError(t, orders.Check(settle.Registration{Workers: 1, Prefetch: 1}))
}
