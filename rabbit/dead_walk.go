package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ctxtime"
)

// This file walks over the dead letters of a queue, by a consumer on a connection of its own. The protocol shows a message only to who takes
// it. So what is to stay stays unacknowledged, without its body, until the end, and then goes back to its place:
// given back at once it would be the next to be shown.

const (
	firstWindow = 16                     // letters that the server may hand out ahead at first
	maxWindow   = 10_000                 // and later, if they are small
	windowBytes = 32 << 20               // what their bodies may take
	letterIdle  = 200 * time.Millisecond // without a letter before the server is asked whether there is one
	letterBack  = 100 * time.Microsecond // that the server may take for each letter that is given back
	maxIdle     = 5 * time.Second        // how long the server may have letters and hand us none
	countTime   = 250 * time.Millisecond // that the server gives a quorum queue to count its messages
	maxBehind   = 40 * time.Second       // how long an answer may take behind windowBytes, on a slow line
)

// walk is one Walk.
type walk struct {
	*deadLetters
	query  *deadletter.Query
	visit  func(*deadletter.Letter) deadletter.Action
	own    *link
	ch     *channel
	ahead  *readAhead
	copies *sender
	limit  int // of the queue's deliveries; 0: not asked, negative: none

	hasConsumers bool // other than this walk, when it began

	deliveries <-chan amqp.Delivery
	pending    chan answer // receives the answer to the request in flight; nil: there is none
	consumers  int         // begun so far
	ending     bool        // the one that is on ends, and another follows
	window     int         // the prefetch of the one that is on
	kept       int         // how much of it is taken up by letters that stay

	stay    int  // letters that stay, of the consumers before
	rest    bool // the last letter had been given back before, and others may have been
	left    int  // letters that were there when it began and have not been looked at
	shown   int
	found   bool // the letter query.After
	largest int  // body so far
	alike   map[string]int
	asked   map[string]string // the IDs in the filter, by their part before moveMark
	moving  bool              // a letter was replaced by a copy, so every further one that stays is too

	batch   []*copied // decided, and not yet published
	under   int       // batches that are being published
	copying int       // bytes of the bodies in batch and under
	results chan []*copied
	err     error // ends the walk
	timer   *time.Timer
}

// answer is the result of a request that runs alongside the walk.
type answer struct {
	ready int // messages in the queue, if the request was for that
	err   error
}

// Walk implements [deadletter.Queue].
func (q *deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) (err error) {
	if query.Newest {
		return fmt.Errorf("%s: RabbitMQ can list only the oldest first: %w", q.Name(), errors.ErrUnsupported)
	}
	if q.broker == nil {
		return &settle.ConfigError{Source: q.Name(), Setting: "Broker", Reason: "is nil", Fix: "set it to the result of rabbit.New"}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(q.broker.ctx, cancel)()
	own := newLink(q.broker, "dead letters")
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxCloseAnswer)
		defer cancel()
		own.close(closing)
	}()
	ch, err := own.channel(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", q.Name(), err)
	}
	w := &walk{
		deadLetters: q, query: &query, visit: visit, own: own, ch: ch, ahead: limitReadAhead(ch.conn), copies: newSender(q.broker, defaultWindow),
		found: query.After == "", alike: make(map[string]int), results: make(chan []*copied), timer: time.NewTimer(letterIdle),
	}
	w.asked = make(map[string]string)
	for _, id := range append([]string{query.ID}, query.IDs...) {
		base, _, _ := strings.Cut(id, moveMark)
		w.asked[base] = id
	}
	defer w.timer.Stop()
	defer w.ahead.waiting()
	defer func() {
		if p, ok := w.copies.pipes.current(); ok {
			p.discard()
		}
	}()
	if w.left, err = w.ready(ctx, w.do); err == nil && w.left > 0 {
		err = w.countConsumers(ctx)
	}
	if err == nil && w.left > 0 {
		err = w.run(ctx)
	}
	switch {
	case err != nil:
		return declareError(q.Name(), "listing its dead letters", err)
	case !w.found:
		return fmt.Errorf("%s: dead letter %q was removed, or moved because of the queue's delivery limit; start again from the first page: %w", q.Name(), query.After, deadletter.ErrNotFound)
	}
	return nil
}

// ready asks how many letters are there, beside those that others have in work. Of a quorum queue that does not answer it in time the server says that it
// has none (measured on 4.3). So a none that took as long is asked for again; not for ever, as it may be the line that is slow.
func (w *walk) ready(ctx context.Context, do func(context.Context, func(*amqp.Channel) error) error) (int, error) {
	for began := time.Now(); ; {
		asked := time.Now()
		n, err := countReady(ctx, do, w.queue)
		if n > 0 || err != nil || time.Since(asked) < countTime || time.Since(began) > maxIdle {
			return n, err
		}
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
	}
}

// unhurried returns a context for requests whose answers come behind all letters that the server has handed out. It outlives ctx by maxBehind.
func (w *walk) unhurried(ctx context.Context) (context.Context, context.CancelFunc) {
	return ctxtime.Outlive(w.broker.ctx, ctx, maxBehind)
}

// do makes a request on the channel that has the letters. The end of ctx does not cut it short: that would end the channel, which costs each letter an attempt.
func (w *walk) do(ctx context.Context, request func(*amqp.Channel) error) error {
	ctx, cancel := w.unhurried(ctx)
	defer cancel()
	return w.ch.do(ctx, request)
}

// ask makes a request in the background. Its answer arrives behind all prefetched letters, so the
// walk has to keep taking those, or their bodies would pile up in memory. No other may be pending.
func (w *walk) ask(request func() answer) {
	pending := make(chan answer, 1)
	w.pending = pending
	go func() { pending <- request() }()
}

// answered takes the answer to the pending request.
func (w *walk) answered(a answer) {
	w.pending = nil
	w.fail(a.err)
}

// cancel ends the current consumer. Its deliveries close after the last prefetched letter.
func (w *walk) cancel(ctx context.Context) {
	tag := w.tag()
	w.ending = true
	w.ask(func() answer {
		return answer{err: w.do(ctx, func(ch *amqp.Channel) error { return ch.Cancel(tag, false) })}
	})
}

// run looks at the letters and sees to it that each decision is made true. Whatever ends it, the rest is given back.
func (w *walk) run(ctx context.Context) error {
	if err := w.consume(ctx); err != nil {
		return err
	}
	for w.left > 0 && w.err == nil {
		d := w.next(ctx)
		if d == nil || !w.look(ctx, d) {
			break
		}
	}
	w.takeRest(ctx)
	w.finish(ctx)
	err := w.giveBack(ctx)
	return errors.Join(w.err, err)
}

// takeRest takes letters that were given back before by somebody who looked further. A quorum queue hands these out first, and puts what is given back behind
// them: so they are given back together, and keep their order.
func (w *walk) takeRest(ctx context.Context) {
	w.query.Limit = 0
	for w.rest && w.left > 0 && w.err == nil {
		w.renew(ctx)
		d := w.next(ctx)
		if d == nil {
			return
		}
		w.left--
		w.stays(ctx, d)
		w.rest = givenBack(d)
	}
}

// givenBack reports whether a quorum queue has handed out a letter before.
func givenBack(d *amqp.Delivery) bool {
	_, counted := d.Headers[deliveryCountHeader]
	_, acquired := d.Headers[acquiredCountHeader]
	return d.Redelivered && (counted || acquired)
}

// giveBack gives back what stays and what was handed out ahead, and waits until it is in its place again, so that who looks once
// more sees it.
//
// A nack costs no attempt on a quorum queue from 4.3 on. On 3.10 it does, and puts the letters behind all others; the end of the channel costs as much there and
// leaves the order as it was.
func (w *walk) giveBack(ctx context.Context) error {
	if w.ch.IsClosed() {
		if w.pending != nil {
			<-w.pending
		}
		return nil // the server has done so
	}
	for deliveries := w.deliveries; deliveries != nil || w.pending != nil; {
		if w.pending == nil && !w.ending {
			w.cancel(ctx)
		}
		for w.saturated() {
			w.publish(ctx)
			w.settle(ctx, <-w.results)
		}
		w.ahead.waiting()
		select {
		case d, open := <-deliveries:
			if !open {
				deliveries = nil
				continue
			}
			w.ahead.took(len(d.Body))
			w.stays(ctx, &d)
		case a := <-w.pending:
			w.answered(a)
			if w.ch.givenUp.Load() || w.broker.ctx.Err() != nil {
				deliveries = nil // they may never close
			}
		}
	}
	w.ahead.waiting()
	w.finish(ctx)
	if w.ch.IsClosed() || w.ch.givenUp.Load() {
		return nil
	}
	back := w.stay + w.kept
	// A busy server can take seconds to requeue. Other consumers may take the dead letters first, and
	// then the count never arrives, so the wait is short if there are any.
	patience := maxIdle
	if w.hasConsumers {
		patience = letterIdle
	}
	patience += time.Duration(back) * letterBack
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxCloseAnswer+maxIdle+patience)
	defer cancel()
	at := w.broker.declarer(w.own)
	defer at.close()
	others, err := w.ready(ctx, at.do)
	if err != nil || back == 0 {
		return err
	}
	if w.ch.server.atLeast(4, 3) {
		err = w.ch.Nack(0, true, true) // 0: all that there are
	} else {
		err = w.ch.close(ctx)
	}
	for until := time.Now().Add(patience); err == nil && time.Now().Before(until); time.Sleep(time.Millisecond) {
		var n int
		if n, err = at.messages(ctx, w.queue); n >= others+back {
			break
		}
	}
	return err
}

// tag names the consumer that is on. What several had is given back in the order of their tags.
func (w *walk) tag() string { return fmt.Sprintf("%s.dead.%06d", consumerTag, w.consumers) }

// consume begins a consumer whose prefetch fits the letters that were seen so far.
func (w *walk) consume(ctx context.Context) error {
	w.stay += w.kept
	w.window, w.kept = min(w.wanted(), max(4*w.window, firstWindow)), 0
	if w.query.Limit > 0 && w.largest == 0 {
		w.window = min(w.query.Limit, maxWindow)
	}
	w.consumers++
	w.ending = false
	return w.do(ctx, func(ch *amqp.Channel) (err error) {
		if err = ch.Qos(w.window, 0, false); err != nil {
			return err
		}
		// Whoever consumes the queue comes first.
		w.deliveries, err = ch.Consume(w.queue, w.tag(), false, false, false, false, amqp.Table{"x-priority": int32(-1)})
		return err
	})
}

// wanted is how many letters the server should hand out ahead.
func (w *walk) wanted() int { return max(1, min(maxWindow, windowBytes/max(w.largest, 1))) }

// renew ends the consumer if letters that stay take up much of its prefetch, or if the letters want another. The next follows when all of it is received.
func (w *walk) renew(ctx context.Context) {
	need := min(w.wanted(), w.left)
	if w.query.Limit > 0 {
		need = min(need, w.query.Limit-w.shown)
	}
	free := w.window - w.kept
	if w.ending || w.pending != nil || free*2 >= need && w.window <= 2*w.wanted() {
		return
	}
	w.cancel(ctx)
}

func (w *walk) fail(err error) {
	if w.err == nil {
		w.err = err
	}
}

// next returns the next letter, and sees to the others meanwhile; nil: there is none, or the walk ends.
func (w *walk) next(ctx context.Context) *amqp.Delivery {
	began := time.Now()
	var counted time.Time // when this call last asked how many are ready
	empty := false        // the server had none, but letters may still be on their way
	for w.err == nil {
		if len(w.batch) > 0 {
			w.timer.Reset(batchWait)
		} else {
			w.timer.Reset(letterIdle)
		}
		deliveries := w.deliveries
		if w.saturated() {
			deliveries = nil
		} else {
			w.ahead.waiting()
		}
		select {
		case d, open := <-deliveries:
			if open {
				w.ahead.took(len(d.Body))
				return &d
			}
			if w.pending != nil {
				w.answered(<-w.pending)
			}
			switch {
			case w.ch.err() != nil:
				w.err = w.ch.lost() // it says more than a request that failed with it
			case w.err != nil:
			case empty:
				return nil // others took them
			case w.ending:
				w.fail(w.consume(ctx))
			default:
				w.fail(errCancelled)
			}
		case a := <-w.pending:
			w.answered(a)
			switch {
			case w.ending || a.err != nil:
			case !counted.IsZero() && a.ready == 0:
				empty = true
				w.cancel(ctx)
			case counted.Sub(began) > maxIdle:
				w.fail(fmt.Errorf("the server delivers none of its %d messages: the queue has a single active consumer elsewhere, or is a stream", a.ready))
			default:
				w.renew(ctx)
			}
		case r := <-w.results:
			w.settle(ctx, r)
			w.renew(ctx) // refused letters take up room too
			began = time.Now()
		case <-ctx.Done():
			w.fail(context.Cause(ctx))
		case <-w.timer.C:
			if w.under > 0 || len(w.batch) > 0 {
				w.publish(ctx)
			} else if w.pending == nil && !w.ending {
				counted = time.Now()
				w.ask(func() (a answer) {
					a.ready, a.err = w.ready(ctx, w.do)
					return a
				})
			}
		}
	}
	return nil
}

// look shows a letter, if it is meant, and takes note of what is to become of it. It reports false if the walk is to end.
func (w *walk) look(ctx context.Context, d *amqp.Delivery) bool {
	w.left--
	w.rest = givenBack(d)
	w.largest = max(w.largest, len(d.Body))
	l, back := w.read(d)
	l.Live = l.Live || w.hasConsumers && onlyExpired(d)
	l.ID = identity(d)
	if w.alike[l.ID]++; w.alike[l.ID] > 1 {
		l.ID = fmt.Sprintf("%s-%d", l.ID, w.alike[l.ID])
	}
	// A move changes the ID, which invalidates cursors. A filter still finds the letter by an old ID.
	asked, current := w.asked[l.ID], l.ID
	if _, n := moves(d); n > 0 {
		current += moveMark + strconv.Itoa(n)
	}
	l.ID = cmp.Or(asked, current)
	action := deadletter.ActionKeep
	switch {
	case !w.found:
		w.found = current == w.query.After
	case w.query.Match(l):
		w.shown++
		action = w.visit(l)
	}
	switch action {
	case deadletter.ActionStop:
		w.stays(ctx, d)
		return false
	case deadletter.ActionSendBack:
		if l.To == "" {
			w.stays(ctx, d)
			w.query.Tell(l, errors.New("rabbit: the dead letter has no source queue; name a destination (Options.To)"))
			break
		}
		if w.query.Body != nil {
			back.Body = w.query.Body
		}
		w.copy(ctx, &copied{letter: l, of: d, to: l.To, msg: back})
	case deadletter.ActionDelete:
		w.gone(l, d.DeliveryTag)
	default:
		w.stays(ctx, d)
	}
	if w.shown == w.query.Limit && w.shown > 0 {
		return false
	}
	w.renew(ctx)
	return true
}

// gone takes a letter out of the queue.
func (w *walk) gone(l *deadletter.Letter, tag uint64) {
	err := w.ch.Ack(tag, false)
	if err != nil {
		w.fail(writeError(err))
	}
	if l != nil {
		w.query.Tell(l, err)
	}
}
