package kafka

import (
	"cmp"
	"reflect"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file checks Config.ClientOptions.

const (
	useStart     = "set Subscription.FromNow, or choose a time with Subscription.Replay"
	useCallbacks = "set Subscription.OnAssigned and OnRevoked"
	useCommits   = "a subscription commits by itself; set Subscription.CommitInterval"
)

// replacements has the fix for each result of unsafeOption that is not simply to remove the option.
var replacements = map[string]string{
	"ConsumerGroup":             "set Subscription.Group instead",
	"ConsumeTopics":             "set Subscription.Topic or Topics instead",
	"ConsumeRegex":              "list the topics in Subscription.Topics instead",
	"DefaultProduceTopicAlways": "set Publisher.Topic instead",
}

// rejectedOptions explains an error of kgo.NewClient. franz-go rejects some options for lack of a group,
// although adding one would not help.
func (b *Broker) rejectedOptions(err error) error {
	reason := b.redact(err).Error()
	switch {
	case strings.Contains(reason, "autocommit options"):
		return invalidConfig("ClientOptions", "the autocommit options of franz-go do not apply", useCommits)
	case strings.Contains(reason, "assigned/revoked/lost"):
		return invalidConfig("ClientOptions", "kgo.OnPartitionsAssigned, OnPartitionsRevoked and OnPartitionsLost do not apply", useCallbacks)
	}
	return invalidConfig("ClientOptions", reason, "correct the option that franz-go names")
}

// checkOptions rejects an option that would break a guarantee, or that this package would override.
func (b *Broker) checkOptions() error {
	if name := unsafeOption(b.client); name != "" {
		return invalidConfig("ClientOptions", "kgo."+name+" conflicts with how this package consumes and publishes", cmp.Or(replacements[name], "remove it"))
	}
	value := b.client.OptValue
	balancers := value(kgo.Balancers).([]kgo.GroupBalancer)
	for _, option := range []struct {
		name string
		set  bool // it differs from the default of franz-go
		hint string
	}{
		{
			"ConsumeResetOffset or kgo.ConsumeStartOffset", // each also sets the other
			value(kgo.ConsumeResetOffset) != kgo.RewindOffset(time.Minute) || value(kgo.ConsumeStartOffset) != kgo.NewOffset().AtStart(),
			"a new group starts with the oldest record; " + useStart,
		},
		{"AdjustFetchOffsetsFn", !reflect.ValueOf(value(kgo.AdjustFetchOffsetsFn)).IsNil(), useStart},
		{"OnOffsetsFetched", !reflect.ValueOf(value(kgo.OnOffsetsFetched)).IsNil(), useCallbacks},
		{
			"Balancers", len(balancers) != 1 || balancers[0].ProtocolName() != "cooperative-sticky",
			"the assignor is cooperative-sticky; set Subscription.Protocol to let the broker assign partitions",
		},
		{"SessionTimeout", value(kgo.SessionTimeout) != 45*time.Second, "set Subscription.SessionTimeout"},
		{"HeartbeatInterval", value(kgo.HeartbeatInterval) != 3*time.Second, "it is a tenth of Subscription.SessionTimeout, and at most 1s"},
		{"RebalanceTimeout", value(kgo.RebalanceTimeout) != time.Minute, "set Subscription.RebalanceTimeout"},
		{"AutoCommitInterval", value(kgo.AutoCommitInterval) != 5*time.Second, useCommits},
		{"KeepControlRecords", value(kgo.KeepControlRecords) == true, "handlers never receive transaction markers"},
		{"DefaultProduceTopic", value(kgo.DefaultProduceTopic) != "", "set Publisher.Topic"},
		{"WithContext", value(kgo.WithContext) != nil, "cancel the context of Run, and then call Broker.Close"},
	} {
		if option.set {
			return invalidConfig("ClientOptions", "kgo."+option.name+" would have no effect", "remove it; "+option.hint)
		}
	}
	return b.checkSecurityOptions()
}

// unsafeOption returns the name of an option of client that would break a guarantee, or "".
func unsafeOption(client *kgo.Client) string {
	for _, name := range []string{"DisableIdempotentWrite", "AllowIdempotentProduceCancellation", "ManualFlushing", "DefaultProduceTopicAlways", "ConsumeRegex"} {
		if client.OptValue(name) == true {
			return name
		}
	}
	for _, name := range []string{"ConsumerGroup", "ShareGroup", "TransactionalID", "InstanceID"} {
		switch value := client.OptValue(name).(type) {
		case string:
			if value != "" {
				return name
			}
		case *string:
			if value != nil {
				return name
			}
		}
	}
	if len(client.GetConsumeTopics()) > 0 {
		return "ConsumeTopics"
	}
	return ""
}
