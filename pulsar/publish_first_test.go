package pulsar

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// failingLookups returns a proxy that fails the first n lookups with the code, and its lookup count.
func failingLookups(v *server, code uint64, n int64) (mockProxy, *atomic.Int64) {
	lookups := new(atomic.Int64)
	edit := func(kind uint64, response []byte) []byte {
		if kind != commandLookUpAnswer || lookups.Add(1) > n {
			return response
		}
		return withNumber(withNumber(response, foundState, foundFailed), foundError, code)
	}
	return mockProxy{to: v, edit: edit}, lookups
}

func TestFirstPublish_WaitsUntilBrokerIsReady(t *testing.T) {
	t.Parallel()
	for name, code := range map[string]uint64{
		"ServiceNotReady": serviceNotReady,
		"MetadataError":   metadataError,
		"TooManyRequests": tooManyRequests,
	} {
		t.Run(name, func(t *testing.T) {
			if name != "ServiceNotReady" {
				services.Extended(t)
			}
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			proxy, _ := failingLookups(v, code, 3)
			b := v.broker(func(c *Config) {
				c.URL = proxy.listen(t)
				c.OperationTimeout = time.Minute
			})
			publish(t, &Publisher{Broker: b, Topic: topic}, "one", "two")
			got, err := v.readAll(topic)
			require.NoError(t, err)
			assert.Len(t, got, 2)
		})
	}
}

func TestFirstPublish_SurvivesClosedConnection(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	var producers atomic.Int64
	proxy := mockProxy{to: v, edit: func(kind uint64, response []byte) []byte {
		if kind == commandProducerAnswer && producers.Add(1) == 1 {
			return []byte{0xff} // the library closes the connection, because it cannot parse this
		}
		return response
	}}
	b := v.broker(func(c *Config) {
		c.URL = proxy.listen(t)
		c.OperationTimeout = time.Minute
	})
	publish(t, &Publisher{Broker: b, Topic: topic}, "one")
	assert.EqualValues(t, 2, producers.Load())
}

// A misconfigured topic is never ready. It must not block a caller without a deadline, or delay
// every later call.
func TestFirstPublish_StopsWaitingAfterOperationTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	proxy, lookups := failingLookups(v, metadataError, math.MaxInt64)
	b := v.broker(func(c *Config) { c.URL = proxy.listen(t) })
	p := &Publisher{Broker: b, Topic: topic}
	err := p.Publish(context.Background(), settle.Message{})
	require.ErrorContains(t, err, "MetadataError")
	assert.False(t, settle.IsPermanent(err))
	assert.NotErrorIs(t, err, settle.ErrUnconfirmed)
	assert.LessOrEqual(t, lookups.Load(), int64(8), "the retries back off")

	lookups.Store(0)
	require.ErrorContains(t, p.Publish(context.Background(), settle.Message{}), "MetadataError")
	assert.EqualValues(t, 1, lookups.Load())
}
