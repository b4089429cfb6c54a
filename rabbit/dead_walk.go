package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file walks a dead-letter queue on a separate connection. AMQP cannot show a message without
// delivering it, so a message that is to stay is kept in one of two ways:
//   - It is held unacked, without its body, and requeued when the walk ends.
//   - It is moved: a copy at the end of the queue replaces it.
//
// A quorum queue drops a requeued message whose delivery count is past the limit. A policy can set
// any limit, also on a queue that was declared without one, and AMQP does not show policies. A
// message is therefore held only if its count is zero and the requeue is free. Once one message is
// moved, all later ones are moved too, which restores the order. No message is moved if the management
// API shows that the queue has no limit.

const (
	maxWindow     = 256     // the most messages that are taken together; a crash may duplicate as many
	countedWindow = 64      // the same after a counted message, which a crash may drop
	windowBytes   = 4 << 20 // the memory budget for bodies

	orderGrace  = 5 * time.Second  // how long a cancelled walk continues to restore the queue's order
	maxFullTime = 10 * time.Second // how long a drained queue may reject every copy
)

// walk is the state of one Walk call. Only the calling goroutine uses it.
type walk struct {
	*deadLetters
	query  *deadletter.Query
	visit  func(*deadletter.Letter) deadletter.Action
	link   *link
	ch     *channel // in transaction mode; see commit
	ahead  *readAhead
	copies *sender

	// inspect sets these before the first message is taken.
	quorum       bool  // it is a quorum queue, or its type is unknown
	mayMove      bool  // a requeue could harm messages, and copies can be published
	useGet       bool  // a consumer could delete the queue
	hasConsumers bool  // other than this walk; the order of such a queue is not restored
	policyErr    error // why the management API could not be read

	deliveries <-chan amqp.Delivery // of the current consumer; nil if there is none
	expected   int                  // deliveries that the current consumer still waits for
	consumers  int                  // started so far
	window     int                  // the upper bound of the latest window
	largest    int                  // the largest body so far

	left         int  // how many of the initial messages are still to be taken
	visiting     bool // the visitor wants more dead letters
	found        bool // query.After has been passed
	shown        int
	skipped      int
	occurrences  map[string]int
	moreRequeued bool // the latest message was requeued before, so the next may be too

	moving      bool // every kept message is moved
	mark        int  // identifies the copies that this walk is making
	refreshMark int  // identifies the copies that refresh made; 0 before it

	held     []uint64    // the delivery tags to requeue
	redrives []*deadCopy // not yet published
	moves    []*deadCopy // not yet confirmed
	removals []removal   // not yet committed
	stalled  time.Time   // since when a full queue has rejected every copy, or zero

	err    error // the first failure; it ends the visits
	broken bool  // no more messages may be taken
}

// Walk implements [deadletter.Queue].
func (q *deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	if query.Newest {
		return fmt.Errorf("%s: RabbitMQ can list only the oldest first: %w", q.Name(), errors.ErrUnsupported)
	}
	if q.broker == nil {
		return &settle.ConfigError{Source: q.Name(), Setting: "Broker", Reason: "is nil", Fix: "set it to the result of rabbit.New"}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(q.broker.ctx, cancel)()
	if err := q.lockInBroker(ctx); err != nil {
		return fmt.Errorf("%s: %w", q.Name(), err)
	}
	defer q.broker.walking.Delete(q.queue)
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
		deadLetters: q, query: &query, visit: visit, link: own, ch: ch, ahead: limitReadAhead(ch.conn),
		copies: newSender(q.broker, defaultWindow), mark: newMark(), visiting: true, found: query.After == "",
		occurrences: make(map[string]int),
	}
	defer w.ahead.waiting()
	defer w.closeSender()
	err = w.inspect(ctx)
	if err == nil && w.left > 0 {
		err = w.run(ctx)
	}
	switch {
	case errors.Is(err, deadletter.ErrMayLoseData):
		return err
	case err != nil:
		return declareError(q.Name(), "listing its dead letters", err)
	case !w.found:
		return fmt.Errorf("%s: dead letter %q was removed; start again from the first page: %w", q.Name(), query.After, deadletter.ErrNotFound)
	}
	return nil
}

// run examines the dead letters and applies each action. It requeues the held messages, however the
// walk ends.
func (w *walk) run(ctx context.Context) error {
	if err := w.do(ctx, (*amqp.Channel).Tx); err != nil {
		return err
	}
	grace, cancel := ctxtime.Outlive(w.broker.ctx, ctx, orderGrace)
	defer cancel()
	w.moving = w.mayMove && w.countsReturns()
	for w.needsMore(ctx, grace) {
		batch := w.take(ctx)
		if w.mayMove && !w.hasConsumers && w.refreshMark == 0 && slices.ContainsFunc(batch, isCounted) {
			w.refresh(ctx, grace, batch)
			continue
		}
		for i := range batch {
			w.examine(ctx, &batch[i])
		}
		w.flush(ctx)
	}
	for _, c := range w.moves {
		w.giveUp(c)
	}
	return errors.Join(w.err, w.release(ctx))
}

// countsReturns reports whether every requeue counts toward the delivery limit.
func (w *walk) countsReturns() bool { return w.quorum && !w.ch.server.atLeast(4, 3) }

// isCounted reports whether d has a delivery count, and so may be at the limit of a quorum queue.
// From 4.3 on, a message that the server dead-lettered keeps the count from its source queue.
func isCounted(d amqp.Delivery) bool {
	n, _ := count(d.Headers[deliveryCountHeader])
	return d.Redelivered && n > 0
}

// needsMore reports whether to take more messages. After the last visit that serves to keep the
// queue's order, until grace ends.
func (w *walk) needsMore(ctx, grace context.Context) bool {
	switch {
	case w.deliveries != nil: // the server has already sent them
		return true
	case w.broken:
		return false
	case len(w.moves) > 0: // the queue is full, and unacked messages do not count toward its length
		return time.Since(w.stalled) < maxFullTime
	case w.left == 0:
		return false
	case w.visiting && ctx.Err() == nil:
		return true
	case w.visiting:
		w.fail(context.Cause(ctx))
	}
	// A quorum queue delivers requeued messages first and appends newly requeued ones to them, so they
	// keep their order only if all are requeued together.
	unordered := !w.hasConsumers && (w.moving || w.moreRequeued)
	if unordered && grace.Err() != nil {
		w.abort(context.Cause(ctx))
		w.err = fmt.Errorf("%w; the order of the queue has changed", w.err)
		return false
	}
	return unordered
}

// refresh moves batch and all messages behind it without visiting them. The walk then continues with
// their copies, whose count is zero. A process that is killed in its visitor therefore holds no message
// that the server would drop.
func (w *walk) refresh(ctx, grace context.Context, batch []amqp.Delivery) {
	visiting := w.visiting
	heldBefore := len(w.held)
	w.visiting = false
	w.moving = true
	w.mark = newMark()
	w.refreshMark = w.mark
	for {
		for i := range batch {
			w.examine(ctx, &batch[i])
		}
		w.flush(ctx)
		if !w.needsMore(ctx, grace) {
			break
		}
		batch = w.take(ctx)
	}
	if visiting && ctx.Err() != nil {
		w.fail(context.Cause(ctx))
	}
	if !visiting || w.err != nil || len(w.moves) > 0 {
		return
	}
	// The walk holds some of the copies if it had to make room in a full queue.
	if err := w.requeue(ctx, w.held[heldBefore:]); err != nil {
		w.abort(err)
		return
	}
	w.held = w.held[:heldBefore]
	state, err := w.state(ctx, w.do)
	if err != nil {
		w.abort(err)
		return
	}
	w.left = state.Messages
	w.visiting = true
	w.moving = w.countsReturns()
	w.mark = newMark()
	w.window = 0
}

// fail ends the visits. The walk still restores the queue's order.
func (w *walk) fail(err error) {
	w.err = cmp.Or(w.err, err)
	w.visiting = false
}

// abort ends the walk as soon as possible.
func (w *walk) abort(err error) {
	w.fail(err)
	w.broken = true
}

// examine applies the visitor's action to d, or keeps d if it is not to be visited.
func (w *walk) examine(ctx context.Context, d *amqp.Delivery) {
	unfoldHeaders(d.Headers)
	_, mark := moved(d)
	if mark == w.mark { // moving it again would never end
		w.held = append(w.held, d.DeliveryTag)
		return
	}
	initial := w.left > 0 && (w.refreshMark == 0 || mark == w.refreshMark || w.isOversize(d))
	w.left = max(w.left-1, 0)
	_, acquired := d.Headers[acquiredCountHeader]
	w.moreRequeued = w.quorum && d.Redelivered && (acquired || isCounted(*d))
	if w.visiting && ctx.Err() != nil {
		w.fail(context.Cause(ctx))
	}
	if w.ch.IsClosed() {
		w.abort(w.ch.lost())
	}
	if !w.visiting || !initial {
		w.keep(d)
		return
	}
	l, back := w.read(d)
	l.Live = l.Live || w.hasConsumers && onlyExpired(d)
	switch w.choose(l, identity(d)) {
	case deadletter.ActionRedrive:
		w.addRedrive(d, l, back)
	case deadletter.ActionDelete:
		w.remove(d, l, false)
	case deadletter.ActionStop:
		w.visiting = false
		w.keep(d)
	default:
		w.keep(d)
	}
}

// choose sets the ID of l, and returns the visitor's action if the query selects l.
func (w *walk) choose(l *deadletter.Letter, id string) deadletter.Action {
	w.occurrences[id]++
	if n := w.occurrences[id]; n > 1 {
		id = fmt.Sprintf("%s-%d", id, n)
	}
	l.ID = id
	if !w.found || !w.query.Match(l) {
		w.found = w.found || id == w.query.After
		w.skipped++
		return deadletter.ActionKeep
	}
	w.shown++
	if w.shown == w.query.Limit {
		w.visiting = false
	}
	return w.visit(l)
}

// keep ensures that d is still in the queue after the walk.
func (w *walk) keep(d *amqp.Delivery) {
	if w.moving || w.mayMove && isCounted(*d) {
		w.move(d)
		return
	}
	w.held = append(w.held, d.DeliveryTag)
}
