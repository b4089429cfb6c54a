package pulsar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// consumer is one session of a subscription. The runtime owns it from Open to Close. It wraps one
// library consumer per topic, and is tied to the connections that it was opened on.
//
// The library's automatic reconnect is disabled, because it would send earlier acks on the new
// connection, when another consumer may already have the message. A lost connection or topic ends the
// session instead, and the runtime opens a new one. Side topics are the exception; see sideTopic.
type consumer struct {
	set        *settings
	broker     *Broker
	clients    *hostClients // the clients that opened the session
	name       string
	logger     *slog.Logger
	notify     func(settle.Notice)
	traits     settle.Traits
	tracker    *tracker
	nacks      nacks
	redelivery *redelivery
	copier     *copier
	fallback   *backend.Fallback // nil without Registration.FallbackDeadLetter
	gaps       *gaps             // nil without Broadcast
	crashes    *crashLog         // nil without MaxCrashes
	resets     outage.Check      // of crash counts
	permits    clientlib.PermitCorrector
	stalls     stallWatch

	retries sideTopic       // unused without RetryTopic
	linkCtx context.Context // ends when the links must close
	unlink  context.CancelFunc
	linking sync.WaitGroup // the goroutines that keep the links

	seniority int // its priority level on Failover
	messages  chan client.ConsumerMessage

	// Only Receive uses origins, arrived and foreign.
	origins map[string]*origin // by topic
	arrived []*delivery        // deliveries of the current call
	foreign ackList            // copies for other subscriptions, to be acknowledged

	badCountOnce   sync.Once // logs an invalid attempt count
	notDelayedOnce sync.Once // reports that the broker does not delay messages
	holdsFullOnce  sync.Once // reports that held messages stop Receive

	endOnce  sync.Once
	lost     chan struct{} // closed when the session ends
	lostErr  error         // valid once lost is closed
	stopOnce sync.Once
	stopping chan struct{} // closed by Stop
	shutOnce sync.Once
	released chan struct{} // closed when all resources are released

	mu     sync.Mutex     // guards the fields below
	closed bool           // no more acks may start
	acking sync.WaitGroup // acks in flight
	// natives are the library's consumers, one per topic. Its multi-topic consumer is not used,
	// because that reports success without acknowledging a chunked message. Topic discovery appends to
	// the three slices until closed is set.
	natives []client.Consumer
	topics  []string
	parts   []int // each topic's partition count when it was subscribed
}

func newConsumer(set *settings, at *hostClients, name string) *consumer {
	c := &consumer{
		set: set, broker: set.Broker, clients: at, name: name,
		logger: set.reg.Logger, notify: set.reg.Notify, traits: set.traits(),
		messages: make(chan client.ConsumerMessage, min(set.reg.Prefetch, maxAhead)),
		origins:  make(map[string]*origin),
		lost:     make(chan struct{}), stopping: make(chan struct{}), released: make(chan struct{}),
	}
	c.linkCtx, c.unlink = context.WithCancel(context.Background())
	c.tracker = newTracker(set.AckTimeout, c.expired)
	c.tracker.shared = set.Type.countsRedeliveries()
	if set.AckTimeout > 0 {
		c.traits.Held = func(d *settle.Delivery) { c.tracker.held(d.Native.(*delivery)) }
	}
	c.redelivery = newRedelivery(set.retryDelay())
	c.copier = newCopier(c)
	c.fallback = backend.NewFallback(&set.reg, c.createFallback)
	c.stalls.parts = make(map[string]*watchedPart)
	if set.Broadcast {
		c.gaps = &gaps{topics: make(map[string]*progress)}
	}
	return c
}

// maxAhead limits how many messages are buffered between the library and Receive.
const maxAhead = 512

// Reasons why a session ends.
var (
	errDisconnected  = errors.New("connection lost, or consumer closed by the broker (for example, when a topic is unloaded)")
	errSessionClosed = errors.New("consumer closed")
	errNoAnswer      = errors.New("the broker did not confirm an ack")
)

// errEncrypted is reported for an encrypted message, which stays unacknowledged.
var errEncrypted = &settle.RefusedError{
	Reason: "encrypted message",
	Err:    errors.New("end-to-end encryption is not supported; publish without it, or consume the topic with the client library"),
}

// errUnreadable is reported for a message that the client library cannot decode, which stays
// unacknowledged.
var errUnreadable = &settle.RefusedError{
	Reason: "unreadable message",
	Err:    errors.New("it is corrupt; consume it with another client, or skip it with pulsar-admin"),
}

// lose ends the session and notifies the runtime, once. No delivery can be settled afterwards. It does
// not block and is safe to call from any goroutine.
func (c *consumer) lose(err error) {
	if c.end(err) {
		c.notify(settle.Notice{Kind: settle.NoticeLost, Err: c.lostErr})
	}
}

// end is like lose, without the notification. It reports whether this call ended the session.
func (c *consumer) end(err error) (ended bool) {
	c.endOnce.Do(func() {
		ended = true
		c.lostErr = fmt.Errorf("pulsar: %w: %w", settle.ErrSessionLost, err)
		close(c.lost)
		c.tracker.end()
		c.redelivery.end()
	})
	return ended
}

// subscribedTopics returns the topics of the session and the number of partitions that each had.
func (c *consumer) subscribedTopics() (topics []string, parts []int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.topics, c.parts
}

// isStopping reports whether Stop was called.
func (c *consumer) isStopping() bool {
	select {
	case <-c.stopping:
		return true
	default:
		return false
	}
}

func (c *consumer) isLost() bool {
	select {
	case <-c.lost:
		return true
	default:
		return false
	}
}

// reconnect is called by the library when it wants to reconnect. MaxReconnectToBroker forbids the
// reconnect itself, so the call only signals that the connection is lost.
func (c *consumer) reconnect() backoff.Policy {
	c.set.expectSession()
	c.lose(errDisconnected)
	return clientlib.NoBackoff{}
}

// BeforeConsume, OnAcknowledge and OnNegativeAcksSend implement the library's
// ConsumerInterceptor.
func (c *consumer) BeforeConsume(m client.ConsumerMessage) { c.intercept(m, &c.permits) }

func (c *consumer) intercept(m client.ConsumerMessage, permits *clientlib.PermitCorrector) {
	permits.Received(m.Topic(), m.ID())
	if c.gaps != nil && c.gaps.receive(m.Topic(), entryOf(m.ID())) {
		c.reportGap(m.Topic())
	}
	if c.set.Type == Failover { // stamp it now: it may be buffered for long before Receive
		m.Properties()[epochProperty] = strconv.Itoa(int(c.fetched(m.Topic())))
	}
}

func (c *consumer) OnAcknowledge(client.Consumer, client.MessageID) {}

func (c *consumer) OnNegativeAcksSend(_ client.Consumer, ids []client.MessageID) { c.nacks.sent(ids) }

// Traits implements [settle.Consumer].
func (c *consumer) Traits() settle.Traits { return c.traits }

// Receive implements [settle.Consumer].
func (c *consumer) Receive(ctx context.Context, buf []*settle.Delivery) (int, error) {
	for {
		select {
		case <-c.lost:
			return 0, c.lostErr
		case <-c.stopping:
			return 0, nil
		default:
		}
		if c.arrived = c.redelivery.take(c.arrived[:0], len(buf)); len(c.arrived) == 0 {
			select {
			case m := <-c.incoming():
				c.arrive(m)
			case <-c.redelivery.due:
				continue
			case <-c.lost:
				return 0, c.lostErr
			case <-c.stopping:
				return 0, nil
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}
		for more := true; more && len(c.arrived) < len(buf); {
			select {
			case m := <-c.incoming():
				c.arrive(m)
			default:
				more = false
			}
		}
		if len(c.foreign) > 0 {
			c.ackAsync(c.foreign)
			c.foreign = nil
		}
		c.readCrashes(ctx)
		if n := c.fill(buf); n > 0 {
			return n, nil
		}
	}
}

// fill admits the arrived deliveries, stores them in buf and returns their number.
func (c *consumer) fill(buf []*settle.Delivery) int {
	if len(c.arrived) == 0 {
		return 0
	}
	admitted, revoked, done := c.tracker.admit(c.arrived)
	for _, d := range done { // the broker may consider them unacknowledged again
		c.ackAsync(ackList{{id: d.native.ID(), from: d.from.native}})
	}
	for i, d := range admitted {
		buf[i] = &d.Delivery
	}
	clear(c.arrived)
	c.reportRevoked(revoked, "the broker redelivered the message")
	return len(admitted)
}

// arrive appends a delivery for m to c.arrived. It skips encrypted messages and copies for other
// subscriptions, and holds messages that are not due.
func (c *consumer) arrive(m client.ConsumerMessage) {
	properties := m.Properties()
	from := c.origin(m)
	epoch := 0
	if c.set.Type == Failover {
		epoch, _ = strconv.Atoi(properties[epochProperty])
		delete(properties, epochProperty)
	}
	run := from.runOf(m.ID())
	switch {
	case from.target.isForeign(properties):
		browsing := c.set.browsing
		if browsing != nil {
			browsing.foreign.Add(1)
		}
		if browsing == nil || !browsing.live {
			c.foreign = append(c.foreign, ackItem{id: m.ID(), from: m.Consumer, run: run})
		}
		return
	case m.GetEncryptionContext() != nil:
		c.notify(settle.Notice{Kind: settle.NoticeRefused, ID: messageID(m.ID()), Err: errEncrypted})
		return
	}
	attempt := 0
	if c.set.countsAttempts() {
		before := 0
		invalid := ""
		if from.target.matches(properties) {
			before, invalid = attemptsOf(properties)
		}
		if invalid != "" {
			c.badCountOnce.Do(func() {
				c.logger.Warn("pulsar: invalid attempt count in message property; treated as zero",
					"property", PropertyAttempts, "value", invalid, "id", messageID(m.ID()))
			})
		}
		attempt = before + int(m.RedeliveryCount()) + 1
	}
	d := &delivery{from: from, run: run, epoch: uint16(epoch)}
	d.read(m.Message, attempt)
	if !c.holdIfEarly(d) {
		c.arrived = append(c.arrived, d)
	}
}

// origin returns the state of the topic or partition that m came from, creating it on first use.
func (c *consumer) origin(m client.ConsumerMessage) *origin {
	topic := m.Topic()
	o := c.origins[topic]
	if o == nil || o.isUnlinked() && o.native != m.Consumer {
		number := int32(len(c.origins))
		if o != nil {
			number = o.number
		}
		o = &origin{
			owner: c, topic: topic, number: number, native: m.Consumer,
			copyTopic: c.set.copyTopic(topic), target: targetOf(c.set.SubscriptionName, topic),
		}
		c.origins[topic] = o
		c.stalls.working.Store(topic, true)
	}
	return o
}

// expired schedules the redelivery of messages that exceeded AckTimeout, and reports them.
func (c *consumer) expired(revoked []*delivery) {
	retries := make([]settle.Settlement, len(revoked))
	for i, d := range revoked {
		retries[i] = settle.Settlement{Delivery: &d.Delivery, Verdict: settle.Verdict{Action: settle.ActionRetry}}
	}
	c.resetCrashes(c.broker.ctx, retries)
	c.redeliver(revoked)
	c.reportRevoked(revoked, fmt.Sprintf("not settled within AckTimeout (%v)", c.set.AckTimeout))
}

// reportRevoked notifies the runtime of deliveries that the session can no longer settle.
func (c *consumer) reportRevoked(revoked []*delivery, why string) {
	for _, d := range revoked {
		c.notify(settle.Notice{
			Kind: settle.NoticeLeaseLost, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: %w: %s", settle.ErrLeaseLost, why),
		})
	}
}

// Stop implements [settle.Consumer]. The library cannot pause, so prefetched messages and pending
// local redeliveries return to the broker only when the session closes.
func (c *consumer) Stop(context.Context) error {
	c.stopOnce.Do(func() {
		close(c.stopping)
	})
	return nil
}

// Close implements [settle.Consumer]. A lost session is closed in the background, because the library
// waits for responses that will never arrive.
func (c *consumer) Close(ctx context.Context) error {
	live := !c.isLost()
	c.broker.start(func() { c.shut(live) }) // if this fails, Broker.Close shuts it
	if !live {
		return nil
	}
	select {
	case <-c.released:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("pulsar: consumer close timed out: %w", context.Cause(ctx))
	}
}

// shut ends the session and blocks until its resources are released. It waits for pending acks first,
// because the library drops an ack that races with its Close.
func (c *consumer) shut(live bool) {
	c.shutOnce.Do(func() {
		if live {
			c.nacks.wait(3 * c.set.retryDelay())
			c.recordClose()
			c.set.expectNoSession()
		}
		c.end(errSessionClosed)
		c.mu.Lock()
		c.closed = true
		c.mu.Unlock()
		c.acking.Wait()
		c.tracker.firing.Wait()
		c.closeNatives()
		c.dropMessages()
		c.broker.clientLog.UnwatchConsumer(c.name)
		c.broker.removeSession(c)
		close(c.released)
	})
	<-c.released
}

// closeNatives closes the library's consumers of an ended session.
func (c *consumer) closeNatives() {
	c.unlink()
	closeAll(c.natives)
	c.linking.Wait()
}

// dropMessages frees the messages of a closed session. After a chunked message, the library keeps its
// consumer, and therefore the session, reachable for as long as ChunkWait.
func (c *consumer) dropMessages() {
	for more := true; more; {
		select {
		case <-c.messages:
		default:
			more = false
		}
	}
	c.tracker.reset()
}
