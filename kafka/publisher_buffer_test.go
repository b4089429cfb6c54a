package kafka

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

func TestPublisher_CarriesNothingOverBetweenCalls(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	p := &Publisher{Broker: c.broker(), Topic: c.topic(1)}
	var want, got []settle.Message
	for i := range 10 {
		text := strconv.Itoa(i)
		want = append(want, settle.Message{ID: text, Key: text, Body: []byte(text), Headers: settle.Headers{"n": text}}, settle.Message{})
	}
	for _, m := range want {
		require.NoError(t, p.Publish(c.ctx(), m))
	}
	for _, r := range c.records(p.Topic) {
		got = append(got, messageOf(deliveryOf(r)))
	}
	assert.Equal(t, want, got)
}

type keepingHook chan *kgo.Record

func (h keepingHook) OnProduceRecordBuffered(r *kgo.Record) { h <- r }

func TestPublisher_LetsHooksKeepRecords(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	kept := make(keepingHook, 1)
	b := c.broker(func(config *Config) { config.ClientOptions = []kgo.Opt{kgo.WithHooks(kept)} })
	p := &Publisher{Broker: b, Topic: c.topic(1)}
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("order")}))
	assert.Equal(t, "order", string((<-kept).Value))
}
