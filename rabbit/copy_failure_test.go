package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests mix messages whose copies the server rejects with many normal messages.

// setMaxMessageSize sets max_message_size on the fault server. Open channels may keep the old
// limit.
func setMaxMessageSize(t testing.TB, bytes int) {
	t.Helper()
	services.Ctl(t, services.RabbitFault, "eval", fmt.Sprintf("application:set_env(rabbit, max_message_size, %d), persistent_term:put(max_message_size, %d).", bytes, bytes))
}

// byID returns how often each message ID was successfully settled with the action.
func (s *service) byID(action settle.Action) map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := make(map[string]int)
	for _, e := range s.settled {
		if e.Err == nil && e.Verdict.Action == action {
			n[e.Delivery.ID]++
		}
	}
	return n
}

// max_message_size is lowered after large messages were queued, so they cannot be copied. A quorum
// queue requeues them instead, and a queue with its own dead-letter route uses that route. On other
// queues they stay until the limit is raised. Small messages are not blocked, and are handled at
// most one extra time.
func TestCopy_OverMaxMessageSize(t *testing.T) {
	services.Extended(t)
	url := services.URL(t, services.RabbitFault)
	const small, large = 400, 12
	raw := rawChannel(t, url)
	b, _ := testBroker(t, url, nil)
	type run struct {
		name   string
		source func(queue string) settle.Source
		ask    settle.Outcome // the handler's outcome for a large message
		calls  int32          // expected handler calls per large message
		stays  bool
		queue  string
	}
	runs := []*run{
		{"classic", func(q string) settle.Source {
			return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true}
		}, settle.Retry(errFault), 3, true, newName()},
		{"classic, its own route", func(q string) settle.Source {
			return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true, Settings: Queue{DeadLetter: &DeadLetterRoute{Key: q + ".dead"}}}
		}, settle.DeadLetter(errFault), 1, false, newName()},
		{"quorum", func(q string) settle.Source {
			return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true}
		}, settle.Retry(errFault), 3, false, newName()},
		{"quorum, wait queue", func(q string) settle.Source {
			return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true, Delay: WaitQueue{}}
		}, settle.RetryAfter(time.Millisecond, errFault), 3, false, newName()},
	}
	for _, c := range runs {
		remove(t, url, c.queue, c.queue+".dead", c.queue+".retry")
		made, err := c.source(c.queue).Open(within(t), registration(3, c.queue+".dead")) // declares
		require.NoError(t, err)
		require.NoError(t, made.Close(within(t)))
		var msgs []amqp.Publishing
		for i := range small {
			if every := small / large; i%every == 0 && i/every < large {
				msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint("large ", i/every), Body: make([]byte, 200<<10)})
			}
			msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint("small ", i)})
		}
		publishTo(t, raw, c.queue, msgs...)
	}
	setMaxMessageSize(t, 100<<10)
	t.Cleanup(func() { setMaxMessageSize(t, 16<<20) })
	b, _ = testBroker(t, url, nil)
	finish := func(t *testing.T, c *run, s *service, calls *atomic.Int32) {
		got := make(map[string]int)
		for _, d := range drain(t, raw, c.queue+".dead", large) {
			got[d.MessageId]++
		}
		assert.Len(t, got, large)
		s.stop()
		assert.Equal(t, c.calls*large, calls.Load())
		assert.Zero(t, ready(t, raw, c.queue)+ready(t, raw, c.queue+".dead"))
	}
	for _, c := range runs {
		var calls [small]atomic.Int32
		var largeCalls atomic.Int32
		s := serve(t, c.source(c.queue), settle.Options{Workers: 4, Prefetch: 20, MaxAttempts: 3, DeadLetter: c.queue + ".dead"}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if strings.HasPrefix(d.ID, "large") {
				largeCalls.Add(1)
				return c.ask
			}
			i, _ := strconv.Atoi(strings.TrimPrefix(d.ID, "small "))
			if calls[i].Add(1) == 1 {
				return settle.RetryAfter(time.Millisecond, errFault)
			}
			return settle.Ack()
		})
		eventually(t, func() bool { return len(s.byID(settle.ActionAck)) == small }, c.name+": the small messages are acked")
		for i := range calls {
			assert.LessOrEqual(t, calls[i].Load(), int32(3), "%s: small %d was tried too often", c.name, i)
		}
		if !c.stays {
			finish(t, c, s, &largeCalls)
			continue
		}
		assert.LessOrEqual(t, largeCalls.Load(), int32(large))
		assert.Contains(t, s.log.String(), "rejected by the server's max_message_size of 102400 bytes")
		defer func() {
			setMaxMessageSize(t, 16<<20)
			b.rejections.expireAll()
			finish(t, c, s, &largeCalls)
		}()
	}
}

// Messages that wait for a full dead-letter queue do not block others, even with a small prefetch.
// They are reported as dead-lettered only after the queue has accepted them.
func TestDeadLetter_FullQueueBlocksNoOther(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		const bad, good = 60, 60
		for name, source := range map[string]func(*Broker, string) settle.Source{
			"classic": func(b *Broker, q string) settle.Source {
				return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true, MaxHeld: 1}
			},
			"quorum": func(b *Broker, q string) settle.Source {
				return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true, MaxHeld: 1}
			},
			"classic, one active consumer": func(b *Broker, q string) settle.Source {
				return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true, MaxHeld: 1, Settings: Queue{SingleActiveConsumer: true}}
			},
			"quorum, one active consumer": func(b *Broker, q string) settle.Source {
				return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true, MaxHeld: 1, Settings: Queue{SingleActiveConsumer: true}}
			},
		} {
			t.Run(name, func(t *testing.T) {
				b, _ := testBroker(t, url, nil)
				queue := unique(t, url, "q")
				dead, ch := rawQueue(t, url, amqp.Table{"x-max-length": int64(1), "x-overflow": "reject-publish"})
				publishTo(t, ch, dead, amqp.Publishing{MessageId: "fills it"})
				s := serve(t, source(b, queue), settle.Options{Workers: 2, Prefetch: 2, MaxAttempts: 1, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if strings.HasPrefix(d.ID, "bad") {
						return settle.Retry(errFault)
					}
					return settle.Ack()
				})
				s.opened(1)
				var msgs []amqp.Publishing
				for i := range bad {
					msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint("bad ", i)})
				}
				for i := range good {
					msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint("good ", i)})
				}
				publishTo(t, ch, queue, msgs...)
				eventually(t, func() bool { return len(s.byID(settle.ActionAck)) == good }, "the good messages are acked")
				assert.Empty(t, s.byID(settle.ActionDeadLetter), "no message is reported as dead-lettered yet")
				assert.Contains(t, s.notice(settle.NoticeRefused).Err.Error(), fmt.Sprintf("queue %q, which is full", dead))
				got := make(map[string]int)
				for len(got) < bad+1 { // each message taken frees space for the next
					got[drain(t, ch, dead, 1)[0].MessageId]++
				}
				eventually(t, func() bool { return len(s.byID(settle.ActionDeadLetter)) == bad }, "the bad messages are dead-lettered")
				s.stop()
				for id, n := range got {
					assert.Equal(t, 1, n, id)
				}
				for id, n := range s.byID(settle.ActionAck) {
					assert.Equal(t, 1, n, id)
				}
				assert.Zero(t, ready(t, ch, queue)+ready(t, ch, dead))
			})
		}
	})
}

// With a single active consumer, two processes never handle messages concurrently, even when
// rejected dead letters use up the prefetch.
func TestDeadLetter_RejectedKeepsSingleConsumer(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		const bad, good = 9, 6
		for _, kind := range []QueueKind{Classic, Quorum} {
			t.Run(kind.String(), func(t *testing.T) {
				b, _ := testBroker(t, url, nil)
				queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": kind.String(), "x-single-active-consumer": true})
				dead, _ := rawQueue(t, url, amqp.Table{"x-max-length": int64(1), "x-overflow": "reject-publish"})
				publishTo(t, ch, dead, amqp.Publishing{MessageId: "fills it"})
				var working [2]atomic.Int32
				var together atomic.Bool
				var done atomic.Int32
				process := func(i int) *service {
					source := settle.Source(&ClassicQueue{Broker: b, Queue: queue, MaxHeld: 1})
					if kind == Quorum {
						source = &QuorumQueue{Broker: b, Queue: queue, MaxHeld: 1}
					}
					s := serve(t, source, settle.Options{Workers: 1, Prefetch: 3, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
						working[i].Add(1)
						defer working[i].Add(-1)
						if strings.HasPrefix(d.ID, "bad") {
							return settle.DeadLetter(errFault)
						}
						for end := time.Now().Add(100 * time.Millisecond); time.Now().Before(end) && !together.Load(); time.Sleep(time.Millisecond) { // simulated work
							together.CompareAndSwap(false, working[1-i].Load() > 0)
						}
						done.Add(1)
						return settle.Ack()
					})
					s.opened(1)
					return s
				}
				first := process(0)
				second := process(1)
				var msgs []amqp.Publishing
				for i := range bad + good {
					name := "bad"
					if i%5 > 2 {
						name = "good"
					}
					msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint(name, i)})
				}
				publishTo(t, ch, queue, msgs...)
				eventually(t, func() bool { return done.Load() == good }, "the good messages are handled")
				assert.False(t, together.Load(), "two processes handled messages concurrently")
				first.stop()
				second.stop()
			})
		}
	})
}

// The dead-letter queue is deleted before messages of a quorum queue reach MaxAttempts. Other
// messages are not blocked, and each dead letter arrives in the redeclared queue.
func TestDeadLetter_QueueDeletedAtMaxAttempts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		const bad, good = 5, 20
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		ch := rawChannel(t, url)
		var mu sync.Mutex // guards calls
		calls := make(map[string]int)
		s := serve(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}, settle.Options{Workers: 2, MaxAttempts: 2, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			mu.Lock()
			defer mu.Unlock()
			calls[d.ID]++
			if strings.HasPrefix(d.ID, "bad") {
				return settle.Retry(errFault)
			}
			return settle.Ack()
		})
		s.opened(1)
		_, err := ch.QueueDelete(dead, false, false, false)
		require.NoError(t, err)
		var msgs []amqp.Publishing
		for i := range bad + good {
			if i%5 == 0 {
				msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint("bad ", i)})
			} else {
				msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint("good ", i)})
			}
		}
		publishTo(t, ch, queue, msgs...)
		eventually(t, func() bool {
			return len(s.byID(settle.ActionAck)) == good && len(s.byID(settle.ActionDeadLetter)) == bad
		}, "all messages are settled")
		assert.ErrorIs(t, s.notice(settle.NoticeRefused).Err, settle.ErrUnroutable)
		arrived := make(map[string]int)
		for _, d := range drain(t, ch, dead, bad) {
			arrived[d.MessageId]++
		}
		assert.Len(t, arrived, bad)
		s.stop()
		assert.Zero(t, ready(t, ch, queue)+ready(t, ch, dead))
		mu.Lock()
		defer mu.Unlock()
		assert.Len(t, calls, bad+good)
		for id, n := range calls {
			assert.Equal(t, 1+arrived[id], n, id)
		}
	})
}

// A delivery whose dead-letter copy keeps being rejected is returned before the consumer timeout,
// which would end the whole session. A classic queue redelivers it. A quorum queue with MaxAttempts
// dead-letters it on the server, as it does when the session ends.
func TestRejectedCopy_ConsumerTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		for name, source := range map[string]func(string) settle.Source{
			"classic": func(q string) settle.Source {
				return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true, ConsumerTimeout: time.Hour}
			},
			"quorum": func(q string) settle.Source {
				return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true, ConsumerTimeout: time.Hour}
			},
		} {
			t.Run(name, func(t *testing.T) {
				queue := unique(t, url, "q")
				dead, ch := rawQueue(t, url, amqp.Table{"x-max-length": int64(1), "x-overflow": "reject-publish"})
				publishTo(t, ch, dead, amqp.Publishing{})
				c, err := source(queue).Open(within(t), registration(3, dead))
				require.NoError(t, err)
				publishTo(t, ch, queue, amqp.Publishing{MessageId: "one"}, amqp.Publishing{MessageId: "two"})
				all := receive(t, c, 2)
				last := settle.Verdict{Action: settle.ActionDeadLetter, Cause: errFault}
				var refused *settle.RefusedError
				for _, d := range all {
					require.ErrorAs(t, settleOne(t, c, d, last), &refused)
					require.False(t, refused.PutOff)
				}
				all[0].Native.(*delivery).failure.since = time.Now().Add(-59 * time.Minute) // shortly before the timeout
				eventually(t, func() bool {
					err = settleOne(t, c, all[0], last)
					return err == nil || errors.As(err, &refused) && refused.PutOff
				}, "the delivery is returned to the server")
				require.NoError(t, settleOne(t, c, all[1], settle.Verdict{Action: settle.ActionRelease}), "as the runtime does at the end")
				if name == "classic" {
					assert.Error(t, err, "the delivery is not settled")
					assert.ElementsMatch(t, []string{"one", "two"}, ids(receive(t, c, 2)))
				} else {
					assert.NoError(t, err)
					eventually(t, func() bool { return ready(t, ch, queue) == 0 }, "the server has dead-lettered both messages")
				}
				require.NoError(t, c.Close(within(t)))
			})
		}
	})
}

func ids(deliveries []*settle.Delivery) (all []string) {
	for _, d := range deliveries {
		all = append(all, d.ID)
	}
	return all
}

// If the user may not declare the wait queue, delayed messages are parked in the process and
// retried after their delay. They block no other message.
func TestWaitQueue_DeclareIsDenied(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		a.setPermissions("^q$", ".*", ".*")
		b, _ := testBroker(t, a.url, nil)
		const n = 20
		var seen callLog
		source := &QuorumQueue{Broker: b, Queue: "q", DeclareTopology: true, Delay: WaitQueue{PerDelay: true}}
		s := serve(t, source, settle.Options{Workers: 2, Prefetch: 2}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if seen.next(d) == 1 {
				return settle.RetryAfter(time.Second, errFault)
			}
			return settle.Ack()
		})
		s.opened(1)
		var msgs []amqp.Publishing
		for i := range n {
			msgs = append(msgs, amqp.Publishing{MessageId: fmt.Sprint(i), Body: fmt.Append(nil, i)})
		}
		publishTo(t, rawChannel(t, a.guest()), "q", msgs...)
		eventually(t, func() bool { return len(s.byID(settle.ActionAck)) == n }, "all messages are acked")
		s.stop()
		assert.ErrorContains(t, s.notice(settle.NoticeRefused).Err, `rejected by queue "q.retry.1000", which is not declared`)
	})
}
