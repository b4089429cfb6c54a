package kafka

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/settlemq/settle"
)

func TestClientOptions_OverriddenOnesFailValidation(t *testing.T) {
	t.Parallel()
	type offsets = map[string]map[int32]kgo.Offset
	seeds := newCluster(t).seeds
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
		"KeepControlRecords.*markers":                     kgo.KeepControlRecords(),
		"DefaultProduceTopic.*Publisher.Topic":            kgo.DefaultProduceTopic("orders"),
		"WithContext.*Broker.Close":                       kgo.WithContext(context.Background()),
	} {
		assert.Regexp(t, want, rejectionOf(t, Config{Brokers: seeds, ClientOptions: []kgo.Opt{option}}))
	}
}

// rejectionOf returns the text of the ConfigError that New returns for config.
func rejectionOf(t *testing.T, config Config) string {
	b, err := New(config)
	if err == nil {
		_ = b.Close(t.Context())
	}
	assert.ErrorAs(t, err, new(*settle.ConfigError))
	return fmt.Sprint(err)
}

func TestClientOptions_CannotReplaceTLSOrSASL(t *testing.T) {
	t.Parallel()
	seeds := newCluster(t).seeds
	for _, option := range []kgo.Opt{kgo.DialTLSConfig(nil), kgo.DialTLS(), kgo.Dialer(new(net.Dialer).DialContext)} {
		assert.Contains(t, rejectionOf(t, Config{Brokers: seeds, TLS: &tls.Config{}, ClientOptions: []kgo.Opt{option}}), "TLS")
	}
	other := []kgo.Opt{kgo.SASL(scram.Auth{User: "u", Pass: "p"}.AsSha512Mechanism()), kgo.DialTLS()}
	assert.Contains(t, rejectionOf(t, Config{Brokers: seeds, SASL: Plain, Username: "u", Password: "p", ClientOptions: other}), "kgo.SASL")

	b, err := New(Config{Brokers: seeds, ClientOptions: other})
	require.NoError(t, err, "each may be set in one place")
	assert.NoError(t, b.Close(t.Context()))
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
