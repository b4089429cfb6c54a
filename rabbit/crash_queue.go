package rabbit

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file implements Traits.StoreCrashes. A count in the consumed queue would not distinguish a
// running message from a prefetched one. So before its handler starts, an interrupted message is
// replaced by a mark: a copy with the raised count in the crash queue, which has no consumers.
//
//  1. The session publishes the mark and waits for its confirm.
//  2. It takes the mark with basic.get, and keeps it unacknowledged.
//  3. It acks the original. The verdict is later applied to the mark.
//
// If the process dies, the server requeues the mark, and any session moves it to the consumed queue.
// A session may also get another's mark between steps 1 and 2. That mark is not redelivered, so its
// original still exists: the session discards it, and the owner starts again.

const (
	crashSuffix = ".suspects"
	// markHeader identifies a mark: its time in Unix milliseconds, a dot and a random text.
	markHeader = "x-settle-mark"

	markTimeout = 3 * copyTimeout // for a copy and the requests around it
	markTries   = 5
	markGrowth  = 64          // bytes of the count headers that a quorum queue adds
	maxMarkAge  = time.Minute // an older mark may have been shovelled, and is never discarded
)

var (
	errMarkTaken   = errors.New("rabbit: other consumers keep taking the copy of an interrupted message")
	errDropped     = errors.New("rejected") // the reason that the server records for a drop
	errRejectLater = errors.New("the interrupted message is retried, because only the consumed queue can pass it to its dead-letter exchange")
)

// crashQueue returns the queue for marks. Its consumer timeout would count as a crash, so it must not
// be shorter than that of the consumed queue, which may have none.
func (s *settings) crashQueue() *Queue {
	const timeout = 14 * 24 * time.Hour
	return &Queue{Name: s.queue + crashSuffix, Kind: Quorum, Arguments: map[string]any{timeoutArgument: timeout.Milliseconds()}}
}

// marker holds the marks of one session.
type marker struct {
	session *consumer
	queue   string

	turn     chan struct{} // holds a token while marks are made, swept or released; guards the fields below
	current  *consumer     // the holder, or nil; see crash_holder.go
	lastUsed time.Time     // when the holder last had marks or looked for them
}

// openMarker prepares c for MaxCrashes, and requeues the marks of crashed processes.
func (o *opening) openMarker(ctx context.Context, c *consumer) error {
	if !o.countsCrashes() {
		return nil
	}
	if err := o.checkMaxCrashes(); err != nil { // the inspection may have found a single active consumer
		return err
	}
	if err := o.checkCrashMargin(c.policy.returnLimit); err != nil {
		return err
	}
	m := &marker{session: c, queue: o.crashQueue().Name, turn: make(chan struct{}, 1), lastUsed: time.Now()}
	if !o.state.everOpened.Load() {
		if err := m.checkReadable(ctx, o.declarer()); err != nil && !isQueueDown(err) {
			return o.nameSetting(hook.SettingMaxCrashes, declareError(o.name(), "reading queue "+strconv.Quote(m.queue), err))
		}
	}
	poll := &declarer{broker: o.broker, open: c.ch.conn.channel}
	if _, err := poll.channel(ctx); err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	c.marker = m
	o.state.noCrashQueue.Store(nil)
	c.traits.StoreCrashes = m.store
	m.startSweeps(ctx, poll)
	return nil
}

// checkReadable fails without the read permission on the crash queue. It closes at. The server answers
// without asking the queue, which therefore needs no leader.
func (m *marker) checkReadable(ctx context.Context, at *declarer) error {
	defer at.close()
	_, err := at.probeKind(ctx, m.queue)
	return err
}

// ensureCrashQueue declares the crash queue or checks that it exists, if the options need it.
func (o *opening) ensureCrashQueue(ctx context.Context) error {
	switch {
	case !o.countsCrashes():
		return nil
	case o.declare:
		return o.nameSetting(hook.SettingMaxCrashes, o.decl.queue(ctx, o.crashQueue()))
	}
	q := o.crashQueue()
	if err := o.toleratingDown(q.Name, o.requireQueue(ctx, hook.SettingMaxCrashes, q.Name)); err != nil || o.state.everOpened.Load() {
		return err
	}
	difference := o.decl.compare(ctx, q)
	if _, _, differs := inequivalent(difference); !differs {
		return nil
	}
	f, err := o.decl.probeQueue(ctx, q.Name)
	if err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	limited := f.limitKnown && (f.limit >= 0 || f.limit == noLimit && o.decl.ch.server.atLeast(4, 0))
	if !limited && !f.ttl && f.lifetimeWarning() == "" && f.dropHeadLimit() == "" {
		return nil
	}
	return &settle.ConfigError{
		Source: o.name(), Setting: hook.SettingMaxCrashes, Err: difference,
		Reason: fmt.Sprintf("the arguments of queue %q let the server drop interrupted messages", q.Name),
		Fix:    "declare it as a quorum queue without a TTL, expiry or length limit, and from RabbitMQ 4.0 on with x-delivery-limit -1",
	}
}

// exclusively runs f while it holds the turn. The end of ctx does not
// interrupt f, because an abandoned request closes the channel, which counts a crash for every mark.
func (m *marker) exclusively(ctx context.Context, f func(context.Context) error) error {
	select {
	case m.turn <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-m.turn }()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), markTimeout)
	defer cancel()
	return f(ctx)
}

// store implements [settle.Traits.StoreCrashes].
func (m *marker) store(ctx context.Context, of *settle.Delivery, n int) error {
	d := of.Native.(*delivery)
	if m.session.policy.quorum.Load() && max(n, d.Crashes+1) <= backend.SuspectCrashes {
		return nil // the server's count is enough
	}
	if !m.session.settings.state.silent.admit(m.queue) {
		return m.silentError()
	}
	for try := 1; ; try++ {
		err := m.exclusively(ctx, func(ctx context.Context) error { return m.replace(ctx, d, n) })
		pause := settle.Backoff{Base: 20 * time.Millisecond}.Delay(try)
		if !errors.Is(err, errMarkTaken) || try == markTries || !ctxtime.Sleep(ctx, pause) {
			return err
		}
	}
}

// silentError defers a message while the crash queue confirms nothing. A RefusedError would let its
// handler run without a count.
func (m *marker) silentError() error {
	return fmt.Errorf("rabbit: queue %q does not confirm messages and may have no leader: %w", m.queue, settle.ErrUnconfirmed)
}

// replace replaces d, or its current mark, by a mark with the count n.
func (m *marker) replace(ctx context.Context, d *delivery, n int) error {
	old := d
	if previous := d.mark.Load(); previous != nil {
		old = previous
	}
	switch {
	case m.session.isClosed():
		return m.session.ch.lost()
	case old.owner.isClosed():
		return m.markLost(old.owner.ch.lost())
	case m.session.settings.state.silent.waits(m.queue): // since this call began to wait for its turn
		return m.silentError()
	}
	if err := m.openHolder(ctx); isCode(err, amqp.AccessRefused) {
		return &settle.RefusedError{Reason: fmt.Sprintf("queue %q, which the user may not read", m.queue), Err: err}
	} else if err != nil {
		return copyError(err)
	}
	id := strconv.FormatInt(time.Now().UnixMilli(), 10) + "." + rand.Text()
	if err := m.publish(ctx, d, n, id); err != nil {
		return err
	}
	mark, err := m.find(ctx, id)
	if err != nil {
		return copyError(err)
	}
	if mark == nil {
		return errMarkTaken
	}
	mark.Crashes = d.Crashes // a release undoes the mark
	mark.replaces = &d.Delivery
	ack := []settle.Settlement{{Delivery: &old.Delivery, Verdict: settle.Verdict{Action: settle.ActionAck}}}
	old.owner.settleOwn(ctx, ack)
	if err := ack[0].Err; err != nil {
		return err // the ack may have arrived, so the next sweep requeues the mark
	}
	m.current.outstanding.handOut(mark)
	d.mark.Store(mark)
	if err := old.owner.ch.flush(ctx); err != nil {
		return writeError(err)
	}
	return nil
}

// publish publishes the mark of d and waits for its confirm.
func (m *marker) publish(ctx context.Context, d *delivery, n int, id string) error {
	c := m.session
	if c.copies.publisher.broker.blocked() {
		return fmt.Errorf("rabbit: cannot republish the message: %w", settle.ErrBlocked)
	}
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	o := c.policy.copy(settle.Verdict{Action: settle.ActionRelease}, d)
	o.key = m.queue
	o.growth = markGrowth
	o.msg.Expiration = "" // the crash queue would drop it silently
	o.msg.Headers[backend.CrashHeader] = int64(n)
	o.msg.Headers[markHeader] = id
	c.settings.state.silent.route(&o, c.copies.publisher.broker)
	out := []outgoing{o}
	err := errors.Join(c.copies.publisher.publish(ctx, out)...)
	c.settings.state.silent.record(&out[0])
	if out[0].rejectedBy != nil || settle.IsPermanent(err) || errors.Is(err, errNack) {
		return &settle.RefusedError{Reason: fmt.Sprintf("queue %q", m.queue), Err: unclassified(err)}
	}
	return copyError(err)
}

// find takes marks until it has the one with the given ID, or returns nil if the queue is empty. All
// marks that it keeps are retained, for the next sweep.
func (m *marker) find(ctx context.Context, id string) (*delivery, error) {
	h := m.current
	for {
		d := &delivery{from: new(serverConsumer), received: time.Since(h.opened), retained: true}
		found := false
		err := h.ch.do(ctx, func(ch *amqp.Channel) (err error) {
			d.native, found, err = ch.Get(m.queue, false)
			return err
		})
		if err != nil || !found {
			return nil, err
		}
		d.native.RoutingKey = h.policy.queue // keeps the crash queue out of the origin headers
		h.decode(d)
		h.outstanding.add([]*delivery{d})
		switch its := text(d.native.Headers[markHeader]); {
		case id != "" && its == id:
			return d, nil
		case !d.native.Redelivered && isRecentMark(its):
			h.settleAll(ctx, settle.ActionAck, []*delivery{d})
		}
	}
}

func isRecentMark(id string) bool {
	at, _, _ := strings.Cut(id, ".")
	ms, err := strconv.ParseInt(at, 10, 64)
	return err == nil && time.Since(time.UnixMilli(ms)) < maxMarkAge
}

// markOf returns the mark that has replaced a delivery of this session, or nil.
func (m *marker) markOf(of *settle.Delivery) *delivery {
	if d, ok := of.Native.(*delivery); ok && d.owner == m.session {
		return d.mark.Load()
	}
	return nil
}

// settle applies each verdict to the delivery, or to its mark if it has one.
func (m *marker) settle(ctx context.Context, batch []settle.Settlement) {
	start := 0 // of the current run of unmarked deliveries
	for i := range batch {
		if mark := m.markOf(batch[i].Delivery); mark != nil {
			m.session.settleOwn(ctx, batch[start:i])
			batch[i].Err = m.settleMark(ctx, mark, batch[i].Verdict)
			start = i + 1
		}
	}
	m.session.settleOwn(ctx, batch[start:])
}

// settleMark applies a verdict to a mark. A basic.reject in the crash queue would miss the dead-letter
// route of the consumed queue. So the mark goes to the dead-letter queue instead. Without one, it returns
// to the consumed queue as the next attempt, which has no mark and can be rejected there.
func (m *marker) settleMark(ctx context.Context, mark *delivery, v settle.Verdict) error {
	p := &m.session.policy
	switch {
	case p.deadLetter == "" && (v.Action == settle.ActionDrop || v.Action == settle.ActionDeadLetter):
		if err := m.applyToMark(ctx, mark, settle.Verdict{Action: settle.ActionRetry}); err != nil {
			return err
		}
		return &settle.RefusedError{Reason: fmt.Sprintf("queue %q", m.queue), PutOff: true, Err: errRejectLater}
	case v.Action == settle.ActionDrop && (p.route != routeUnknown || p.hasRoute()):
		v = settle.Verdict{Action: settle.ActionDeadLetter, Cause: errDropped}
	}
	return m.applyToMark(ctx, mark, v)
}

func (m *marker) applyToMark(ctx context.Context, mark *delivery, v settle.Verdict) error {
	one := []settle.Settlement{{Delivery: &mark.Delivery, Verdict: v}}
	mark.owner.settleOwn(ctx, one)
	err := one[0].Err
	if errors.Is(err, settle.ErrSessionLost) && !m.session.isClosed() {
		return m.markLost(err)
	}
	if err == nil && mark.Crashes >= backend.SuspectCrashes {
		_ = m.exclusively(ctx, mark.owner.ch.flush) // the frame is written, so the verdict cannot be repeated
	}
	return err
}

// close releases the remaining marks and closes the holder's channel. It returns when ctx ends.
func (m *marker) close(ctx context.Context) {
	done := make(chan struct{})
	started := m.session.settings.broker.start(func() {
		defer close(done)
		_ = m.exclusively(context.WithoutCancel(ctx), func(ctx context.Context) error {
			if m.current == nil {
				return nil
			}
			// A release takes the count back, which would never stop a message that breaks the connection.
			if !m.session.ch.conn.unusable() {
				_ = m.release(ctx, anyDelivery) // the server requeues the others
			}
			m.current.life.enter(phaseClosed)
			return m.current.ch.close(ctx)
		})
	})
	if !started {
		return
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}
