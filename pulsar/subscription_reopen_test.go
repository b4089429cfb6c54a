package pulsar

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// After a first successful session, the broker rejects the consumer. Open returns a ConfigError
// with the fix, and succeeds once the fix is applied.
func TestReopen_RejectionNamesTheFix(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	var release func()
	for name, c := range map[string]struct {
		take, give func(v *server, topic string)
		wantText   string
	}{
		"the right to consume": {
			func(v *server, topic string) { v.do(http.MethodDelete, path(topic)+"/permissions/guest", nil) },
			func(v *server, topic string) {
				v.do(http.MethodPost, path(topic)+"/permissions/guest", []string{"consume"})
			},
			`grant the role "consume" on the topic`,
		},
		"the limit of consumers": {
			func(v *server, topic string) {
				v.setPolicy(topic, "maxConsumers", 1)
				release = holdConsumer(t, v, topic)
			},
			func(*server, string) { release() },
			"maxConsumersPerTopic",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			v.do(http.MethodPost, path(topic)+"/permissions/guest", []string{"consume"})
			b := v.broker(func(c *Config) { c.Token = services.PulsarGuestToken(t) })
			s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}
			j := newJournal()
			first := open(t, s, j)
			closeSession(t, first)
			c.take(v, topic)
			r := settle.Registration{Workers: 1, Prefetch: 16, Batch: 1, Logger: quiet, Notify: j.observer().noticed}
			await(t, "the dead letter was not rejected", func() bool {
				second, err := s.Open(testContext(t), r)
				if err == nil {
					closeSession(t, second.(*consumer))
					return false
				}
				var config *settle.ConfigError
				require.ErrorAs(t, err, &config)
				assert.Contains(t, config.Error(), c.wantText)
				return true
			})
			c.give(v, topic)
			await(t, "Open did not succeed after the fix", func() bool {
				third, err := s.Open(testContext(t), r)
				if err == nil {
					closeSession(t, third.(*consumer))
				}
				return err == nil
			})
		})
	}
}

// The broker rejects the token on a reconnect, as if it had expired. The notice names TokenSource,
// and the source keeps retrying until it gets a valid token.
func TestReopen_RecoversFromRejectedToken(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	line := faults.Proxy(t, v.url)
	var old atomic.Bool
	b := v.broker(func(c *Config) {
		c.URL = line.URL()
		c.Token = ""
		c.TokenSource = func() (string, error) {
			if old.Load() {
				return "old", nil
			}
			return v.token, nil
		}
	})
	j := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	old.Store(true)
	line.Sever()
	await(t, "no notice was sent", func() bool { return j.noticeCount(settle.NoticeFailed) > 0 })
	assert.ErrorContains(t, j.noticesOf(settle.NoticeFailed)[0].Err, "TokenSource")
	old.Store(false)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "after")
	await(t, "consumption did not resume", func() bool { return j.ackedOf([]string{"after"}) == 1 })
	r.stop()
}

// A terminated topic accepts no counted copies. At startup that is a ConfigError. If the topic is
// terminated later, the session counts the retries itself, and they still reach MaxAttempts.
func TestCountedCopies_OnTerminatedTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	b := v.broker()
	good := numbered(20)
	bad := "bad"
	j := newJournal()
	publish(t, &Publisher{Broker: b, Topic: topic}, append([]string{bad}, good...)...)
	v.do(http.MethodPost, path(topic)+"/terminate", nil)
	s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}
	config := requireConfigError(t, s, settle.Options{MaxAttempts: 3, DeadLetter: dead})
	assert.Equal(t, "CountedCopies", config.Setting, "a terminated topic is detected at startup")

	again := v.topic(0, subscriptionName)
	s = &Subscription{Broker: v.broker(), Topic: again, SubscriptionName: subscriptionName, CountedCopies: true}
	gate := make(chan struct{})
	r := run(t, j, s, gated(gate, failing(j, map[string]int{bad: 99})), settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: dead})
	publish(t, &Publisher{Broker: b, Topic: again}, append([]string{bad}, good...)...)
	v.do(http.MethodPost, path(again)+"/terminate", nil)
	close(gate)
	await(t, "the other messages were not acknowledged", func() bool { return j.ackedOf(good) == len(good) })
	await(t, "the message did not reach MaxAttempts", func() bool { return len(j.attemptsOf(bad)) == 3 })
	assert.Equal(t, []int{1, 2, 3}, j.attemptsOf(bad))
	await(t, "the dead letter does not arrive", func() bool {
		letters, err := v.readAll(dead)
		return err == nil && len(letters) == 1
	})
	r.stop()
}

// gated returns a handler that blocks until gate is closed, and then calls h.
func gated(gate <-chan struct{}, h settle.Handler) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		<-gate
		return h(ctx, d)
	}
}
