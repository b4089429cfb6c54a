package pulsar

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// setPolicy sets a topic policy and waits until the broker reports it.
func (v *server) setPolicy(topic, name string, value any) {
	v.t.Helper()
	v.do(http.MethodPost, path(topic)+"/"+name, value)
	await(v.t, "the policy did not take effect", func() bool {
		answer, err := v.call(http.MethodGet, path(topic)+"/"+name, nil)
		return err == nil && len(answer) > 0 && string(answer) != "null"
	})
}

// A topic's consumer or producer limit is reached at startup. Open returns a temporary ConfigError
// that names the limit, and succeeds once a slot is free.
func TestOpen_TopicLimitIsTemporary(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct {
		policy   string
		holding  func(t *testing.T, v *server, topic string) (release func())
		options  func(topic string) settle.Options
		wantText string
	}{
		"consumers": {"maxConsumers", holdConsumer, func(string) settle.Options { return settle.Options{} }, "maxConsumersPerTopic"},
		"producers": {"maxProducers", holdProducer, func(topic string) settle.Options { return settle.Options{MaxAttempts: 3, DeadLetter: topic} }, "maxProducersPerTopic"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			limited := v.topic(0, subscriptionName)
			other := v.topic(0, subscriptionName)
			v.setPolicy(limited, c.policy, 1)
			release := c.holding(t, v, limited)
			topic := limited
			if name == "producers" {
				topic = other
			}
			s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}
			options := c.options(limited)
			_, err := s.Open(testContext(t), settle.Registration{
				Workers: 1, Prefetch: 1, Batch: 1, MaxAttempts: options.MaxAttempts, DeadLetter: options.DeadLetter, Logger: quiet, Notify: func(settle.Notice) {},
			})
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.True(t, config.Transient)
			assert.Contains(t, config.Fix, c.wantText)
			release()
			require.NoError(t, runOnce(t, s, options, time.Minute))
		})
	}
}

func holdConsumer(t *testing.T, v *server, topic string) func() {
	held, err := v.raw.Subscribe(client.ConsumerOptions{Topic: topic, SubscriptionName: subscriptionName, Type: client.Shared})
	require.NoError(t, err)
	return held.Close
}

func holdProducer(t *testing.T, v *server, topic string) func() {
	held, err := v.raw.CreateProducer(client.ProducerOptions{Topic: topic, SendTimeout: -1})
	require.NoError(t, err)
	return held.Close
}

// At the topic's producer limit, Publish returns a retryable error that names the limit.
func TestPublish_ProducerLimitIsRetryable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	v.setPolicy(topic, "maxProducers", 1)
	release := holdProducer(t, v, topic)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	err := p.Publish(testContext(t), settle.Message{Body: []byte("m")})
	require.ErrorContains(t, err, "maxProducersPerTopic")
	assert.False(t, settle.IsPermanent(err))
	release()
	assert.NoError(t, p.Publish(testContext(t), settle.Message{Body: []byte("m")}))
}

// A rejected token is a ConfigError. It is not permanent, because no message caused it.
func TestPublish_RejectedTokenIsConfigError(t *testing.T) {
	services.Extended(t)
	b := brokerAt(t, func(c *Config) { c.Token = "old" }, mockServer(t, authRejected))
	err := (&Publisher{Broker: b, Topic: "orders"}).Publish(testContext(t), settle.Message{})
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Contains(t, config.Fix, "Token")
	assert.False(t, settle.IsPermanent(err))
}

// A TokenSource that returns an error or panics produces a temporary ConfigError.
func TestOpen_TokenSourceFailureIsTemporary(t *testing.T) {
	services.Extended(t)
	for wantText, fail := range map[string]func() (string, error){
		errFault.Error():              func() (string, error) { return "", errFault },
		"Config.TokenSource panicked": func() (string, error) { panic("no vault") },
	} {
		var fails atomic.Bool
		b := brokerAt(t, func(c *Config) {
			c.TokenSource = func() (string, error) {
				if fails.Load() {
					return fail()
				}
				return "token", nil
			}
		}, mockServer(t, connected)+","+mockServer(t, connected))
		fails.Store(true)
		_, err := (&Subscription{Broker: b, Topic: "orders", SubscriptionName: subscriptionName}).Open(context.Background(),
			settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: quiet, Notify: func(settle.Notice) {}})
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		assert.True(t, config.Transient)
		assert.ErrorContains(t, err, wantText)
	}
}
