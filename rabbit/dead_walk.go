package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ctxtime"
)

// This file walks a dead-letter queue with a consumer on a separate connection. AMQP cannot show a
// message without delivering it. A dead letter that is to stay is therefore held unacked, without
// its body, and requeued when the walk ends. If it were requeued immediately, it would be the next
// delivery.

const (
	firstWindow = 16                     // the initial prefetch
	maxWindow   = 10_000                 // the largest prefetch, for small messages
	windowBytes = 32 << 20               // the memory budget for bodies
	idleTime    = 200 * time.Millisecond // time without a delivery before the queue's length is checked
	requeueTime = 100 * time.Microsecond // the time allowed for requeuing one message
	maxIdle     = 5 * time.Second        // how long a queue with messages may deliver none
	countTime   = 250 * time.Millisecond // the server's timeout for counting a quorum queue
	maxBehind   = 40 * time.Second       // how long a reply may wait behind windowBytes on a slow link
)

// walk is the state of one Walk call. Only the calling goroutine changes it. Requests and copies run
// in the background, and report through pending and results.
type walk struct {
	*deadLetters
	query  *deadletter.Query
	visit  func(*deadletter.Letter) deadletter.Action
	link   *link
	ch     *channel
	ahead  *readAhead
	copies *sender
	limit  int // the queue's delivery limit; 0 until probed, negative if none

	hasConsumers bool // other than this walk, when it began

	deliveries <-chan amqp.Delivery
	pending    chan answer // receives the answer to the request in flight; nil: there is none
	consumers  int         // started so far
	cancelling bool        // the current consumer is being cancelled
	window     int         // the prefetch of the current consumer
	held       int         // dead letters held by the current consumer

	credit     atomic.Int64 // deliveries that the server may still send to the current consumer
	lastTag    uint64       // of the latest delivery
	earlierTag uint64       // of the last delivery to an earlier consumer
	postponed  []uint64     // acks that wait for the cancellation
	lateAcks   int          // acks since the current consumer was cancelled

	heldEarlier  int  // dead letters held by earlier consumers
	moreRequeued bool // the latest message was requeued before, so the next may be too
	left         int  // how many of the initial messages are still to be examined
	shown        int
	found        bool // query.After has been passed
	largest      int  // the largest body so far
	occurrences  map[string]int
	filterIDs    map[string]string // the IDs in the filter, by their part before moveMark
	moving       bool              // one was replaced by a copy, so all later ones are too; see keep

	batch    []*deadCopy // not yet published
	inFlight int         // batches being published
	copying  int         // body bytes in batch and in flight
	results  chan []*deadCopy
	err      error // ends the walk
	timer    *time.Timer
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
		deadLetters: q, query: &query, visit: visit, link: own, ch: ch, ahead: limitReadAhead(ch.conn), copies: newSender(q.broker, defaultWindow),
		found: query.After == "", occurrences: make(map[string]int), results: make(chan []*deadCopy), timer: time.NewTimer(idleTime),
	}
	w.filterIDs = make(map[string]string)
	for _, id := range append([]string{query.ID}, query.IDs...) {
		base, _, _ := strings.Cut(id, moveMark)
		w.filterIDs[base] = id
	}
	defer w.timer.Stop()
	defer w.ahead.waiting()
	defer func() {
		if p, ok := w.copies.channels.current(); ok {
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

// ready returns the number of ready messages. The server reports zero for a quorum queue that does
// not answer within countTime (measured on 4.3). A slow zero is therefore checked again, but only
// until maxIdle, because the network may be the cause.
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

// requestContext returns a context for requests whose replies arrive behind all prefetched messages.
// It outlives ctx by maxBehind.
func (w *walk) requestContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return ctxtime.Outlive(w.broker.ctx, ctx, maxBehind)
}

// do makes a request on the walk's channel. The end of ctx does not abandon the request, because
// that would close the channel and cost each held message an attempt.
func (w *walk) do(ctx context.Context, request func(*amqp.Channel) error) error {
	ctx, cancel := w.requestContext(ctx)
	defer cancel()
	return w.ch.do(ctx, request)
}

// startRequest makes a request in the background. Its reply arrives behind all prefetched messages,
// so the walk has to keep taking those, or their bodies would pile up in memory. No other request
// may be pending.
func (w *walk) startRequest(request func() answer) {
	pending := make(chan answer, 1)
	w.pending = pending
	go func() { pending <- request() }()
}

// finishRequest records the result of the pending request.
func (w *walk) finishRequest(a answer) {
	w.pending = nil
	w.fail(a.err)
	for _, tag := range w.postponed {
		_ = w.ack(tag) // a failure ends the walk
	}
	w.postponed = nil
}

// run examines the dead letters and applies each action. It requeues the rest, however the walk
// ends.
func (w *walk) run(ctx context.Context) error {
	if err := w.consume(ctx); err != nil {
		return err
	}
	for w.left > 0 && w.err == nil {
		d := w.next(ctx)
		if d == nil || !w.examine(ctx, d) {
			break
		}
	}
	w.takeRequeued(ctx)
	w.finish(ctx)
	err := w.requeueAll(ctx)
	return errors.Join(w.err, err)
}

// takeRequeued takes the remaining messages that an earlier, longer walk requeued. A quorum queue
// delivers those first and appends newly requeued messages to them, so they keep their order only if
// all are requeued together.
func (w *walk) takeRequeued(ctx context.Context) {
	w.query.Limit = 0
	for w.moreRequeued && w.left > 0 && w.err == nil {
		w.renew(ctx)
		d := w.next(ctx)
		if d == nil {
			return
		}
		w.left--
		w.keep(ctx, d)
		w.moreRequeued = wasRequeued(d)
	}
}

// wasRequeued reports whether a quorum queue has delivered d before.
func wasRequeued(d *amqp.Delivery) bool {
	_, counted := d.Headers[deliveryCountHeader]
	_, acquired := d.Headers[acquiredCountHeader]
	return d.Redelivered && (counted || acquired)
}

// requeueAll requeues the held and prefetched messages. It waits until they are ready again, so that
// the next walk sees them.
//
// From 4.3 on it nacks them, which costs no attempt on a quorum queue. On 3.10 a nack costs an
// attempt and moves them to the end. Closing the channel costs the same there, and keeps the order.
func (w *walk) requeueAll(ctx context.Context) error {
	if w.ch.IsClosed() {
		if w.pending != nil {
			w.finishRequest(<-w.pending)
		}
		return nil // the server has requeued them
	}
	w.drain(ctx)
	w.flushAcks(ctx)
	if w.ch.IsClosed() || w.ch.abandoned.Load() {
		return nil
	}
	back := w.heldEarlier + w.held
	// A busy server can take seconds to requeue. Other consumers may take the dead letters first, and
	// then the count never arrives, so the wait is short if there are any.
	patience := maxIdle
	if w.hasConsumers {
		patience = idleTime
	}
	patience += time.Duration(back) * requeueTime
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxCloseAnswer+maxIdle+patience)
	defer cancel()
	at := w.broker.declarer(w.link)
	defer at.close()
	others, err := w.ready(ctx, at.do)
	if err != nil || back == 0 {
		return err
	}
	if w.ch.server.atLeast(4, 3) {
		err = w.ch.Nack(0, true, true) // tag 0 means all unsettled deliveries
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

// idealWindow returns the prefetch that fits windowBytes.
func (w *walk) idealWindow() int { return max(1, min(maxWindow, windowBytes/max(w.largest, 1))) }

// renew cancels the consumer if held messages occupy much of its prefetch, or if the prefetch no
// longer suits the message sizes. next starts the successor once the deliveries are drained.
func (w *walk) renew(ctx context.Context) {
	need := min(w.idealWindow(), w.left)
	if w.query.Limit > 0 {
		need = min(need, w.query.Limit-w.shown)
	}
	free := w.window - w.held
	if w.cancelling || w.pending != nil || free*2 >= need && w.window <= 2*w.idealWindow() {
		return
	}
	w.cancel(ctx)
}

func (w *walk) fail(err error) {
	if w.err == nil {
		w.err = err
	}
}

// next returns the next message, and processes replies and confirms while it waits. It returns nil
// if there are no more messages or the walk has failed.
func (w *walk) next(ctx context.Context) *amqp.Delivery {
	began := time.Now()
	var counted time.Time // when this call last asked how many are ready
	empty := false        // the server had none, but some may still be in transit
	for w.err == nil {
		if len(w.batch) > 0 {
			w.timer.Reset(batchWait)
		} else {
			w.timer.Reset(idleTime)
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
				w.took(&d)
				return &d
			}
			if w.pending != nil {
				w.finishRequest(<-w.pending)
			}
			switch {
			case w.ch.err() != nil:
				w.err = w.ch.lost() // more informative than the error of a failed request
			case w.err != nil:
			case empty:
				return nil // others took them
			case w.cancelling:
				w.fail(w.consume(ctx))
			default:
				w.fail(errCancelled)
			}
		case a := <-w.pending:
			w.finishRequest(a)
			switch {
			case w.cancelling || a.err != nil:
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
			w.renew(ctx) // messages with a rejected copy occupy the prefetch too
			began = time.Now()
		case <-ctx.Done():
			w.fail(context.Cause(ctx))
		case <-w.timer.C:
			if w.inFlight > 0 || len(w.batch) > 0 {
				w.publish(ctx)
			} else if w.pending == nil && !w.cancelling {
				counted = time.Now()
				w.startRequest(func() (a answer) {
					a.ready, a.err = w.ready(ctx, w.do)
					return a
				})
			}
		}
	}
	return nil
}

// examine passes d to visit if it matches the query, and starts the chosen action. It reports
// whether the walk continues.
func (w *walk) examine(ctx context.Context, d *amqp.Delivery) bool {
	w.left--
	w.moreRequeued = wasRequeued(d)
	w.largest = max(w.largest, len(d.Body))
	l, back := w.read(d)
	l.Live = l.Live || w.hasConsumers && onlyExpired(d)
	l.ID = identity(d)
	if w.occurrences[l.ID]++; w.occurrences[l.ID] > 1 {
		l.ID = fmt.Sprintf("%s-%d", l.ID, w.occurrences[l.ID])
	}
	// A move changes the ID, which invalidates cursors. A filter still matches the old ID.
	asked, current := w.filterIDs[l.ID], l.ID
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
	if action == deadletter.ActionSendBack || action == deadletter.ActionDelete {
		w.probeLimit(ctx) // see ack
	}
	switch action {
	case deadletter.ActionStop:
		w.keep(ctx, d)
		return false
	case deadletter.ActionSendBack:
		if l.To == "" {
			w.keep(ctx, d)
			w.query.Tell(l, errors.New("rabbit: the dead letter has no source queue; name a destination (Options.To)"))
			break
		}
		if w.query.Body != nil {
			back.Body = w.query.Body
		}
		w.addCopy(ctx, &deadCopy{letter: l, original: d, to: l.To, msg: back})
	case deadletter.ActionDelete:
		w.remove(l, d.DeliveryTag)
	default:
		w.keep(ctx, d)
	}
	if w.shown == w.query.Limit && w.shown > 0 {
		return false
	}
	w.renew(ctx)
	return true
}
