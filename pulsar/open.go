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
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file opens a session: it reaches the broker, makes what copies need, and
// subscribes.

// open opens a session.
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
	if s.seen() {
		if s.pattern == nil && !s.Broadcast {
			s.tellDeleted(ctx)
		}
		for _, topic := range s.topics {
			s.Broker.schemas.forget(topic)
		}
	}
	if err := s.readyCopies(ctx, at); err != nil {
		return nil, err
	}
	for tries := 1; ; tries++ {
		began := time.Now()
		c, err := s.session(ctx, at)
		if err == nil {
			s.tellWaits()
			if !s.seen() {
				s.warnLiteralPatterns()
			} else if s.Broadcast {
				s.warn(errBroadcastGap)
			}
			s.opened.Store(s.deadLetter, true)
			s.missed.Clear()
			return c, nil
		}
		if classify(err, toConsume).kind == isAway {
			err = s.Broker.clientLog.Explain(err, began)
			s.Broker.doubt(at)
		}
		// Another registration's dead-letter subscription is of type Shared for the moment that it takes to make it, and
		// one that looks whether ours was deleted has its name.
		if !otherType(err) && !said(err, wire.NotAllowed, saidUnstored) || tries == typeTries || !ctxtime.Sleep(ctx, typePause) {
			return nil, s.openError("", err)
		}
	}
}

const (
	typeTries = 4
	typePause = 250 * time.Millisecond
)

var errBroadcastGap = errors.New("pulsar: broadcast subscription reopened; messages that were unacknowledged, or published while it was closed, are not delivered")

// tellWaits tells, once, where a message that waits keeps others from consumers.
func (s *settings) tellWaits() {
	if major := s.Broker.major.Load(); s.Type == KeyShared && !s.seen() && major > 0 && major < 4 {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errors.New("pulsar: before Pulsar 4.0, a new KeyShared consumer receives nothing until all earlier messages are acknowledged, " +
			"so one long RetryAfter or parked message stalls new instances, and a rolling deploy can break a key's order; " +
			"upgrade to 4.0, or keep delays short and use Failover for strict order")})
	}
}

// session subscribes, once.
func (s *settings) session(ctx context.Context, at *link) (*consumer, error) {
	c := newConsumer(s, at, s.consumerName())
	s.Broker.clientLog.WatchConsumer(c.name, func() { c.lose(errCutOff) })
	err := c.subscribe(ctx)
	if err == nil && !s.Broker.open(c) {
		err = closedError()
	}
	if err != nil {
		s.Broker.clientLog.UnwatchConsumer(c.name)
		closeAll(c.natives)
		return nil, err
	}
	if len(c.natives) > 0 {
		s.Broker.inspected.Do(func() { clientlib.CheckConsumer(s.Broker.logger, c.natives[0]) })
	}
	s.Broker.call(func() { c.watchPartitions(partitionsFirst, partitionsEvery) })
	if s.Broadcast {
		s.Broker.start(c.watchGaps)
	}
	if s.pattern != nil {
		s.Broker.call(c.discoverTopics)
	}
	return c, nil
}

// subscribe subscribes to every topic, or returns the error of one.
func (c *consumer) subscribe(ctx context.Context) error {
	s := c.set
	from := client.SubscriptionPositionEarliest
	// A topic that first matches the pattern when a session reopens was created after the start.
	if s.Broadcast || s.FromNow && (s.pattern == nil || !s.seen()) {
		from = client.SubscriptionPositionLatest
	}
	if s.Type == Failover {
		c.seniority = seniority(ctx)
	}
	c.topics = slices.Clone(s.topics)
	c.natives, c.parts = make([]client.Consumer, len(c.topics)), make([]int, len(c.topics))
	errs := make([]error, len(c.topics))
	var opening errgroup.Group
	opening.SetLimit(maxSubscribing)
	for i, topic := range c.topics {
		opening.Go(func() error {
			c.natives[i], c.parts[i], errs[i] = c.subscribeTo(ctx, c.at, topic, from)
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
func (c *consumer) subscribeTo(ctx context.Context, at *link, topic string, from client.SubscriptionInitialPosition) (client.Consumer, int, error) {
	var parts int
	native, err := c.set.subscribe(ctx, at, func() (options client.ConsumerOptions, err error) {
		parts, err = c.set.partitions(at, topic)
		options = c.options(topic, from)
		if c.set.SingleActive || parts == 0 && partitionOf(topic) < 0 {
			options.PriorityLevel = c.seniority
		}
		return options, err
	})
	if err != nil {
		return nil, 0, err
	}
	return native, parts, nil
}

// closeAll closes the library's consumers side by side; nil is none.
func closeAll(natives []client.Consumer) {
	var closing sync.WaitGroup
	for _, native := range natives {
		if native != nil {
			closing.Go(native.Close)
		}
	}
	closing.Wait()
}

// consumerName is different for each session: it is how we find the session again that
// the library speaks of.
func (s *settings) consumerName() string {
	if s.ConsumerName == "" {
		return rand.Text()
	}
	return s.ConsumerName + "-" + rand.Text()
}

// readyCopies makes the producers of copies, so that what may not be written is
// known at the start, and has the dead-letter topic keep what it is sent.
func (s *settings) readyCopies(ctx context.Context, at *link) error {
	if s.seen() {
		return nil // what cannot be written now is told by who would write; the rest goes on
	}
	if s.CountedCopies {
		for _, topic := range s.topics {
			if _, err := s.Broker.copies(topic).ready(ctx); err != nil {
				return s.openError("CountedCopies", err)
			}
		}
	}
	if s.deadLetter == "" {
		return nil
	}
	misfit, err := s.seedSchemas(ctx)
	if err != nil {
		return err
	}
	to := s.Broker.copies(s.deadLetter)
	if _, err := to.ready(ctx); err != nil {
		return s.openError("DeadLetter", err)
	}
	if misfit != nil {
		if err := s.tellMisfit(misfit, to.enforced.Load()); err != nil {
			return err
		}
	}
	if s.NoDeadLetterSubscription {
		return nil
	}
	var native client.Consumer
	_, err = withAllowedType(deadLetterTypes, func(t Type) (err error) {
		native, err = s.subscribe(ctx, at, func() (client.ConsumerOptions, error) { return keeping(s.deadLetter, s.keeper(), t), nil })
		return err
	})
	switch {
	case err == nil:
		s.Broker.start(native.Close)
	case !busy(err):
		return s.openError("DeadLetterSubscription", err)
	}
	to.keptBy(s.keeper())
	return nil
}

// keeper is the subscription that keeps the dead letters.
func (s *Subscription) keeper() string { return cmp.Or(s.DeadLetterSubscription, s.SubscriptionName) }

// keeping is how a subscription is made on a dead-letter topic. Whoever reads
// the dead letters may do so by one of another type; it is there then, and busy, and
// that is all that is wanted.
func keeping(topic, keeper string, t Type) client.ConsumerOptions {
	none := uint(0)
	return client.ConsumerOptions{
		Topic: topic, SubscriptionName: keeper, Type: t.native(),
		SubscriptionInitialPosition: client.SubscriptionPositionEarliest, ReceiverQueueSize: 1, MaxReconnectToBroker: &none,
	}
}

// options are those of the library for one topic of this session.
func (c *consumer) options(topic string, from client.SubscriptionInitialPosition) client.ConsumerOptions {
	s := c.set
	none, exact := uint(0), int64(0)
	name, mode := s.SubscriptionName, client.Durable
	if s.Broadcast {
		name, mode = name+"-"+c.name, client.NonDurable
	}
	return client.ConsumerOptions{
		Topic:                          topic,
		SubscriptionName:               name,
		SubscriptionMode:               mode,
		Type:                           s.Type.native(),
		SubscriptionInitialPosition:    from,
		Name:                           c.name,
		MessageChannel:                 c.messages,
		ReceiverQueueSize:              s.receiverQueue(),
		NackRedeliveryDelay:            s.retryDelay(),
		NackPrecisionBit:               &exact, // else a retry comes too early
		AckWithResponse:                true,
		AckGroupingOptions:             &client.AckGroupingOptions{}, // none: it groups no ack that has a response, and would look for some ten times a second
		EnableBatchIndexAcknowledgment: true,
		ExpireTimeOfIncompleteChunk:    cmp.Or(s.ChunkWait, defaultChunkWait),
		MaxPendingChunkedMessage:       -1, // no bound: beyond one the library drops the oldest in silence
		// By default the library has an encrypted message come again for ever, in silence.
		Decryption:           &client.MessageDecryptionInfo{ConsumerCryptoFailureAction: crypto.ConsumerCryptoFailureActionConsume},
		MaxReconnectToBroker: &none,
		BackOffPolicyFunc:    func() backoff.Policy { return c.reconnect() },
		Interceptors:         client.ConsumerInterceptors{c},
		AutoDiscoveryPeriod:  clientlib.Never, // of partitions
		EventListener:        c,
	}
}

// subscribe is the library's Subscribe, which takes no context: it runs aside, as does prepare,
// and what comes too late is closed.
func (s *settings) subscribe(ctx context.Context, at *link, prepare func() (client.ConsumerOptions, error)) (client.Consumer, error) {
	type result struct {
		native client.Consumer
		err    error
	}
	results := make(chan result)
	started := s.Broker.call(func() {
		options, err := prepare()
		var native client.Consumer
		if err == nil {
			native, err = at.consuming.Subscribe(options)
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

// openError says what an error of opening means: a ConfigError for what would be the same for
// every message, whether it may pass or not.
func (s *settings) openError(setting string, err error) error {
	var config *settle.ConfigError
	if errors.As(err, &config) {
		return err
	}
	right := toConsume
	if setting == "DeadLetter" || setting == "CountedCopies" {
		right = toProduce
	}
	if config := classify(err, right).config(s.Name(), setting, err); config != nil {
		return config
	}
	return fmt.Errorf("%s: %w", s.Name(), err)
}
