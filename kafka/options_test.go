package kafka

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
)

func TestClientOptions_OverriddenOnesWarnAndKeepWorking(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	type offsets = map[string]map[int32]kgo.Offset
	var all []kgo.Opt
	for want, option := range map[string]kgo.Opt{
		"ConsumeResetOffset.*Subscription.FromNow":        kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
		"ConsumeStartOffset.*Subscription.Replay":         kgo.ConsumeStartOffset(kgo.NewOffset().AfterMilli(1)),
		"AdjustFetchOffsetsFn.*Subscription.Replay":       kgo.AdjustFetchOffsetsFn(func(context.Context, offsets) (offsets, error) { return nil, nil }),
		"OnOffsetsFetched.*Subscription.On":               kgo.OnOffsetsFetched(func(context.Context, *kgo.Client, *kmsg.OffsetFetchResponse) error { return nil }),
		"Balancers.*Subscription.Protocol":                kgo.Balancers(kgo.RangeBalancer()),
		"SessionTimeout.*Subscription.SessionTimeout":     kgo.SessionTimeout(time.Minute),
		"HeartbeatInterval.*Subscription.SessionTimeout":  kgo.HeartbeatInterval(2 * time.Second),
		"RebalanceTimeout.*Subscription.RebalanceTimeout": kgo.RebalanceTimeout(time.Hour),
		"AutoCommitInterval.*Subscription.CommitInterval": kgo.AutoCommitInterval(time.Second),
		"KeepControlRecords.*remove":                      kgo.KeepControlRecords(),
		"DefaultProduceTopic.*Publisher.Topic":            kgo.DefaultProduceTopic("orders"),
		"WithContext.*Broker.Close":                       kgo.WithContext(context.Background()),
	} {
		_, log := c.connect("", Config{ClientOptions: []kgo.Opt{option}}, "")
		assert.Regexp(t, want, log.String())
		assert.Equal(t, 1, strings.Count(log.String(), "client option ignored"), want)
		all = append(all, option)
	}
	s := c.subscription(1)
	s.Broker = c.broker(func(config *Config) { config.ClientOptions = all })
	c.fill(s.Topic, 0, 0, 2)
	c.serve(s, settle.Options{}, acknowledge).awaitSettled(2)
}

func TestClientOptions_RejectedOnesNameTheirReplacement(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	for want, option := range map[string]kgo.Opt{
		"Subscription.Group":          kgo.ConsumerGroup(c.group()),
		"Subscription.Topic":          kgo.ConsumeTopics(uniqueName()),
		"Subscription.CommitInterval": kgo.DisableAutoCommit(),
		"Subscription.On":             kgo.OnPartitionsLost(func(context.Context, *kgo.Client, map[string][]int32) {}),
	} {
		_, err := New(Config{Brokers: c.seeds, ClientOptions: []kgo.Opt{option}})
		assert.ErrorContains(t, err, want)
	}
}
