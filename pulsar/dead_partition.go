package pulsar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file reads the dead letters of one partition, or of a non-partitioned topic.

const (
	lettersAhead = 64                     // the size of the library's prefetch, and of our buffer
	firstIdle    = 10 * time.Millisecond  // first wait before asking the broker for the backlog
	longestIdle  = 250 * time.Millisecond // the limit of that wait's backoff
	stallTime    = 250 * time.Millisecond // idle time before another session is opened
	abandonTime  = 2 * time.Second        // idle time before assuming other consumers hold the rest
	manyLetters  = 40_000                 // with more kept, assume the broker's unacked limit is hit
)

// A listing starts by fetching one letter at a time, because sizes are unknown until letters arrive.
// That costs a round trip each, so it starts over with a prefetch once this many were all small.
const (
	sampleLetters = 128 // more than a default page
	smallLetter   = 64 << 10
)

// partWalk is one pass over one partition. It belongs to the goroutine that called Walk. Other
// goroutines pass their results back through arrived and results.
type partWalk struct {
	*deadWalk
	part    int
	topic   string
	kind    Type     // the subscription type in use
	backlog int      // the backlog at the start, in entries
	last    entryID  // the topic's last entry at the start
	final   letterID // the last requested ID in this partition

	prefetch bool      // fetch lettersAhead at a time, instead of one
	largest  int       // the largest body so far
	skipTo   *letterID // the end of the sample, which was already visited; may be nil
	sampled  *letterID // set if the pass ended here to start over with a prefetch

	sessions  []settle.Consumer
	receiving sync.WaitGroup
	stop      context.CancelFunc // stops the receiving goroutines
	arrived   chan arrival

	unacked      map[entryID]int // received and unacknowledged messages, by entry
	latest       entryID         // the entry that arrived most recently
	received     int             // entries of the initial backlog received
	chunked      bool            // some message spans an unknown number of entries
	browsing     browsing        // shared with the sessions
	abandoned    int             // entries that had not arrived when the pass gave up waiting
	later        int             // messages dead-lettered after the start
	done         bool            // no more dead letters are to be visited
	lastArrival  time.Time       // when the last message arrived
	slowest      time.Duration   // the longest wait that ended with a message
	extraSession bool            // another session was opened since the last arrival

	batches map[entryID]*letterBatch // batches that are incomplete or have pending removals

	group    []*removal // removals that are not yet started
	bytes    int        // the size of their bodies
	inFlight int        // groups in flight
	results  chan []*removal
	ackMu    sync.Mutex // serializes the acks of groups
	err      error      // ends the walk
}

// browsing marks a session that belongs to a walk. The session counts the messages that it does not
// deliver.
type browsing struct {
	// live means that the subscription may have a consumer of its own, which decides what to do with
	// copies for other subscriptions. Otherwise they are acknowledged, because they are no dead letters.
	live       bool
	foreign    atomic.Int32 // copies for other subscriptions
	unreadable atomic.Int32 // encrypted or corrupt messages, which stay unacknowledged
}

// arrival is the result of one Receive call.
type arrival struct {
	letters []*settle.Delivery
	err     error
}

// walkPart walks over one partition.
func (w *deadWalk) walkPart(ctx context.Context, part int, topic string) error {
	first := &partWalk{deadWalk: w, part: part, topic: topic, prefetch: w.changes}
	if err := first.walk(ctx, nil); err != nil || first.sampled == nil {
		return err
	}
	rest := &partWalk{deadWalk: w, part: part, topic: topic, prefetch: true, skipTo: first.sampled}
	return rest.walk(ctx, &first.last)
}

// walk makes one pass, up to the given entry or, if that is nil, the current end of the topic.
func (p *partWalk) walk(ctx context.Context, last *entryID) (err error) {
	var now partBacklog
	p.kind, err = withAllowedType(deadLetterTypes, func(t Type) (err error) {
		now, err = p.broker.backlog(ctx, p.topic, p.subscription, t)
		return err
	})
	if err != nil || now.left == 0 {
		return err
	}
	receiving, stop := context.WithCancel(ctx)
	p.backlog = now.left
	p.last = *cmp.Or(last, &now.last)
	p.stop = stop
	p.unacked = make(map[entryID]int)
	p.batches = make(map[entryID]*letterBatch)
	p.arrived = make(chan arrival)
	p.results = make(chan []*removal, maxGroups)
	p.browsing.live = p.query.AllowLive
	for _, id := range p.ids {
		if id.part == p.part {
			p.final = id
		}
	}
	defer func() { err = errors.Join(err, p.closeSessions(ctx)) }() // also runs if visit panics
	if err = p.openSession(ctx, receiving); err == nil {
		err = p.run(ctx, receiving)
	}
	p.missed += p.unexamined()
	return err
}

// unexamined returns how many entries of the initial backlog a finished pass has not seen.
func (p *partWalk) unexamined() int {
	n := p.abandoned
	if p.later > 0 && !p.chunked { // a newer entry ended the pass
		n = max(n, p.outstanding())
	}
	return n + int(p.browsing.unreadable.Load())
}

// outstanding returns how many entries of the initial backlog have not arrived.
func (p *partWalk) outstanding() int {
	return p.backlog - p.received - int(p.browsing.unreadable.Load()+p.browsing.foreign.Load())
}

// openSession opens a session and forwards its deliveries to p.arrived.
func (p *partWalk) openSession(ctx, receiving context.Context) error {
	ahead := 1
	buffered := 0
	if p.prefetch {
		ahead = lettersAhead
		buffered = lettersAhead
	}
	source := &Subscription{Broker: p.broker, Topic: p.topic, SubscriptionName: p.subscription, Type: p.kind, ReceiverQueue: ahead}
	set := &settings{Subscription: source, browsing: &p.browsing, reg: settle.Registration{
		Workers: 1, Batch: 1, Prefetch: buffered, Logger: p.broker.logger, Notify: p.notify,
	}}
	if err := set.check(); err != nil {
		return err
	}
	session, err := set.open(ctx)
	if err != nil {
		return err
	}
	p.sessions = append(p.sessions, session)
	p.lastArrival = time.Now()
	p.receiving.Go(func() {
		for {
			buf := make([]*settle.Delivery, ahead)
			n, err := session.Receive(receiving, buf)
			select {
			case p.arrived <- arrival{buf[:n], err}:
			case <-receiving.Done():
				return
			}
			if err != nil {
				return
			}
		}
	})
	return nil
}

// notify counts and logs unreadable dead letters, such as encrypted ones. A lost session is reported
// by Receive instead.
func (p *partWalk) notify(n settle.Notice) {
	if n.Kind == settle.NoticeRefused {
		p.browsing.unreadable.Add(1)
		p.broker.logger.Warn("pulsar: unreadable dead letter skipped", "source", p.Name(), "id", n.ID, "error", n.Err)
	}
}

// closeSessions closes all sessions, which returns the unacknowledged messages to the broker.
func (p *partWalk) closeSessions(ctx context.Context) error {
	p.stop()
	p.receiving.Wait()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.broker.config.OperationTimeout)
	defer cancel()
	errs := make([]error, len(p.sessions))
	var closing sync.WaitGroup
	for i, session := range p.sessions {
		closing.Go(func() { errs[i] = session.Close(ctx) })
	}
	closing.Wait()
	return errors.Join(errs...)
}

// run visits dead letters until the initial backlog is read, and then waits for all removals.
func (p *partWalk) run(ctx, receiving context.Context) error {
	idle := firstIdle
	timer := time.NewTimer(idle)
	defer timer.Stop()
	for (!p.done || p.needsRestOfBatch()) && p.err == nil {
		select {
		case a := <-p.arrived:
			p.receive(ctx, a)
			idle = p.usualWait()
			timer.Reset(idle)
		case group := <-p.results:
			p.report(ctx, group)
		case <-timer.C:
			select {
			case a := <-p.arrived: // it arrived just as the timer fired
				p.receive(ctx, a)
				idle = p.usualWait()
			default:
				p.flush(ctx)
				if p.inFlight == 0 {
					p.checkIdle(ctx, receiving)
					idle = backoff.Next(idle, longestIdle)
				}
			}
			timer.Reset(idle)
		case <-ctx.Done():
			p.fail(context.Cause(ctx))
		}
	}
	for at := range p.batches {
		p.finish(ctx, at)
	}
	for p.flush(ctx); p.inFlight > 0; p.flush(ctx) {
		p.report(ctx, <-p.results)
	}
	return p.err
}

// usualWait is how long the next letter may take before the broker is asked whether there are more.
// That question costs several round trips, so it must not follow every letter of a distant broker.
func (p *partWalk) usualWait() time.Duration { return min(firstIdle+2*p.slowest, longestIdle) }

func (p *partWalk) fail(err error) {
	if p.err == nil {
		p.err = err
	}
}

// checkIdle is called when no dead letter has arrived for a while. It ends the pass if the whole
// backlog has arrived, and opens another session if the broker may be withholding the rest.
func (p *partWalk) checkIdle(ctx, receiving context.Context) {
	p.finish(ctx, p.latest)
	quiet := time.Since(p.lastArrival) // measured first, because arrivals during the request go unnoticed
	// Large letters and a busy broker make every wait longer, so the limits grow with the waits so far.
	slack := min(4*p.slowest, p.broker.config.OperationTimeout)
	stalled := quiet > stallTime+slack
	abandoned := quiet > abandonTime+slack
	// A second session breaks the order of the letters, so with few of them it is the last resort.
	limited := stalled && len(p.unacked) >= lettersAhead || abandoned
	rest, err := p.unseen(ctx)
	switch {
	case err != nil:
		p.fail(err)
	case rest <= 0, p.chunked && abandoned:
		p.done = true
	case limited && !p.extraSession && p.kind == Shared:
		// The broker limits the unacknowledged messages per consumer (maxUnackedMessagesPerConsumer).
		p.fail(p.openSession(ctx, receiving))
		p.extraSession = true
	case abandoned && len(p.unacked) > manyLetters:
		p.fail(fmt.Errorf("maxUnackedMessagesPerSubscription reached after %d dead letters, with %d unread; redrive or delete some first", len(p.unacked), rest))
	case abandoned:
		p.done = true
		p.abandoned = rest
		p.broker.logger.Warn("pulsar: some dead letters were not read", "source", p.Name(), "entries", rest,
			"hint", "another consumer holds them, or the broker's unacked message limit is reached")
	}
}

// unseen returns how many entries of the subscription have not arrived. Only Shared admits the second
// consumer that asks the broker; other types rely on the count from the start of the walk.
func (p *partWalk) unseen(ctx context.Context) (int, error) {
	if p.kind != Shared {
		return p.outstanding(), nil
	}
	skipped := p.browsing.unreadable.Load()
	if p.browsing.live {
		skipped += p.browsing.foreign.Load()
	}
	now, err := p.broker.backlog(ctx, p.topic, p.subscription, Shared)
	return now.left - len(p.unacked) - int(skipped), err
}

// receive processes the dead letters of one arrival.
func (p *partWalk) receive(ctx context.Context, a arrival) {
	if len(a.letters) > 0 {
		if !p.extraSession {
			p.slowest = max(p.slowest, time.Since(p.lastArrival))
		}
		p.extraSession = false
		defer func() { p.lastArrival = time.Now() }() // time spent in visit does not count as waiting
	}
	for _, letter := range a.letters {
		d := letter.Native.(*delivery)
		switch {
		case ctx.Err() != nil:
			p.fail(context.Cause(ctx))
		case p.err == nil && (!p.done || p.needsRestOfBatch() && entryOf(d.native.ID()) == p.latest):
			p.process(ctx, d)
		}
	}
	p.fail(a.err)
}

// process visits a dead letter if it is within the requested range, and decides whether the pass is
// done.
func (p *partWalk) process(ctx context.Context, d *delivery) {
	id := d.native.ID()
	at := letterIDOf(p.part, id)
	if p.latest != at.entry {
		p.finish(ctx, p.latest)
		p.latest = at.entry
		if !p.last.before(at.entry) {
			p.received++
		}
	}
	p.unacked[at.entry]++
	p.chunked = p.chunked || clientlib.IsChunked(id)
	p.largest = max(p.largest, len(d.Body))
	switch {
	case p.done:
		p.keep(d)
	case p.last.before(at.entry): // dead-lettered after the start
		p.later++
		p.done = p.later > 3*lettersAhead*(len(p.sessions)-1) // several sessions arrive out of order
		p.keep(d)
	case p.query.After != "" && !p.after.before(at), p.skipTo != nil && !p.skipTo.before(at):
		p.keep(d)
	default:
		p.visitLetter(ctx, d, at)
	}
	whole := id.BatchSize() <= 1 || id.BatchIdx() == id.BatchSize()-1
	if whole {
		p.finish(ctx, at.entry)
	}
	if len(p.sessions) == 1 { // otherwise checkIdle detects the end
		p.done = p.done || p.ids != nil && !at.before(p.final) || whole && at.entry == p.last && (p.received >= p.backlog || p.chunked)
		if !p.done && !p.prefetch && whole && p.received >= sampleLetters && p.largest <= smallLetter {
			p.done = true
			p.sampled = new(at)
		}
	}
}

func (p *partWalk) visitLetter(ctx context.Context, d *delivery, at letterID) {
	l := readLetter(d)
	l.ID = at.String()
	if !p.query.Match(l) {
		p.keep(d)
		return
	}
	p.visited++
	from := l.To
	switch p.visit(l) {
	case deadletter.ActionRedrive:
		p.redrive(ctx, d, l, from)
	case deadletter.ActionDelete:
		p.add(ctx, &removal{letter: l, d: d})
	case deadletter.ActionStop:
		p.done = true
		p.stopped = true
		p.keep(d)
	default:
		p.reportRisk(ctx, d, l, from)
		p.keep(d)
	}
	if p.visited == p.query.Limit {
		p.done = true
		p.stopped = true
	}
}
