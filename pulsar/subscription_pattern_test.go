package pulsar

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// warnings returns the text of every NoticeWeakened.
func (j *journal) warnings() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	var all []string
	for _, n := range j.notices {
		if n.Kind == settle.NoticeWeakened {
			all = append(all, n.Err.Error())
		}
	}
	return strings.Join(all, "\n")
}

func TestTopicPattern_Parse(t *testing.T) {
	for pattern, namespace := range map[string]string{
		"orders-.*": "public/default", "shop/eu/orders-.*": "shop/eu", "persistent://shop/eu/(orders|returns)-[^/]+": "shop/eu",
	} {
		p, reason := parsePattern(pattern)
		require.Empty(t, reason, pattern)
		assert.Equal(t, namespace, p.namespace)
		assert.True(t, p.name.MatchString("orders-1"), pattern)
		assert.False(t, p.name.MatchString("old-orders-1"), pattern)
	}
	for _, pattern := range []string{"non-persistent://a/b/.*", "shop/.*", "shop/.*/orders", "persistent://.*", "shop/eu/", "a)|(b", "*"} {
		_, reason := parsePattern(pattern)
		assert.NotEmpty(t, reason, pattern)
	}
}

func TestTopicPattern_FollowsTopics(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	space := v.namespace(false, true)
	b := v.broker()
	topic := func(name string) string { return persistent + space + "/" + name }
	send := func(to string, names ...string) {
		publish(t, &Publisher{Broker: b, Topic: topic(to), CreateTopics: true}, names...)
	}
	send("orders-eu", "before the start")
	send("old-orders-eu", "no match")
	j := newJournal()
	release := make(chan struct{})
	s := &Subscription{Broker: b, TopicPattern: topic("orders-.*"), DiscoveryInterval: minDiscoveryInterval, SubscriptionName: subscriptionName, FromNow: true}
	r := run(t, j, s, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		switch string(d.Body) {
		case "slow":
			select {
			case <-release:
			case <-ctx.Done():
			}
		case "poison":
			return settle.DeadLetter(errFault)
		}
		return settle.Ack()
	}, settle.Options{Workers: 2, MaxAttempts: 2, DeadLetter: topic("orders-dead")})
	send("orders-eu", "slow")
	await(t, "the first topic is not consumed", func() bool { return len(j.attemptsOf("slow")) == 1 })

	v.do(http.MethodPut, path(topic("orders-us"))+"/partitions", 2)
	t.Cleanup(func() { v.remove(topic("orders-us"), 2) })
	send("orders-us", "a", "b", "poison")
	await(t, "the new topic is not consumed", func() bool { return j.ackedOf([]string{"a", "b"}) == 2 && j.settlements("poison") == 1 })
	close(release)
	await(t, "the running handler was disturbed", func() bool { return j.ackedOf([]string{"slow"}) == 1 })
	assert.Equal(t, 1, j.noticeCount(settle.NoticeOpened))
	letters, _, err := deadletter.List(testContext(t), s.DeadLetters(topic("orders-dead")), deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 1)
	assert.Equal(t, topic("orders-us"), letters[0].To)
	await(t, "the depth is not zero", func() bool {
		depth, err := s.Depth(testContext(t), topic("orders-dead"))
		require.NoError(t, err)
		return depth.Ready != nil && *depth.Dead == 1
	})

	v.remove(topic("orders-eu"), 0)
	await(t, "the session does not reopen", func() bool { return j.noticeCount(settle.NoticeOpened) > 1 })
	send("orders-us", "last")
	await(t, "the remaining topic is not consumed", func() bool { return j.ackedOf([]string{"last"}) == 1 })
	r.stop()
	topics, err := b.Topics(testContext(t), space)
	require.NoError(t, err)
	assert.Equal(t, []string{topic("old-orders-eu"), topic("orders-dead"), topic("orders-us")}, topics, "the deleted topic is not created again")
	assert.Equal(t, []int{1}, j.attemptsOf("poison"), "the dead-letter topic matches, but is not consumed")
	assert.Empty(t, j.attemptsOf("no match"))
	assert.Empty(t, j.attemptsOf("before the start"))
}

func TestTopicPattern_StartsWithoutTopics(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	space := v.namespace(false, true)
	b := v.broker()
	j := newJournal()
	c := open(t, &Subscription{Broker: b, TopicPattern: space + "/.*", DiscoveryInterval: minDiscoveryInterval, SubscriptionName: subscriptionName, Broadcast: true}, j)
	assert.Contains(t, j.warnings(), "matches no topic yet")
	publish(t, &Publisher{Broker: b, Topic: space + "/first", CreateTopics: true}, "m")
	assert.Equal(t, "m", string(take(t, c, 1)[0].Body))

	guest := v.broker(func(c *Config) { c.Token = services.PulsarGuestToken(t) })
	config := requireConfigError(t, &Subscription{Broker: guest, TopicPattern: space + "/.*", SubscriptionName: subscriptionName}, settle.Options{})
	assert.Equal(t, "TopicPattern", config.Setting)
	assert.Contains(t, config.Fix, `"consume"`)
	_, err := b.Topics(testContext(t), "public")
	assert.ErrorContains(t, err, "invalid namespace")
}

func TestTopic_WarnsAboutPatternOrList(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for suffix, setting := range map[string]string{"-.*": "Subscription.TopicPattern", ",returns": "Subscription.Topics", ".eu": ""} {
		topic := newName() + suffix
		j := newJournal()
		t.Cleanup(func() { v.remove(topic, 0) })
		open(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, j)
		assert.Contains(t, j.warnings(), setting)
		assert.Equal(t, setting == "", j.warnings() == "", topic)
	}
}

func TestBroadcast_ReachesEveryInstance(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(2, "")
	p := &Publisher{Broker: v.broker(), Topic: topic}
	publish(t, p, "before the start")
	cut, line := v.proxied()
	journals := []*journal{newJournal(), newJournal()}
	var instances []*running
	for i, b := range []*Broker{cut, v.broker()} {
		s := &Subscription{Broker: b, Topic: topic, SubscriptionName: "cache", Broadcast: true}
		instances = append(instances, run(t, journals[i], s, failing(journals[i], map[string]int{"retried": 1}), settle.Options{}))
	}
	everyoneGets := func(names ...string) {
		publish(t, p, names...)
		for _, j := range journals {
			await(t, "an instance misses messages", func() bool { return j.ackedOf(names) == len(names) })
		}
	}
	everyoneGets("a", "b", "retried")
	line.Sever()
	await(t, "the instance does not reconnect", func() bool { return journals[0].noticeCount(settle.NoticeOpened) > 1 })
	assert.Contains(t, journals[0].warnings(), "broadcast subscription reopened")
	everyoneGets("c", "d")
	for i, j := range journals {
		instances[i].stop()
		assert.Empty(t, j.attemptsOf("before the start"))
		assert.Equal(t, []int{1}, j.attemptsOf("a"))
		assert.Equal(t, []int{1, 2}, j.attemptsOf("retried"))
	}
	await(t, "a subscription outlives its instance", func() bool {
		s, err := v.stats(topic, 2)
		return err == nil && len(s.Subscriptions) == 0
	})
}

func TestTopicPattern_SkipsOwnCrashLog(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	space := v.namespace(false, true)
	for _, name := range []string{"orders-eu", "orders-dead", "orders-dead" + crashLogSuffix} {
		v.do(http.MethodPut, path(space+"/"+name), nil)
	}
	set := &settings{
		Subscription: &Subscription{Broker: v.broker(), TopicPattern: space + "/orders-.*", SubscriptionName: subscriptionName},
		reg:          settle.Registration{DeadLetter: space + "/orders-dead", MaxAttempts: 3, MaxCrashes: 3},
	}
	require.NoError(t, set.check())
	topics, err := set.matchingTopics(testContext(t))
	require.NoError(t, err)
	assert.Equal(t, []string{persistent + space + "/orders-eu"}, topics)
}
