package pulsar

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// runOnce runs a source until it opens or fails to start, and returns the error of Run.
func runOnce(t testing.TB, s settle.Source, options settle.Options, start time.Duration) error {
	t.Helper()
	rt := &settle.Runtime{Logger: quiet, StartTimeout: start}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	rt.Observer = observer{noticed: func(n settle.Notice) {
		if n.Kind == settle.NoticeOpened {
			cancel()
		}
	}}
	rt.Handle(s, ack, options)
	result := make(chan error, 1)
	go func() { result <- rt.Run(ctx) }()
	return receive(t, result)
}

// requireConfigError runs a source that must fail to start with a complete ConfigError, and returns
// that error.
func requireConfigError(t testing.TB, s settle.Source, options settle.Options) *settle.ConfigError {
	t.Helper()
	start := time.Now()
	err := runOnce(t, s, options, time.Minute)
	require.Error(t, err, "the source opened")
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	for _, part := range []string{config.Source, config.Reason, config.Fix} {
		assert.NotEmpty(t, part, "%v", config)
	}
	if took := time.Since(start); took > 5*time.Second {
		t.Logf("the start took %v to fail: %v", took, err)
	}
	return config
}

func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

// observer calls the functions that are set.
type observer struct {
	received func(*settle.Delivery)
	settled  func(settle.Settled)
	noticed  func(settle.Notice)
}

func (o observer) Received(ctx context.Context, d *settle.Delivery) context.Context {
	if o.received != nil {
		o.received(d)
	}
	return ctx
}

func (o observer) Settled(_ context.Context, s settle.Settled) {
	if o.settled != nil {
		o.settled(s)
	}
}

func (o observer) Noticed(n settle.Notice) {
	if o.noticed != nil {
		o.noticed(n)
	}
}

func TestNew_RejectsInvalidConfig(t *testing.T) {
	good := "pulsar://127.0.0.1:6650"
	for name, c := range map[string]struct {
		config  Config
		setting string
	}{
		"no URL":           {Config{}, "URL"},
		"another scheme":   {Config{URL: "amqp://127.0.0.1"}, "URL"},
		"a password":       {Config{URL: "pulsar://me:secret@host"}, "URL"},
		"TLS without ssl":  {Config{URL: good, TLS: tlsConfig()}, "TLS"},
		"two tokens":       {Config{URL: good, Token: "a", TokenSource: func() (string, error) { return "b", nil }}, "Authentication"},
		"not the client's": {Config{URL: good, Authentication: "password"}, "Authentication"},
		"a silent source":  {Config{URL: good, TokenSource: func() (string, error) { return "", assert.AnError }}, ""},
		"timeout":          {Config{URL: good, OperationTimeout: -1}, "OperationTimeout"},
		"connect timeout":  {Config{URL: good, ConnectTimeout: -time.Second}, "ConnectTimeout"},
		"keep-alive":       {Config{URL: good, KeepAlive: time.Millisecond}, "KeepAlive"},
	} {
		t.Run(name, func(t *testing.T) {
			b, err := New(c.config)
			require.Nil(t, b)
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.Equal(t, c.setting, config.Setting)
			assert.NotContains(t, err.Error(), "secret")
		})
	}
}

// Invalid settings fail validation without a connection to a broker.
func TestSubscription_RejectsInvalidSettings(t *testing.T) {
	b := brokerAt(t, nil, unusedAddress(t))
	capped := settle.Options{MaxAttempts: 3, DeadLetter: "dead"}
	sub := func(change func(*Subscription)) *Subscription {
		s := &Subscription{Broker: b, Topic: "orders", SubscriptionName: "billing"}
		change(s)
		return s
	}
	for name, c := range map[string]struct {
		change  func(*Subscription)
		options settle.Options
		setting string
	}{
		"no broker":        {func(s *Subscription) { s.Broker = nil }, settle.Options{}, "Broker"},
		"no name":          {func(s *Subscription) { s.SubscriptionName = "" }, settle.Options{}, "SubscriptionName"},
		"no topic":         {func(s *Subscription) { s.Topic = "" }, settle.Options{}, "Topic"},
		"topic and topics": {func(s *Subscription) { s.Topics = []string{"x"} }, settle.Options{}, "Topics"},
		"a topic twice": {func(s *Subscription) {
			s.Topic = ""
			s.Topics = []string{"x", "public/default/x"}
		}, settle.Options{}, "Topics"},
		"no such name":         {func(s *Subscription) { s.Topic = "a/b" }, settle.Options{}, "Topic"},
		"a topic that forgets": {func(s *Subscription) { s.Topic = "non-persistent://public/default/x" }, settle.Options{}, "Topic"},
		"pattern and topic":    {func(s *Subscription) { s.TopicPattern = "x.*" }, settle.Options{}, "TopicPattern"},
		"invalid pattern": {func(s *Subscription) {
			s.Topic = ""
			s.TopicPattern = "*-orders"
		}, settle.Options{}, "TopicPattern"},
		"interval alone": {func(s *Subscription) { s.DiscoveryInterval = time.Second }, settle.Options{}, "DiscoveryInterval"},
		"negative interval": {func(s *Subscription) {
			s.Topic = ""
			s.TopicPattern = "x.*"
			s.DiscoveryInterval = -1
		}, settle.Options{}, "DiscoveryInterval"},
		"single active Shared": {func(s *Subscription) { s.SingleActive = true }, settle.Options{}, "SingleActive"},
		"broadcast delays": {func(s *Subscription) {
			s.Broadcast = true
			s.DurableDelays = true
		}, settle.Options{}, "DurableDelays"},
		"Exclusive delays": {func(s *Subscription) {
			s.Type = Exclusive
			s.DurableDelays = true
		}, settle.Options{}, "DurableDelays"},
		"Failover delays": {func(s *Subscription) {
			s.Type = Failover
			s.DurableDelays = true
		}, settle.Options{}, "DurableDelays"},
		"broadcast copies": {func(s *Subscription) {
			s.Broadcast = true
			s.CountedCopies = true
		}, settle.Options{}, "CountedCopies"},
		"no such type":        {func(s *Subscription) { s.Type = 9 }, settle.Options{}, "Type"},
		"a nack that panics":  {func(s *Subscription) { s.RetryDelay = 2 }, settle.Options{}, "RetryDelay"},
		"a nack that spins":   {func(s *Subscription) { s.RetryDelay = 5 * time.Microsecond }, settle.Options{}, "RetryDelay"},
		"a nack too late":     {func(s *Subscription) { s.RetryDelay = time.Minute }, settle.Options{}, "RetryDelay"},
		"a delay under zero":  {func(s *Subscription) { s.RetryDelay = -1 }, settle.Options{}, "RetryDelay"},
		"a timeout too short": {func(s *Subscription) { s.AckTimeout = 100 * time.Millisecond }, settle.Options{}, "AckTimeout"},
		"a timeout under delay": {func(s *Subscription) {
			s.AckTimeout = 2 * time.Second
			s.RetryDelay = time.Second
		}, settle.Options{}, "AckTimeout"},
		"a handler's too long":  {func(s *Subscription) { s.AckTimeout = time.Second }, settle.Options{Timeout: time.Second}, "Timeout"},
		"holds under zero":      {func(s *Subscription) { s.MaxHeld = -1 }, settle.Options{}, "MaxHeld"},
		"a queue beyond memory": {func(s *Subscription) { s.ReceiverQueue = 1 << 40 }, settle.Options{}, "ReceiverQueue"},
		"a name of old":         {func(s *Subscription) { s.Topic = "persistent://public/cluster/default/x" }, settle.Options{}, "Topic"},
		"queue under zero":      {func(s *Subscription) { s.ReceiverQueue = -1 }, settle.Options{}, "ReceiverQueue"},
		"chunks under zero":     {func(s *Subscription) { s.ChunkWait = -1 }, settle.Options{}, "ChunkWait"},
		"a cap alone":           {func(*Subscription) {}, settle.Options{MaxAttempts: 3}, "DeadLetter"},
		"dead letters to self":  {func(*Subscription) {}, settle.Options{MaxAttempts: 3, DeadLetter: "persistent://public/default/orders"}, "DeadLetter"},
		"to a partition of it":  {func(*Subscription) {}, settle.Options{MaxAttempts: 3, DeadLetter: "orders-partition-1"}, "DeadLetter"},
		"a bad dead letter":     {func(*Subscription) {}, settle.Options{MaxAttempts: 3, DeadLetter: "a/b"}, "DeadLetter"},
		"a cap on Exclusive":    {func(s *Subscription) { s.Type = Exclusive }, capped, "MaxAttempts"},
		"a cap on Failover":     {func(s *Subscription) { s.Type = Failover }, capped, "MaxAttempts"},
	} {
		t.Run(name, func(t *testing.T) {
			assert.Equal(t, c.setting, requireConfigError(t, sub(c.change), c.options).Setting)
		})
	}
}

// AckTimeout runs while a batch fills. A BatchWait that is too long would make messages time out
// repeatedly, so it fails validation.
func TestSubscription_BatchWaitMustFitAckTimeout(t *testing.T) {
	s := &Subscription{Broker: brokerAt(t, nil, unusedAddress(t)), Topic: "orders", SubscriptionName: "billing", AckTimeout: 3 * time.Second}
	for wait, refused := range map[time.Duration]bool{0: false, time.Second: false, 2 * time.Second: true, time.Hour: true} {
		err := s.Check(settle.Registration{Batch: 10, BatchWait: wait, Timeout: time.Second})
		if !refused {
			assert.NoError(t, err, wait)
			continue
		}
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config, wait)
		assert.Equal(t, "BatchWait", config.Setting)
		assert.Contains(t, config.Fix, "AckTimeout")
	}
}

// If the broker permanently rejects a subscription, the start fails immediately with a ConfigError
// that gives the fix.
func TestOpen_BrokerRejectionIsConfigError(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	capped := settle.Options{MaxAttempts: 3, DeadLetter: topic + "-dead"}
	t.Cleanup(func() { v.remove(topic+"-dead", 0) })

	t.Run("a wrong token", func(t *testing.T) {
		b := v.broker(func(c *Config) { c.Token = "not-a-token" })
		config := requireConfigError(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, settle.Options{})
		assert.Contains(t, config.Fix, "check Config.Token")
		assert.NotContains(t, config.Error(), "not-a-token")
		b = v.broker(func(c *Config) { c.Token = "" })
		config = requireConfigError(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, settle.Options{})
		assert.Contains(t, config.Fix, "set Config.Token")
	})
	t.Run("no rights", func(t *testing.T) {
		b := v.broker(func(c *Config) { c.Token = services.PulsarGuestToken(t) })
		config := requireConfigError(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, settle.Options{})
		assert.Contains(t, config.Fix, `"consume"`)
	})
	t.Run("rights to consume alone", func(t *testing.T) {
		v.do(http.MethodPost, path(topic)+"/permissions/guest", []string{"consume"})
		b := v.broker(func(c *Config) { c.Token = services.PulsarGuestToken(t) })
		assert.NoError(t, runOnce(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, settle.Options{}, time.Minute))
		config := requireConfigError(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, capped)
		assert.Equal(t, "DeadLetter", config.Setting)
		assert.Contains(t, config.Fix, `"produce"`)
		config = requireConfigError(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, settle.Options{})
		assert.Equal(t, "CountedCopies", config.Setting)
	})
	t.Run("no such tenant", func(t *testing.T) {
		requireConfigError(t, &Subscription{Broker: v.broker(), Topic: "nobody/nothing/orders", SubscriptionName: subscriptionName}, settle.Options{})
	})
	t.Run("no such namespace", func(t *testing.T) {
		requireConfigError(t, &Subscription{Broker: v.broker(), Topic: "public/nothing/orders", SubscriptionName: subscriptionName}, settle.Options{})
	})
	t.Run("a dead letter without a namespace", func(t *testing.T) {
		config := requireConfigError(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, settle.Options{MaxAttempts: 3, DeadLetter: "public/nothing/dead"})
		assert.Equal(t, "DeadLetter", config.Setting)
	})
	t.Run("a terminated dead letter", func(t *testing.T) {
		ended := v.topic(0, subscriptionName)
		v.do(http.MethodPost, path(ended)+"/terminate", nil)
		config := requireConfigError(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, settle.Options{MaxAttempts: 3, DeadLetter: ended})
		assert.Equal(t, "DeadLetter", config.Setting)
	})
	t.Run("a type that the topic does not allow", func(t *testing.T) {
		strict := v.topic(0, subscriptionName)
		v.setPolicy(strict, "subscriptionTypesEnabled", []string{"Exclusive"})
		config := requireConfigError(t, &Subscription{Broker: v.broker(), Topic: strict, SubscriptionName: subscriptionName}, settle.Options{})
		assert.Contains(t, config.Fix, "subscriptionTypesEnabled")
	})
	t.Run("another type is connected", func(t *testing.T) {
		other, err := v.raw.Subscribe(client.ConsumerOptions{Topic: topic, SubscriptionName: subscriptionName, Type: client.Failover})
		require.NoError(t, err)
		defer other.Close()
		config := requireConfigError(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, settle.Options{})
		assert.Contains(t, config.Reason, "another type")
	})
}

// An Exclusive subscription that already has a consumer is retried until that consumer leaves.
func TestExclusive_WaitsForOtherConsumerToLeave(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	other, err := v.raw.Subscribe(client.ConsumerOptions{Topic: topic, SubscriptionName: subscriptionName, Type: client.Exclusive})
	require.NoError(t, err)
	s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: Exclusive}
	leave := sync.OnceFunc(other.Close)
	defer leave()
	var busy atomic.Bool
	j := newJournal()
	run(t, j, s, ack, settle.Options{}, func(rt *settle.Runtime) {
		rt.StartTimeout = time.Hour
		rt.Observe(observer{noticed: func(n settle.Notice) {
			if n.Kind == settle.NoticeFailed && strings.Contains(n.Err.Error(), "ConsumerBusy") {
				busy.Store(true)
				leave()
			}
		}})
	})
	assert.True(t, busy.Load(), "the session opened while the other consumer was connected")
}

func TestOpen_RetriesUntilStartTimeout(t *testing.T) {
	address := unusedAddress(t)
	synctest.Test(t, func(t *testing.T) { // the clock stands still during a dial
		const timeout = 10 * time.Second
		s := &Subscription{Broker: brokerAt(t, nil, address), Topic: "orders", SubscriptionName: subscriptionName}
		start := time.Now()
		err := runOnce(t, s, settle.Options{}, timeout)
		require.Error(t, err)
		require.Regexp(t, "dial tcp "+regexp.QuoteMeta(address)+": .*connection refused", err.Error())
		assert.GreaterOrEqual(t, time.Since(start), timeout)
	})
}

// The network drops all traffic. Open returns at its deadline, and TestMain checks that the
// abandoned attempt leaks no goroutine.
func TestOpen_TimesOutOnUnresponsiveNetwork(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	line := faults.Proxy(t, v.url)
	b := v.broker(func(c *Config) {
		c.URL = line.URL()
		c.OperationTimeout = time.Second
		c.KeepAlive = time.Second
	})
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}
	require.NoError(t, runOnce(t, s, settle.Options{}, time.Minute), "while the network is good")
	line.Blackhole()
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	result := make(chan error, 1)
	go func() {
		_, err := s.Open(ctx, settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: quiet, Notify: func(settle.Notice) {}})
		result <- err
	}()
	assert.ErrorIs(t, receive(t, result), context.DeadlineExceeded)
	line.Restore()
}

// A subscribe request succeeds after its caller has timed out. The consumer is closed, because on
// an Exclusive subscription it would lock out every other.
func TestOpen_ClosesLateConsumer(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	ctx, cancel := context.WithCancelCause(testContext(t))
	defer cancel(nil)
	held, release := context.WithCancel(t.Context())
	defer release()
	proxy := mockProxy{to: v, edit: func(kind uint64, response []byte) []byte {
		if kind == commandSuccess {
			cancel(context.DeadlineExceeded)
			<-held.Done()
		}
		return response
	}}
	b := v.broker(func(c *Config) { c.URL = proxy.listen(t) })
	s := &settings{Subscription: &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Exclusive}}
	s.reg = settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: quiet, Notify: func(settle.Notice) {}}
	require.NoError(t, s.check())
	at, err := b.reach(context.Background())
	require.NoError(t, err)
	late := newConsumer(s, at, "late")
	_, err = s.subscribe(ctx, at, func() (client.ConsumerOptions, error) {
		return late.options(s.topics[0], client.SubscriptionPositionEarliest), nil
	})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	hasConsumers := func(n int) bool {
		now, err := v.stats(topic, 0)
		return err == nil && len(now.Subscriptions[subscriptionName].Consumers) == n
	}
	await(t, "the late consumer did not connect", func() bool { return hasConsumers(1) })
	release()
	await(t, "the late consumer did not disconnect", func() bool { return hasConsumers(0) })
}

func TestPublisher_RejectsInvalidSettingsAndMessages(t *testing.T) {
	b := brokerAt(t, nil, unusedAddress(t))
	for setting, p := range map[string]*Publisher{
		"Broker":      {Topic: "t"},
		"Batch":       {Broker: b, Topic: "t", Batch: -1},
		"BatchDelay":  {Broker: b, Topic: "t", BatchDelay: -1},
		"Window":      {Broker: b, Topic: "t", Window: -1},
		"Chunks":      {Broker: b, Topic: "t", Batch: 2, Chunks: true},
		"BatchByKey":  {Broker: b, Topic: "t", BatchByKey: true}, // without Batch
		"Compression": {Broker: b, Topic: "t", Compression: 99},  // the client library panics
	} {
		var config *settle.ConfigError
		require.ErrorAs(t, p.Publish(context.Background(), settle.Message{}), &config)
		assert.Equal(t, setting, config.Setting)
	}
	var config *settle.ConfigError
	require.ErrorAs(t, (&Publisher{Broker: b, Topic: "t", Chunks: true, Window: 3}).Publish(context.Background(), settle.Message{}), &config)
	assert.Equal(t, "Window", config.Setting, "a message may have more chunks than the window holds")
	require.ErrorAs(t, (&Publisher{Broker: b, Topic: "t", BatchDelay: time.Second}).Publish(context.Background(), settle.Message{}), &config)
	assert.Equal(t, "BatchDelay", config.Setting, "BatchDelay requires Batch")
	for _, p := range []*Publisher{{Broker: b, Topic: "t", Window: 1 << 40}, {Broker: b, Topic: "t", Batch: 1 << 40}} {
		require.ErrorAs(t, p.Publish(context.Background(), settle.Message{}), &config, "the setting would exhaust memory")
	}
	p := &Publisher{Broker: b}
	later := time.Now().Add(time.Hour)
	for reason, m := range map[string]Message{
		"no destination":                      {},
		"invalid topic":                       {Message: settle.Message{To: "a/b"}},
		"Priority":                            {Message: settle.Message{To: "t", Priority: 1}},
		"Unique":                              {Message: settle.Message{To: "t", Unique: settle.Unique{Key: "k"}}},
		"negative":                            {Message: settle.Message{To: "t", Delay: -1}},
		"both":                                {Message: settle.Message{To: "t", Delay: 1}, DeliverAt: later},
		`header "x" has the unsupported type`: {Message: settle.Message{To: "t", Headers: settle.Headers{"x": []string{"a"}}}},
		"is reserved":                         {Message: settle.Message{To: "t", Headers: settle.Headers{PropertyFor: "billing"}}},
	} {
		err := p.Send(context.Background(), m)
		require.ErrorContains(t, err, reason)
		assert.True(t, settle.IsPermanent(err), reason)
	}
}

func TestToProperties_FormatsHeadersAsText(t *testing.T) {
	properties, err := toProperties(settle.Headers{"text": "a", "bytes": []byte("b"), "number": int64(3), "truth": true, "part": 1.5})
	require.NoError(t, err)
	assert.Equal(t, map[string]string{"text": "a", "bytes": "b", "number": "3", "truth": "true", "part": "1.5"}, properties)
	properties, err = toProperties(nil)
	require.NoError(t, err)
	assert.Nil(t, properties)
}

func TestConfigError_NamesSourceAndSetting(t *testing.T) {
	s := &Subscription{Broker: brokerAt(t, nil, unusedAddress(t)), Topics: []string{"orders", "shop/eu/returns"}, SubscriptionName: "billing", Type: Exclusive}
	config := requireConfigError(t, s, settle.Options{MaxAttempts: 3, DeadLetter: "dead"})
	text := config.Error()
	assert.True(t, strings.HasPrefix(text, `pulsar: subscription "billing" on "orders, shop/eu/returns": MaxAttempts: `), text)
	assert.Contains(t, text, "CountedCopies")
	assert.Equal(t, "Exclusive", Exclusive.String())
	assert.Equal(t, "Type(9)", Type(9).String())
}

func TestSubscription_JobTimeoutMustFitAckTimeout(t *testing.T) {
	s := &Subscription{Broker: brokerAt(t, nil, unusedAddress(t)), Topic: "orders", SubscriptionName: "billing", AckTimeout: time.Minute}
	r := settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Timeout: time.Second, JobTimeout: 59 * time.Second}
	require.NoError(t, s.Check(r))
	r.JobTimeout = time.Minute
	var config *settle.ConfigError
	require.ErrorAs(t, s.Check(r), &config)
	assert.Equal(t, "job.Timeout", config.Setting)
}
