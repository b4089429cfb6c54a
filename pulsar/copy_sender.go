package pulsar

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

const (
	// copyWait is how long a Settle call waits for copies to be confirmed.
	copyWait = time.Second
	// copyTimeout is how long a copy may stay unconfirmed, in addition to its upload time, before it
	// is sent again.
	copyTimeout = 30 * time.Second
)

// copier publishes the copies of one session: counted retries, snoozes and dead letters. It lives as
// long as the session.
//
// A copy that is not confirmed in time stays in flight, and its settlement fails. The next Settle call
// waits for the same copy, so a slow topic gets no duplicate. While a topic is not writable, the
// copier tries one copy at a time with backoff, which keeps the settlers free for other messages.
type copier struct {
	c                *consumer
	uncountedOnce    sync.Once // reports a retry without its count
	unsnoozedOnce    sync.Once // reports a snooze without its count
	undelayedOnce    sync.Once // reports a delay that is not stored
	noSchemaOnce     sync.Once // reports a copy without its schema
	keyUncheckedOnce sync.Once // reports a key whose type could not be checked

	mu      sync.Mutex // guards outages
	outages map[string]*topicOutage
}

// topicOutage is the state of a topic that is not writable. It exists until a copy is confirmed.
type topicOutage struct {
	err      error
	probing  bool
	notified bool          // NoticeBlocked was sent
	pause    time.Duration // the current backoff
	next     time.Time     // the earliest time of the next attempt
}

const (
	minPause = 50 * time.Millisecond
	maxPause = time.Second
)

// backOff doubles the pause, up to maxPause, and schedules the next attempt.
func (o *topicOutage) backOff() {
	o.pause = min(max(2*o.pause, minPause), maxPause)
	o.next = time.Now().Add(o.pause)
}

func newCopier(c *consumer) *copier { return &copier{c: c, outages: make(map[string]*topicOutage)} }

var errUnconfirmed = errors.New("the copy is not confirmed yet")

// copyGroup holds the copies of one Settle call that go to one topic.
type copyGroup struct {
	to        *sender
	all       []int // indexes into the batch
	confirmed []int // the subset of all that the broker confirmed
}

// copy publishes the copies of s, concurrently per topic, and waits for them. Deliveries with a
// confirmed copy are added to the acks of s. The others are passed to fail.
func (k *copier) copy(ctx context.Context, s *settleCall) {
	ctx, cancel := context.WithTimeout(ctx, copyWait)
	defer cancel()
	groups := make(map[*sender]*copyGroup)
	for _, i := range s.copies {
		d := s.delivery(i)
		if d.extra == nil {
			d.extra = new(deliveryExtra)
		}
		if d.extra.due.IsZero() { // a repeated settlement does not restart the delay
			d.extra.due = dueAfter(s.batch[i].Verdict.Delay)
		}
		to := k.sender(s, i)
		if groups[to] == nil {
			groups[to] = &copyGroup{to: to}
		}
		groups[to].all = append(groups[to].all, i)
	}
	var topics sync.WaitGroup
	for _, h := range groups {
		topics.Go(func() { k.send(ctx, s, h) })
	}
	topics.Wait()
	for _, h := range groups {
		for _, i := range h.confirmed {
			s.ack(i)
		}
	}
	s.copies = s.copies[:0]
}

// send publishes one group. During an outage it sends a single copy first, as a probe.
func (k *copier) send(ctx context.Context, s *settleCall, h *copyGroup) {
	all := h.all
	trying, err := k.admit(h.to)
	if err == nil && h.to.topic() == k.c.set.retryTopic && k.c.retries.current.Load() == nil {
		err = fmt.Errorf("pulsar: topic %q: %w", h.to.topic(), errRetriesUnlinked)
	}
	if err == nil && trying {
		err = k.attempt(ctx, s, h, all[:1])
		all = all[1:]
	}
	if err == nil {
		err = k.attempt(ctx, s, h, all)
		all = nil
	}
	for _, i := range all {
		k.fail(s, i, err)
	}
	k.recordResult(h, trying, err)
}

// sender returns the sender for the copy of settlement i.
func (k *copier) sender(s *settleCall, i int) *sender {
	if s.batch[i].Verdict.Action == settle.ActionDeadLetter {
		return k.c.broker.copySender(k.c.deadLetterTopic())
	}
	return k.c.broker.copySender(cmp.Or(k.c.set.retryTopic, s.delivery(i).from.copyTopic))
}

// admit decides whether a topic may be tried now. During an outage one caller at a time may probe it
// with one copy, and the others get the outage's error.
func (k *copier) admit(to *sender) (trying bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	o := k.outages[to.topic()]
	switch {
	case o == nil:
		return false, nil
	case o.probing, time.Now().Before(o.next):
		return false, o.err
	}
	o.probing = true
	return true, nil
}

// recordResult updates the outage state of a topic. An error of the topic starts or extends an outage,
// and a confirmed copy ends it.
func (k *copier) recordResult(h *copyGroup, trying bool, topicErr error) {
	topic := h.to.topic()
	var notice settle.Notice
	k.mu.Lock()
	o := k.outages[topic]
	switch {
	case topicErr != nil && o == nil:
		o = &topicOutage{err: topicErr}
		o.backOff()
		k.outages[topic] = o
		o.notified = !settle.IsRefused(topicErr) // the runtime reports rejections itself
		if o.notified {
			notice = settle.Notice{Kind: settle.NoticeBlocked, Err: topicErr}
		}
	case topicErr == nil && o != nil && len(h.confirmed) > 0:
		delete(k.outages, topic)
		if o.notified {
			notice = settle.Notice{Kind: settle.NoticeUnblocked}
		}
	case trying && o != nil:
		o.probing = false
		if topicErr != nil {
			o.err = topicErr
			o.backOff()
		}
	}
	k.mu.Unlock()
	if notice.Kind != 0 {
		k.c.notify(notice)
	}
}

// attempt publishes copies to one topic and waits for the responses. It returns an error only if the
// topic is at fault, not a single message.
func (k *copier) attempt(ctx context.Context, s *settleCall, h *copyGroup, all []int) (topicErr error) {
	for _, i := range all {
		d := s.delivery(i)
		if d.extra.isolate {
			continue
		}
		if letter := d.extra.sent; letter != nil && letter.stalled(copyTimeout) {
			h.to.discard(letter.producer)
			d.extra.sent = nil
		}
		if d.extra.sent == nil {
			if ctx.Err() != nil { // no time is left to send it
				d.extra.buildErr = k.unconfirmed(h.to)
				continue
			}
			letter, err := k.buildCopy(ctx, h.to, d, s.batch[i].Verdict)
			if err != nil {
				d.extra.buildErr = err
				continue
			}
			d.extra.sent = h.to.send(ctx, []*client.ProducerMessage{letter})
		}
	}
	for _, i := range all {
		d := s.delivery(i)
		r := d.extra
		var err error
		switch {
		case r.buildErr != nil:
			err = r.buildErr
			r.buildErr = nil
			if to := classify(err, permProduce).asRefused(h.to.topic(), err); to != nil {
				err = to
			}
			k.fail(s, i, err)
			continue
		case r.isolate && ctx.Err() != nil: // no time is left to send it
			k.fail(s, i, k.unconfirmed(h.to))
			continue
		case r.isolate:
			err = k.sendIsolated(ctx, h.to, d, s.batch[i].Verdict)
		case !r.sent.wait(ctx):
			topicErr = k.unconfirmed(h.to)
			k.fail(s, i, topicErr)
			continue
		default:
			_, err = r.sent.answer(0)
		}
		if err == nil {
			h.confirmed = append(h.confirmed, i) // keep r.sent, so that a failed ack causes no second copy
			continue
		}
		r.sent = nil
		switch {
		case isMessageError(err) && !r.tooLate && hasServerError(err, wire.NotAllowed, msgDeliveryDelay):
			err = fmt.Errorf("pulsar: copy rejected; retrying without a delivery time: %w", err)
			r.tooLate = true
		case isMessageError(err):
			err = k.rejectedCopyError(h.to, d, err)
			r.minimal = true
		case maybeRejected(err):
			r.isolate = true
		case errors.Is(err, errNoTurn): // the next Settle call tries again
		case !errors.Is(err, errUnsent):
			if to := classify(err, permProduce).asRefused(h.to.topic(), err); to != nil {
				err = to
			}
			topicErr = err
		}
		k.fail(s, i, err)
	}
	return topicErr
}

// sendIsolated publishes one copy through the isolated sender. It waits longer than usual for the
// response, because an abandoned copy is sent again. It waits for its turn only until turnCtx ends,
// because other messages need the settler.
func (k *copier) sendIsolated(turnCtx context.Context, to *sender, d *delivery, v settle.Verdict) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(turnCtx), 5*copyWait+uploadTime(len(d.Body)))
	defer cancel()
	m, err := k.buildCopy(ctx, to, d, v)
	if err != nil {
		return err
	}
	return to.sendIsolated(ctx, turnCtx, m)
}

// rejectedCopyError returns the error for a copy that the topic rejected, usually because settle's
// properties made it too large. The next copy has only the required properties. If that copy is
// rejected too, the error is a RefusedError.
func (k *copier) rejectedCopyError(to *sender, d *delivery, err error) error {
	if !d.extra.minimal {
		return fmt.Errorf("pulsar: copy rejected; retrying without settle's properties: %w", err)
	}
	return classify(err, permProduce).asRefused(to.topic(), err)
}

// retryUncounted redelivers a message whose copy was rejected, as if CountedCopies and DurableDelays
// were off.
func (k *copier) retryUncounted(s *settleCall, i int, err error) {
	d := s.delivery(i)
	k.c.tracker.mu.Lock()
	k.c.tracker.finish(d)
	k.c.tracker.mu.Unlock()
	k.c.redeliverAt(d, s.batch[i].Verdict, d.extra.due)
	switch {
	case !d.extra.due.IsZero():
		k.undelayedOnce.Do(func() {
			k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: delayed copy rejected; the message waits in memory, so a restart ends its delay and may lower its attempt count: %w", err)})
		})
	case s.batch[i].Verdict.Action == settle.ActionSnooze:
		k.unsnoozedOnce.Do(func() {
			k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: counted copy rejected; the snoozed message is redelivered without one, so Delivery.Snoozes does not grow: %w", err)})
		})
	default:
		k.uncountedOnce.Do(func() {
			k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: counted copy rejected; the message is retried without one, so its attempt count may reset: %w", err)})
		})
	}
}

// buildCopy returns the copy of d for a verdict. It adds the schema version and the key type, which
// the library cannot copy.
func (k *copier) buildCopy(ctx context.Context, to *sender, d *delivery, v settle.Verdict) (*client.ProducerMessage, error) {
	var m *client.ProducerMessage
	switch v.Action {
	case settle.ActionDeadLetter:
		m = deadCopy(d, k.c.set.Name(), v.Cause)
	case settle.ActionSnooze:
		m = snoozeCopy(d)
	default:
		m = retryCopy(d)
	}
	switch retryTopic := k.c.set.retryTopic; {
	case retryTopic == "":
	case v.Action != settle.ActionDeadLetter:
		m.Properties[PropertyFor] = string(targetOf(k.c.set.SubscriptionName, retryTopic))
	case !d.isMinimal():
		m.Properties[redriveTopicProperty] = retryTopic
	}
	version, err := k.version(ctx, to, d)
	if err != nil {
		return nil, err
	}
	delayCopy(m, d.extra.due)
	if d.extra.tooLate {
		m.DeliverAt = time.Time{}
	}
	if len(version) > 0 {
		m.Properties[clientlib.SchemaVersionProperty] = hex.EncodeToString(version)
	}
	binary, err := k.hasBinaryKey(ctx, d)
	if err != nil && classify(err, permConsume).kind == kindUnavailable {
		return nil, err
	}
	if err != nil {
		k.keyUncheckedOnce.Do(func() {
			k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: cannot check whether a key is binary; the copy keeps it as text: %w", err)})
		})
	}
	if binary {
		m.Properties[clientlib.BinaryKeyProperty] = ""
		m.Properties[PropertyKey] = keyBytes
	} else if v.Action == settle.ActionDeadLetter && mayBeBinary(m.Key) && !d.isMinimal() {
		m.Properties[PropertyKey] = keyText // saves a redrive the lookup
	}
	return m, nil
}

// hasBinaryKey reports whether the key of d is binary. A counted copy records that in a property.
func (k *copier) hasBinaryKey(ctx context.Context, d *delivery) (bool, error) {
	if properties := d.native.Properties(); d.from.target.matches(properties) {
		return properties[PropertyKey] == keyBytes, nil
	}
	if !mayBeBinary(d.native.Key()) {
		return false, nil
	}
	return awaitFuture(ctx, k.c.broker, &d.extra.binaryKey, func(ctx context.Context) (bool, error) {
		return k.c.broker.hasBinaryKey(ctx, d.native)
	})
}

// The values of PropertyKey.
const (
	keyBytes = "bytes"
	keyText  = "text"
)

// version returns the version of d's schema on the topic of its copy, or nil if d has no schema.
// A schema that the topic rejects is omitted, unless the topic enforces schemas.
func (k *copier) version(ctx context.Context, to *sender, d *delivery) ([]byte, error) {
	if version := d.native.SchemaVersion(); len(version) == 0 || to.topic() == d.from.copyTopic {
		return version, nil
	}
	version, err := awaitFuture(ctx, k.c.broker, &d.extra.schemaVersion, func(ctx context.Context) ([]byte, error) {
		return k.c.broker.translateVersion(ctx, d, to.topic())
	})
	if err == nil || !hasServerError(err, wire.IncompatibleSchema, "") || to.enforced.Load() {
		return version, err
	}
	k.noSchemaOnce.Do(func() {
		kind, copies := k.c.set.describeDestination(to)
		k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: %s rejected the schema; %s are published without it: %w", kind, copies, err)})
	})
	return nil, nil
}

func (k *copier) unconfirmed(to *sender) error {
	if k.c.isLost() {
		return k.c.lostErr
	}
	return fmt.Errorf("pulsar: topic %q: %w", to.topic(), errUnconfirmed)
}

// fail handles a delivery whose copy is not confirmed: it sets the error and ends the claim. A retry
// or snooze whose copy was rejected is redelivered without a copy instead.
func (k *copier) fail(s *settleCall, i int, err error) {
	if s.batch[i].Verdict.Action != settle.ActionDeadLetter && settle.IsRefused(err) {
		k.retryUncounted(s, i, err)
		return
	}
	s.batch[i].Err = err
	k.c.tracker.mu.Lock()
	k.c.tracker.unclaim(s.delivery(i))
	k.c.tracker.mu.Unlock()
}
