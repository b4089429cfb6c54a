package pulsar

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests verify assumptions about the broker and the client library, and their consequences
// for a service.

// A session ends during the third attempt. The broker resets its redelivery count on an unload, and
// on a disconnect unless another consumer stays connected. A counted copy always keeps the count.
func TestAttemptCount_AfterSessionEnds(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for name, c := range map[string]struct {
		end             func(v *server, topic string, line *faults.Line)
		watched, copies bool
		want            int
	}{
		"unload":              {unload, false, false, 1},
		"unload, watched":     {unload, true, false, 1},
		"unload, copies":      {unload, false, true, 3},
		"connection":          {sever, false, false, 1},
		"connection, watched": {sever, true, false, 3},
		"connection, copies":  {sever, false, true, 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			if c.watched {
				v.attachIdleConsumer(topic, 0)
			}
			b, line := v.proxied()
			publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "m")
			j := newJournal()
			var attempt atomic.Int32
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: c.copies}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				switch {
				case j.noticeCount(settle.NoticeOpened) > 1:
					attempt.Store(int32(d.Attempt))
				case d.Attempt == 3:
					<-ctx.Done() // the message is in flight when the session ends
					return settle.Ack()
				default:
					return settle.Retry(errFault)
				}
				return settle.Ack()
			}, settle.Options{})
			await(t, "the message did not fail twice", func() bool { return len(j.attemptsOf("m")) == 3 })
			c.end(v, topic, line)
			await(t, "the message was not redelivered", func() bool { return attempt.Load() > 0 })
			r.stop()
			assert.EqualValues(t, c.want, attempt.Load())
			v.awaitEmptyBacklog(topic)
		})
	}
}

func unload(v *server, topic string, _ *faults.Line) { v.unload(topic) }

func sever(_ *server, _ string, line *faults.Line) { line.Sever() }

// The connection breaks while a message is held for RetryAfter. Another consumer receives the
// message immediately, and the lost session adds no attempt.
func TestHeldMessage_RedeliveredAfterSessionLoss(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b, line := v.proxied()
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "m")
	j := newJournal()
	other := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 {
			return settle.Retry(errFault)
		}
		return settle.RetryAfter(time.Hour, errFault)
	}, settle.Options{})
	await(t, "the message did not fail", func() bool { return len(j.attemptsOf("m")) == 2 })
	second := run(t, other, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	line.Refuse()
	line.Sever()
	await(t, "the other consumer did not receive the message", func() bool { return other.ackedOf([]string{"m"}) == 1 })
	assert.Equal(t, []int{2}, other.attemptsOf("m"))
	assert.Equal(t, 1, j.noticeCount(settle.NoticeHoldsLost))
	second.stop()
	line.Restore()
	r.stop()
}

// A consumer joins a KeyShared subscription while another holds a message for RetryAfter. On Pulsar
// 4.0 it receives messages immediately. On 3.0 it receives none until the hold ends, and the source
// warns about that at startup.
func TestKeyShared_JoinWhileMessageIsHeld(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		on    services.Service
		stuck bool
	}{{services.Pulsar, false}, {services.Pulsar30, true}} {
		t.Run(string(c.on), func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, c.on)
			topic := v.topic(0, subscriptionName)
			b := v.broker()
			p := &Publisher{Broker: b, Topic: topic}
			publish(t, p, "waits")
			wait := time.Hour
			if c.stuck {
				wait = 2 * time.Second
			}
			var over, early atomic.Bool
			join := func(b *Broker, j *journal, joined bool) *running {
				return run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: KeyShared}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					switch {
					case string(d.Body) != "waits":
						early.CompareAndSwap(false, joined && !over.Load())
					case d.Attempt == 1:
						return settle.RetryAfter(wait, errFault)
					default:
						over.Store(true)
					}
					return settle.Ack()
				}, settle.Options{})
			}
			first := newJournal()
			second := newJournal()
			one := join(b, first, false)
			await(t, "the message was not handled", func() bool { return len(first.attemptsOf("waits")) == 1 })
			two := join(v.broker(), second, true)
			all := numbered(40)
			msgs := make([]settle.Message, len(all))
			for i, name := range all {
				msgs[i] = settle.Message{Body: []byte(name), Key: name}
			}
			require.NoError(t, p.Publish(testContext(t), msgs...))
			await(t, "not all were handled", func() bool { return first.ackedOf(all)+second.ackedOf(all) == len(all) })
			assert.Positive(t, second.ackedOf(all))
			assert.Equal(t, !c.stuck, early.Load())
			for _, j := range []*journal{first, second} {
				assert.Equal(t, c.stuck, j.noticeCount(settle.NoticeWeakened) == 1)
			}
			two.stop()
			one.stop()
		})
	}
}

// Thirty messages always fail. Each gets exactly MaxAttempts attempts, so the retry of one message
// does not count against another.
func TestMaxAttempts_IsExact(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for _, kind := range []Type{Shared, KeyShared} {
		t.Run(kind.String(), func(t *testing.T) {
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			all := numbered(30)
			publish(t, &Publisher{Broker: v.broker(), Topic: topic}, all...)
			options := settle.Options{Workers: 8, MaxAttempts: 3, DeadLetter: topic + "-dead"}
			t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
			j := newJournal()
			r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: kind},
				func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(errFault) }, options)
			await(t, "not every message was settled", func() bool {
				for _, name := range all {
					if j.settlements(name) < 3 {
						return false
					}
				}
				return true
			})
			r.stop()
			for _, name := range all {
				assert.Equal(t, []int{1, 2, 3}, j.attemptsOf(name), name)
			}
			dead, err := v.readAll(options.DeadLetter)
			require.NoError(t, err)
			assert.Len(t, dead, len(all))
			v.awaitEmptyBacklog(topic)
		})
	}
}

// The runtime stops and the Broker closes while the server is unreachable. TestMain checks for
// leaked goroutines.
func TestStop_WhileBrokerIsUnavailable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for name, disconnect := range map[string]func(*faults.Line){
		"refused": func(l *faults.Line) { l.Refuse(); l.Sever() },
		"mute":    (*faults.Line).Blackhole,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			line := faults.Proxy(t, v.url)
			b, err := New(Config{URL: line.URL(), Token: v.token, OperationTimeout: 2 * time.Second, KeepAlive: time.Second, Logger: quiet})
			require.NoError(t, err)
			publish(t, &Publisher{Broker: v.broker(), Topic: topic}, numbered(100)...)
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if d.Attempt < 3 {
					return settle.Retry(errFault)
				}
				return settle.Ack()
			}, settle.Options{Workers: 4})
			await(t, "nothing was acknowledged", func() bool { return j.ackedOf(numbered(100)) > 0 })
			disconnect(line)
			start := time.Now()
			r.cancel()
			r.stopped = true
			result := receive(t, r.done)
			t.Logf("stopped after %v: %v", time.Since(start).Round(time.Millisecond), result)
			require.NoError(t, b.Close(testContext(t)))
			t.Logf("closed after %v", time.Since(start).Round(time.Millisecond))
		})
	}
}

// A dead-letter topic without a subscription loses its messages once it is unloaded. That is why
// the source creates one, and it is the risk of NoDeadLetterSubscription.
func TestDeadLetterTopic_LosesMessagesWithoutSubscription(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	options := settle.Options{MaxAttempts: 1, DeadLetter: topic + "-dead"}
	t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "m")
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, NoDeadLetterSubscription: true},
		func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(errFault) }, options)
	await(t, "the message was not dead-lettered", func() bool { return j.settlements("m") == 1 })
	r.stop()
	dead, err := v.readAll(options.DeadLetter)
	require.NoError(t, err)
	require.Len(t, dead, 1)
	v.unload(options.DeadLetter)
	await(t, "the broker did not delete the dead letter", func() bool {
		_, _ = v.call(http.MethodPost, path(options.DeadLetter)+"/trim", nil) // do not wait for the broker's periodic trim
		left, err := v.readAll(options.DeadLetter)
		return err == nil && len(left) == 0
	})
}

// Messages held for RetryAfter count towards the broker's limit on unacknowledged messages.
func TestHeldMessage_CountsAsUnacked(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, numbered(20)...)
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName},
		func(context.Context, *settle.Delivery) settle.Outcome { return settle.RetryAfter(time.Hour, errFault) }, settle.Options{})
	await(t, "the broker does not count the held messages as unacknowledged", func() bool {
		s, err := v.stats(topic, 0)
		return err == nil && s.Subscriptions[subscriptionName].UnackedMessages == 20
	})
	r.stop()
}

// A paused consumer releases its prefetched and held messages to the other consumers.
func TestPause_ReleasesPrefetchedAndHeldMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	all := numbered(50)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, all...)
	j := newJournal()
	other := newJournal()
	var rt *settle.Runtime
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName},
		func(context.Context, *settle.Delivery) settle.Outcome { return settle.RetryAfter(time.Hour, errFault) }, settle.Options{}, func(r *settle.Runtime) { rt = r })
	await(t, "nothing is held", func() bool { return len(j.attemptsOf(all[0])) == 1 })
	require.NoError(t, rt.Subscriptions()[0].Pause(testContext(t)))
	second := run(t, other, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	patience := time.Now().Add(10 * time.Second)
	await(t, "the other consumer did not receive every message", func() bool {
		if time.Now().After(patience) {
			patience = patience.Add(time.Hour)
			if s, err := v.stats(topic, 0); err == nil && s.Subscriptions[subscriptionName].UnackedMessages == 0 {
				v.unload(topic) // the broker has lost track of the released messages: see docs/pulsar.md
			}
		}
		return other.ackedOf(all) == len(all)
	})
	second.stop()
	r.stop()
}
