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
	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file looks at the letters of one partition, or of a topic that has none.

const (
	lettersAhead = 64                     // that the library fetches ahead, and as many that wait for visit
	firstIdle    = 10 * time.Millisecond  // without a letter before the broker is asked whether there are more; it grows
	longestIdle  = 250 * time.Millisecond // to this
	stallTime    = 250 * time.Millisecond // without a letter before another session is opened
	othersTime   = 2 * time.Second        // without a letter before the rest is taken for what others have
	manyLetters  = 40_000                 // that stay: the broker may hand out no more, beside what others have
)

// A listing starts by fetching one letter at a time, because sizes are unknown until letters arrive.
// That costs a round trip each, so it starts over with a prefetch once this many were all small.
const (
	sampleLetters = 128 // more than a default page
	smallLetter   = 64 << 10
)

// partWalk is the walk over one partition.
type partWalk struct {
	*deadWalk
	part  int
	topic string
	kind  Type     // by which the letters are consumed
	left  int      // entries when it began
	last  entryID  // of the topic, then
	final letterID // the last of p.ids

	prefetch bool      // it fetches lettersAhead at a time, not one
	largest  int       // of the bodies so far
	skipTo   *letterID // the last letter of the sample, which was visited before; nil: none
	sampled  *letterID // where it ended in order to start over with a prefetch; nil: it did not

	sessions  []settle.Consumer
	receiving sync.WaitGroup
	stop      context.CancelFunc // of receiving
	arrived   chan arrival

	open    map[entryID]int // messages of the entries that we have, and that are not acknowledged
	latest  entryID         // that came
	came    int             // entries
	chunked bool            // some letters are more entries than one, and it is not known how many
	unread  atomic.Int32    // letters that we have and cannot read
	later   int             // messages that died since it began
	done    bool            // nothing more of it is to be looked at
	heard   time.Time       // when the last letter came
	slowest time.Duration   // the longest wait for a letter that then came
	tried   bool            // another session was opened since

	batches map[entryID]*letterBatch // those of which something is to come, or under way

	group   []*parting // decided, and not yet under way
	bytes   int        // of their bodies
	under   int        // groups under way
	results chan []*parting
	acking  sync.Mutex // one group is acknowledged at a time
	err     error      // ends the walk
}

// arrival is what one Receive returned.
type arrival struct {
	letters []*settle.Delivery
	err     error
}

// walkPart walks over one partition.
func (w *deadWalk) walkPart(ctx context.Context, part int, topic string) error {
	first := &partWalk{deadWalk: w, part: part, topic: topic, prefetch: w.query.Done != nil} // a redrive or a delete
	if err := first.walk(ctx, nil); err != nil || first.sampled == nil {
		return err
	}
	rest := &partWalk{deadWalk: w, part: part, topic: topic, prefetch: true, skipTo: first.sampled}
	return rest.walk(ctx, &first.last)
}

// walk makes one pass, up to the given entry or, if that is nil, the current end of the topic.
func (p *partWalk) walk(ctx context.Context, last *entryID) (err error) {
	var now backlog
	p.kind, err = withAllowedType(deadLetterTypes, func(t Type) (err error) {
		now, err = p.broker.backlog(ctx, p.topic, p.subscription, t)
		return err
	})
	if err != nil || now.left == 0 {
		return err
	}
	receiving, stop := context.WithCancel(ctx)
	p.left, p.last, p.stop = now.left, *cmp.Or(last, &now.last), stop
	p.open, p.batches = make(map[entryID]int), make(map[entryID]*letterBatch)
	p.arrived, p.results = make(chan arrival), make(chan []*parting, groupsAtOnce)
	for _, id := range p.ids {
		if id.part == p.part {
			p.final = id
		}
	}
	defer func() { err = errors.Join(err, p.leave(ctx)) }() // also if what the caller does with a letter panics
	if err = p.join(ctx, receiving); err == nil {
		err = p.run(ctx, receiving)
	}
	return err
}

// join opens a session, and has what it receives arrive.
func (p *partWalk) join(ctx, receiving context.Context) error {
	ahead, buffered := 1, 0
	if p.prefetch {
		ahead, buffered = lettersAhead, lettersAhead
	}
	source := &Subscription{Broker: p.broker, Topic: p.topic, SubscriptionName: p.subscription, Type: p.kind, ReceiverQueue: ahead}
	session, err := source.Open(ctx, settle.Registration{
		Workers: 1, Batch: 1, Prefetch: buffered, Logger: p.broker.logger, Notify: p.notify,
	})
	if err != nil {
		return err
	}
	p.sessions, p.heard = append(p.sessions, session), time.Now()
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

// notify takes what the session says of a letter that it cannot read, such as an encrypted one. That it is lost Receive returns.
func (p *partWalk) notify(n settle.Notice) {
	if n.Kind == settle.NoticeRefused {
		p.unread.Add(1)
		p.broker.logger.Warn("pulsar: unreadable dead letter skipped", "source", p.Name(), "id", n.ID, "error", n.Err)
	}
}

// leave gives back what was not acknowledged.
func (p *partWalk) leave(ctx context.Context) error {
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

// run looks at what arrives until all is seen that was there, and sees to it that each decision is made true.
func (p *partWalk) run(ctx, receiving context.Context) error {
	idle := firstIdle
	timer := time.NewTimer(idle)
	defer timer.Stop()
	for (!p.done || p.torn()) && p.err == nil {
		select {
		case a := <-p.arrived:
			p.take(ctx, a)
			idle = p.usualWait()
			timer.Reset(idle)
		case group := <-p.results:
			p.tell(ctx, group)
		case <-timer.C:
			select {
			case a := <-p.arrived: // it came as the time was over
				p.take(ctx, a)
				idle = p.usualWait()
			default:
				p.send(ctx)
				if p.under == 0 {
					p.await(ctx, receiving)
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
	for p.send(ctx); p.under > 0; p.send(ctx) {
		p.tell(ctx, <-p.results)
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

// await is called when no letter has come for a while. It ends the walk if we have all that are left.
func (p *partWalk) await(ctx, receiving context.Context) {
	p.finish(ctx, p.latest)
	quiet := time.Since(p.heard) // before the broker is asked: what comes meanwhile is not looked at
	// Large letters and a busy broker make every wait longer, so the limits grow with the waits so far.
	slack := min(4*p.slowest, p.broker.config.OperationTimeout)
	stalled, abandoned := quiet > stallTime+slack, quiet > othersTime+slack
	// A second session breaks the order of the letters, so with few of them it is the last resort.
	limited := stalled && len(p.open) >= lettersAhead || abandoned
	rest, err := p.unseen(ctx)
	switch {
	case err != nil:
		p.fail(err)
	case rest <= 0, p.chunked && abandoned:
		p.done = true
	case limited && !p.tried && p.kind == Shared:
		// The broker hands a consumer so many unacknowledged messages and no more (maxUnackedMessagesPerConsumer).
		p.fail(p.join(ctx, receiving))
		p.tried = true
	case abandoned && len(p.open) > manyLetters:
		p.fail(fmt.Errorf("maxUnackedMessagesPerSubscription reached after %d dead letters, with %d unread; redrive or delete some first", len(p.open), rest))
	case abandoned:
		p.done = true
		p.broker.logger.Warn("pulsar: some dead letters were not read", "source", p.Name(), "entries", rest,
			"hint", "another consumer holds them, or the broker's unacked message limit is reached")
	}
}

// unseen returns how many entries of the subscription have not arrived. Only Shared admits the second
// consumer that asks the broker; other types rely on the count from the start of the walk.
func (p *partWalk) unseen(ctx context.Context) (int, error) {
	unread := int(p.unread.Load())
	if p.kind != Shared {
		return p.left - p.came - unread, nil
	}
	now, err := p.broker.backlog(ctx, p.topic, p.subscription, Shared)
	return now.left - len(p.open) - unread, err
}

// take looks at letters.
func (p *partWalk) take(ctx context.Context, a arrival) {
	if len(a.letters) > 0 {
		if !p.tried {
			p.slowest = max(p.slowest, time.Since(p.heard))
		}
		p.tried = false
		defer func() { p.heard = time.Now() }() // the time in visit is no wait for the broker
	}
	for _, letter := range a.letters {
		d := letter.Native.(*delivery)
		switch {
		case ctx.Err() != nil:
			p.fail(context.Cause(ctx))
		case p.err == nil && (!p.done || p.torn() && entryOf(d.native.ID()) == p.latest):
			p.look(ctx, d)
		}
	}
	p.fail(a.err)
}

// look shows a letter, if it is meant, and takes note of what is to become of it.
func (p *partWalk) look(ctx context.Context, d *delivery) {
	id := d.native.ID()
	at := letterIDOf(p.part, id)
	if p.latest != at.entry {
		p.finish(ctx, p.latest)
		p.latest = at.entry
		p.came++
	}
	p.open[at.entry]++
	p.chunked = p.chunked || clientlib.IsChunked(id)
	p.largest = max(p.largest, len(d.Body))
	switch {
	case p.done:
		p.stay(d)
	case p.last.before(at.entry): // it died since
		p.later++
		p.done = p.later > 3*lettersAhead*(len(p.sessions)-1) // several are not in step
		p.stay(d)
	case p.query.After != "" && !p.after.before(at), p.skipTo != nil && !p.skipTo.before(at):
		p.stay(d)
	default:
		p.show(ctx, d, at)
	}
	whole := id.BatchSize() <= 1 || id.BatchIdx() == id.BatchSize()-1
	if whole {
		p.finish(ctx, at.entry)
	}
	if len(p.sessions) == 1 { // else await sees that we have all
		p.done = p.done || p.ids != nil && !at.before(p.final) || whole && at.entry == p.last && (p.came >= p.left || p.chunked)
		if !p.done && !p.prefetch && whole && p.came >= sampleLetters && p.largest <= smallLetter {
			p.done, p.sampled = true, new(at)
		}
	}
}

func (p *partWalk) show(ctx context.Context, d *delivery, at letterID) {
	l := read(d)
	l.ID = at.String()
	if !p.query.Match(l) {
		p.stay(d)
		return
	}
	p.shown++
	from := l.To
	switch p.visit(l) {
	case deadletter.ActionSendBack:
		p.sendBack(ctx, d, l, from)
	case deadletter.ActionDelete:
		p.add(ctx, &parting{letter: l, d: d})
	case deadletter.ActionStop:
		p.done, p.over = true, true
	default:
		p.stay(d)
	}
	if p.shown == p.query.Limit {
		p.done, p.over = true, true
	}
}
