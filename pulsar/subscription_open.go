package pulsar

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"golang.org/x/sync/errgroup"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file opens a session: it finds a host, prepares the producers for copies, and subscribes.

// open opens a session. It retries briefly if a short-lived subscription is in the way.
func (s *settings) open(ctx context.Context) (settle.Consumer, error) {
	at, err := s.Broker.reach(ctx)
	if err != nil {
		return nil, s.openError("", err)
	}
	if s.pattern != nil {
		if err := s.resolvePattern(ctx); err != nil {
			return nil, err
		}
	}
	s.expectSession()
	if s.openedBefore() {
		if s.pattern == nil && !s.Broadcast {
			s.reportDeleted(ctx, s.topics...)
		}
		for _, topic := range s.topics {
			s.Broker.schemas.forget(topic)
		}
	}
	if err := s.prepareCopies(ctx, at); err != nil {
		return nil, err
	}
	for tries := 1; ; tries++ {
		began := time.Now()
		c, err := s.session(ctx, at)
		if err == nil {
			s.warnOldKeyShared()
			if !s.openedBefore() {
				s.warnLiteralPatterns()
			} else if s.Broadcast {
				s.warn(errBroadcastGap)
			}
			s.opened.Store(s.deadLetter, true)
			for _, topic := range s.topics {
				s.deleted.Delete(topic)
			}
			return c, nil
		}
		if classify(err, permConsume).kind == kindUnavailable {
			err = s.Broker.clientLog.Explain(err, began)
			s.Broker.demote(at)
		}
		// Two conflicts clear by themselves. An enqueuer or another registration subscribes as Shared
		// to create the subscription, and a check for deletion briefly uses our name.
		if !isTypeConflict(err) && !isNameInUse(err) || tries == typeTries || !ctxtime.Sleep(ctx, typePause) {
			return nil, s.openError("", err)
		}
	}
}

const (
	typeTries = 12 // enough for the brief joins of enqueuers that start together
	typePause = 250 * time.Millisecond
)

var errBroadcastGap = errors.New("pulsar: broadcast subscription reopened; messages that were unacknowledged, or published while it was closed, are not delivered")

// warnOldKeyShared warns, once, that on brokers before 4.0 a held message stalls new consumers.
func (s *settings) warnOldKeyShared() {
	if major := s.Broker.major.Load(); s.Type == KeyShared && !s.openedBefore() && major > 0 && major < 4 {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errors.New("pulsar: before Pulsar 4.0, a new KeyShared consumer receives nothing until all earlier messages are acknowledged, " +
			"so one long RetryAfter or parked message stalls new instances, and a rolling deploy can break a key's order; " +
			"upgrade to 4.0, or keep delays short and use Failover for strict order")})
	}
}

// session makes one attempt to subscribe, and starts the session's background goroutines.
func (s *settings) session(ctx context.Context, at *hostClients) (*consumer, error) {
	c := newConsumer(s, at, s.consumerName())
	s.Broker.clientLog.WatchConsumer(c.name, c.closedByBroker)
	s.Broker.clientLog.WatchUnreadable(c.name, func(id string) {
		c.notify(settle.Notice{Kind: settle.NoticeRefused, ID: id, Err: errUnreadable})
	})
	err := c.subscribe(ctx)
	if err == nil {
		err = c.consumeRetries(ctx)
	}
	if err == nil && s.reg.MaxCrashes > 0 {
		err = c.openCrashLog(ctx)
	}
	if err == nil && !s.Broker.addSession(c) {
		err = closedError()
	}
	if err != nil {
		s.Broker.clientLog.UnwatchConsumer(c.name)
		c.end(err)
		c.closeNatives()
		return nil, err
	}
	if len(c.natives) > 0 {
		s.Broker.inspected.Do(func() { clientlib.CheckConsumer(s.Broker.logger, c.natives[0]) })
	}
	c.stalls.reporter = symptom.NewReporter(ctx)
	s.Broker.startCall(func() { c.watchPartitions(partitionsFirst, partitionsEvery) })
	if c.fallback != nil {
		s.Broker.startCall(c.resumeFallback)
	}
	if s.Broadcast {
		s.Broker.start(c.watchGaps)
	}
	if s.pattern != nil {
		s.Broker.startCall(c.discoverTopics)
	}
	return c, nil
}

// subscribe subscribes to all topics concurrently, and returns their errors joined.
func (c *consumer) subscribe(ctx context.Context) error {
	s := c.set
	from := client.SubscriptionPositionEarliest
	// A topic that first matches the pattern when a session reopens was created after the start.
	if s.Broadcast || s.FromNow && (s.pattern == nil || !s.openedBefore()) {
		from = client.SubscriptionPositionLatest
	}
	if s.Type == Failover {
		c.seniority = seniority(ctx)
	}
	c.topics = slices.Clone(s.topics)
	c.natives = make([]client.Consumer, len(c.topics))
	c.parts = make([]int, len(c.topics))
	errs := make([]error, len(c.topics))
	var opening errgroup.Group
	opening.SetLimit(maxSubscribing)
	for i, topic := range c.topics {
		opening.Go(func() error {
			c.natives[i], c.parts[i], errs[i] = c.subscribeTo(ctx, c.clients, topic, from)
			return nil
		})
	}
	_ = opening.Wait() // the errors are in errs
	return errors.Join(errs...)
}

// maxSubscribing is how many topics a session subscribes to concurrently.
const maxSubscribing = 32

// subscribeTo subscribes to one topic. It also returns the number of partitions, which is read first
// so that watchPartitions notices a change in between.
func (c *consumer) subscribeTo(ctx context.Context, at *hostClients, topic string, from client.SubscriptionInitialPosition) (client.Consumer, int, error) {
	var parts int
	native, err := c.set.subscribe(ctx, at, func() (options client.ConsumerOptions, err error) {
		parts, err = c.set.partitions(at, topic)
		options = c.options(topic, from)
		options.PriorityLevel = c.priority(topic, parts)
		return options, err
	})
	if err != nil {
		return nil, 0, err
	}
	return native, parts, nil
}

// priority returns the session's priority level on a topic with the given partition count.
func (c *consumer) priority(topic string, parts int) int {
	if c.set.SingleActive || parts == 0 && partitionOf(topic) < 0 {
		return c.seniority
	}
	return 0
}

// closeAll closes the library's consumers concurrently, skipping nil elements.
func closeAll(natives []client.Consumer) {
	var closing sync.WaitGroup
	for _, native := range natives {
		if native != nil {
			closing.Go(native.Close)
		}
	}
	closing.Wait()
}

// consumerName returns a name that is unique to a session, so that the library's log entries can be
// matched to the session.
func (s *settings) consumerName() string {
	if s.ConsumerName == "" {
		return rand.Text()
	}
	return s.ConsumerName + "-" + rand.Text()
}

var compactionTask = outage.Task{Name: "checking for compaction", Effect: "if the topic is compacted, a counted copy replaces any newer message with its key", Once: true}

// prepareCopies creates the producers for copies, so that an unwritable topic is reported at the
// start. It also creates the subscription that retains the dead letters. A topic that is full or
// unavailable causes only a warning: a message is not acknowledged before its copy is stored.
func (s *settings) prepareCopies(ctx context.Context, at *hostClients) error {
	if s.openedBefore() {
		return nil // on a reopen, a failed copy is reported when it is sent, and consuming continues
	}
	if err := s.tolerate(ctx, "retries wait in the process until their topic accepts them", s.prepareRetries(ctx)); err != nil {
		return err
	}
	if s.deadLetter == "" {
		return nil
	}
	err := s.prepareDeadLetters(ctx, at)
	if isPassing(err) && !s.NoDeadLetterSubscription {
		s.Broker.copySender(s.deadLetter).requireRetainer(s.deadLetterSubscription())
	}
	return s.tolerate(ctx, "dead letters wait in the process until their topic accepts them", err)
}

// tolerate reports a passing fault and returns nil. It returns any other error.
func (s *settings) tolerate(ctx context.Context, effect string, err error) error {
	if ctx.Err() != nil || !s.mayStartDespite(err) {
		return err
	}
	s.warnOutage(effect, err)
	return nil
}

// prepareDeadLetters creates the producer and the subscription of the dead-letter topic.
func (s *settings) prepareDeadLetters(ctx context.Context, at *hostClients) error {
	to, err := s.prepareDestination(ctx, "DeadLetter", s.deadLetter)
	if err != nil {
		return err
	}
	if s.NoDeadLetterSubscription {
		return nil
	}
	var native client.Consumer
	_, err = withAllowedType(deadLetterTypes, func(t Type) (err error) {
		native, err = s.subscribe(ctx, at, func() (client.ConsumerOptions, error) {
			return retainingOptions(s.deadLetter, s.deadLetterSubscription(), t), nil
		})
		return err
	})
	switch {
	case err == nil:
		s.Broker.start(native.Close)
	case !isConsumerBusy(err):
		return s.openError("DeadLetterSubscription", err)
	}
	to.addRetainer(s.deadLetterSubscription())
	return nil
}

// prepareRetries creates the producers for counted copies, and rejects a consumed topic that is compacted.
func (s *settings) prepareRetries(ctx context.Context) error {
	setting := s.copySetting()
	if setting == "" {
		return nil
	}
	if s.retryTopic != "" {
		_, err := s.prepareDestination(ctx, setting, s.retryTopic)
		return err
	}
	var check outage.Check
	for _, topic := range s.topics {
		if _, err := s.Broker.copySender(topic).ready(ctx); err != nil {
			return s.openError(setting, &permissionError{permProduce, err})
		}
		compacted, err := s.Broker.subscribed(ctx, topic, compactionSubscription)
		if err != nil && !isConsumerBusy(err) { // busy: another process is making the same check
			check.Record(ctx, s.reg.Logger, compactionTask, fmt.Errorf("topic %q: %w", topic, err))
		}
		if compacted {
			return s.invalid(setting, fmt.Sprintf("topic %q is compacted, so a counted copy would replace any newer message with its key", topic),
				"set RetryTopic, or remove "+setting)
		}
	}
	return nil
}

// prepareDestination returns a ready sender for the dead-letter or retry topic, which it gives the
// schemas of the consumed topics. setting names the topic in errors.
func (s *settings) prepareDestination(ctx context.Context, setting, topic string) (*sender, error) {
	incompatible, err := s.seedSchemas(ctx, setting, topic)
	if err != nil {
		return nil, err
	}
	to := s.Broker.copySender(topic)
	if _, err := to.ready(ctx); err != nil {
		return nil, s.openError(setting, err)
	}
	if incompatible != nil {
		return to, s.reportIncompatible(setting, to, incompatible)
	}
	return to, nil
}

// deadLetterSubscription returns the name of the subscription that retains the dead letters.
func (s *Subscription) deadLetterSubscription() string {
	return cmp.Or(s.DeadLetterSubscription, s.SubscriptionName)
}

// retainingOptions returns the options for creating a subscription on a dead-letter topic. A reader of
// the dead letters may be connected with another type. The subscription is then busy, which is fine,
// because it only has to exist.
func retainingOptions(topic, name string, t Type) client.ConsumerOptions {
	none := uint(0)
	return client.ConsumerOptions{
		Topic: topic, SubscriptionName: name, Type: t.native(),
		SubscriptionInitialPosition: client.SubscriptionPositionEarliest, ReceiverQueueSize: 1, MaxReconnectToBroker: &none,
	}
}

// options returns the library's consumer options for one topic of this session.
func (c *consumer) options(topic string, from client.SubscriptionInitialPosition) client.ConsumerOptions {
	s := c.set
	none := uint(0)
	exact := int64(0)
	name := s.SubscriptionName
	mode := client.Durable
	if s.Broadcast {
		name += "-" + c.name
		mode = client.NonDurable
	}
	return client.ConsumerOptions{
		Topic:                       topic,
		SubscriptionName:            name,
		SubscriptionMode:            mode,
		Type:                        s.Type.native(),
		SubscriptionInitialPosition: from,
		Name:                        c.name,
		MessageChannel:              c.messages,
		ReceiverQueueSize:           s.receiverQueue(),
		NackRedeliveryDelay:         s.retryDelay(),
		NackPrecisionBit:            &exact, // otherwise a retry comes too early
		AckWithResponse:             true,
		// Grouping is off: it skips acks with a response, yet polls ten times a second.
		AckGroupingOptions:             &client.AckGroupingOptions{},
		EnableBatchIndexAcknowledgment: true,
		ExpireTimeOfIncompleteChunk:    cmp.Or(s.ChunkWait, defaultChunkWait),
		MaxPendingChunkedMessage:       -1, // no limit: above one, the library silently drops the oldest
		// By default the library has an encrypted message redelivered silently and indefinitely.
		Decryption:           &client.MessageDecryptionInfo{ConsumerCryptoFailureAction: crypto.ConsumerCryptoFailureActionConsume},
		MaxReconnectToBroker: &none,
		BackOffPolicyFunc:    func() backoff.Policy { return c.reconnect() },
		Interceptors:         client.ConsumerInterceptors{c},
		AutoDiscoveryPeriod:  clientlib.Never, // watchPartitions does this instead
		EventListener:        c,
	}
}

// subscribe runs prepare and the library's Subscribe in the background, because they take no context.
// A consumer that is created after ctx has ended is closed.
func (s *settings) subscribe(ctx context.Context, at *hostClients, prepare func() (client.ConsumerOptions, error)) (client.Consumer, error) {
	type result struct {
		native client.Consumer
		err    error
	}
	results := make(chan result)
	started := s.Broker.startCall(func() {
		options, err := prepare()
		var native client.Consumer
		if err == nil {
			native, err = at.consuming.Subscribe(options)
		}
		if classify(err, permConsume).kind != kindUnavailable {
			err = fmt.Errorf("subscription %q on topic %q: %w", options.SubscriptionName, options.Topic, err)
		}
		select {
		case results <- result{native, err}:
		case <-ctx.Done():
			if err == nil {
				native.Close()
			}
		}
	})
	if !started {
		return nil, closedError()
	}
	select {
	case r := <-results:
		return r.native, r.err
	case <-ctx.Done():
		return nil, fmt.Errorf("subscribe timed out: %w", context.Cause(ctx))
	}
}

// openError converts an error from opening a session. An error that would affect every message becomes
// a ConfigError, even if it may be temporary.
func (s *settings) openError(setting string, err error) error {
	if _, ok := errors.AsType[*settle.ConfigError](err); ok {
		return err
	}
	permission := permConsume
	if setting == "DeadLetter" || setting == "RetryTopic" {
		permission = permProduce
	}
	if config := classify(err, permission).configError(s.Name(), setting, err); config != nil {
		return config
	}
	return fmt.Errorf("%s: %w", s.Name(), err)
}
