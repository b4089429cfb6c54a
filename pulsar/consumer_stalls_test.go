package pulsar

import (
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// The race that breaks a cursor cannot be forced, so a proxy keeps the consumer's permits from the broker.
// Its probes still get theirs.
func TestStalledSubscription_IsListedWithTheRemedy(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, finder := range []string{"Depth", "the check for a deletion"} {
		t.Run(finder, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, "")
			var healed atomic.Bool
			url := mockProxy{to: v, editRequest: func(kind uint64, content []byte) []byte {
				const commandFlow, consumerField, permitsField = 11, 1, 2
				fields, _ := wire.Decode(content)
				if kind == commandFlow && fields.Varint(permitsField) > 1 && !healed.Load() {
					return withNumber(content, consumerField, 1<<30) // no such consumer
				}
				return content
			}}.listen(t)
			b := v.broker(func(c *Config) { c.URL = url })
			source := &lockedSubscription{Subscription: &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}}
			publisher := &Publisher{Broker: v.broker(), Topic: topic, CreateTopics: true}
			if finder == "Depth" {
				_, err := source.Depth(testContext(t), "")
				require.NoError(t, err)
				publish(t, publisher, "a")
			}
			j := newJournal()
			var rt *settle.Runtime
			run(t, j, source, ack, settle.Options{Prefetch: 10}, func(r *settle.Runtime) {
				rt = r
				rt.Attention.After = time.Second
			})
			if finder != "Depth" {
				source.withoutOpen(func() {
					v.remove(topic, 0)
					publish(t, publisher, "a")
				})
			}

			var stall settle.Symptom
			listed := func() bool {
				all := rt.Symptoms()
				i := slices.IndexFunc(all, func(s settle.Symptom) bool { return s.Kind == symptom.Stalled })
				if i >= 0 {
					stall = all[i]
				}
				return i >= 0
			}
			await(t, "the stall is not listed", listed)
			assert.Contains(t, stall.Text, "pulsar-admin topics unload for "+persistent+"public/default/"+topic)
			assert.Equal(t, settle.SeverityUrgent, stall.Severity)
			assert.NotNil(t, stall.Subscription)

			healed.Store(true)
			v.unload(topic)
			await(t, "the message was not handled", func() bool { return j.ackedOf([]string{"a"}) == 1 })
			await(t, "the stall is still listed", func() bool { return !listed() })
		})
	}
}

// The session has received nothing, as when other workers get all messages.
func TestStallWatch_IgnoresWorkingSubscriptions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, test := range map[string]struct {
		distrusted bool
		delay      time.Duration
		acked      bool
		listed     bool
	}{
		"a new subscription, without an ack": {distrusted: true, listed: true},
		"a new subscription, after an ack":   {distrusted: true, acked: true},
		"a delayed message":                  {distrusted: true, delay: time.Hour},
		"an established subscription":        {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(2, subscriptionName)
			b := v.broker()
			job := settle.Message{Key: "k", Body: []byte("job"), Delay: test.delay}
			for range 2 {
				require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(testContext(t), job))
			}
			if test.acked {
				parts, err := v.raw.TopicPartitions(topic)
				require.NoError(t, err)
				for _, part := range parts {
					v.do(http.MethodPost, path(part)+"/subscription/"+subscriptionName+"/skip/1", nil)
				}
			}
			set := &settings{Subscription: &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}}
			set.reg.Logger = quiet
			require.NoError(t, set.check())
			if test.distrusted {
				b.distrust(set.topics[0], subscriptionName)
			}
			var board symptom.Board
			c := newConsumer(set, nil, "idle")
			defer c.unlink()
			c.topics = set.topics
			c.stalls.reporter = symptom.NewReporter(symptom.With(context.Background(), &board))
			c.checkStalls()
			assert.Equal(t, test.listed, len(board.Findings()) > 0)
		})
	}
}
