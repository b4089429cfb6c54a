package settle

import (
	"context"
	"log/slog"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

// Delivery is one delivery of a message to this process. The source sets the exported fields, and
// they do not change afterwards. A handler may retain a Delivery, but must not modify it or the
// contents of Body and Headers.
type Delivery struct {
	ID      string  // Message.ID or, in a queue table without one, the row id; may be empty
	Key     string  // the ordering or routing key; may be empty
	Body    []byte  // the payload
	Headers Headers // nil when there are none
	// Attempt is the attempt number, starting at 1. It is 0 if the backend cannot count attempts. A job
	// with steps counts from its last progress, so its next run can have a lower number.
	Attempt int
	// Final reports whether this is the last attempt, so that a failure dead-letters the message. A job with
	// steps is retried anyway if this run makes progress first, unless its attempt limit is 1.
	Final bool
	// Published is when the message was published or inserted, by the backend's clock. It is zero
	// if the backend does not report it.
	Published time.Time
	// Expires is when the message expires, or zero if it does not. See [Message].
	Expires time.Time
	// CorrelationID, Type and ContentType are the values that the publisher set, or empty.
	CorrelationID, Type, ContentType string
	// Native is the source's own record of the delivery. Only sources use it; handlers call
	// [Delivery.As]. A record that embeds the Delivery must define its own As method.
	Native any
	// ContentEncoding and ReplyTo are the values that the publisher set, or empty. See [Message].
	ContentEncoding, ReplyTo string
	// Snoozes is how often handlers have snoozed the message; see [Snooze]. It is always 0 if the
	// backend cannot store the count.
	Snoozes int
	// Crashes is how often the message was interrupted since a handler last finished with it. Lost
	// connections and leases can count too, but the runtime discounts them for Options.MaxCrashes. It is
	// always 0 without that option.
	Crashes int
	// Due is the Verdict.Due that the source has stored with the message, or zero. No handler starts before it.
	Due time.Time

	state deliveryState
}

// As retrieves the client library's form of the delivery, such as an amqp.Delivery or a
// pulsar.Message. If the source has a value of the type that target points to, As stores it and
// returns true. Each backend package lists its types. As panics unless target is a non-nil pointer.
func (d *Delivery) As(target any) bool {
	t := reflect.ValueOf(target)
	if t.Kind() != reflect.Pointer || t.IsNil() {
		panic("settle: As needs a non-nil pointer")
	}
	if n, ok := d.Native.(interface{ As(target any) bool }); ok && n.As(target) {
		return true
	}
	n := reflect.ValueOf(d.Native)
	if n.IsValid() && n.Type().AssignableTo(t.Elem().Type()) {
		t.Elem().Set(n)
		return true
	}
	return false
}

// MarkMalformed makes the runtime dead-letter the delivery with the given cause, without calling the handler.
// Only a source calls it, before Receive returns a message that it could not decode.
func (d *Delivery) MarkMalformed(cause error) {
	d.state.predecided = true
	d.state.verdict = Verdict{Action: ActionDeadLetter, Cause: cause}
}

// Context returns the context that an observer created for this delivery, or else the handler's
// context. A batch handler uses it to reach the trace of each delivery. Outside a handler, the
// context is already cancelled.
func (d *Delivery) Context() context.Context {
	switch lead := d.state.batchLead.Load(); {
	case d.state.observerCtx != nil:
		return d.state.observerCtx
	case lead != nil:
		return &lead.state.handlerCtx
	case d.state.handlerCtx.parent != nil:
		return &d.state.handlerCtx
	default:
		return endedContext
	}
}

// Place returns the queue that the delivery came from. It is zero if no Runtime received the
// delivery.
func (d *Delivery) Place() Place {
	if d.state.sess == nil {
		return Place{}
	}
	return d.state.sess.sub.place
}

// Logger returns the runtime's logger with attributes that identify the source and the message:
// its id, attempt and type. It is based on slog.Default() if no Runtime received the delivery.
func (d *Delivery) Logger() *slog.Logger {
	logger := slog.Default()
	if d.state.sess != nil {
		logger = d.state.sess.sub.logger
	}
	return slog.New(logger.Handler().WithAttrs(d.appendLogAttrs(nil)))
}

// deliveryState is the runtime's state for one delivery. It is embedded in the Delivery, so the
// runtime allocates nothing per message. It belongs to whichever receiver, worker, queue or settler
// currently has the delivery; only the contexts and atomic fields are shared.
type deliveryState struct {
	sess       *session
	received   time.Duration // since the session's epoch
	handlerCtx lazyContext
	// batchLead is the first delivery of the batch, whose context the batch handler gets. It is nil
	// for that delivery itself.
	batchLead atomic.Pointer[Delivery]
	// observerCtx is the context that the observer returned, or nil. handlerCtx.mu guards it until
	// the handler returns.
	observerCtx    context.Context
	next           *Delivery                      // the next delivery of a Whole group
	permitWaiter   chan<- struct{}                // see keepPermits; usually nil
	policy         atomic.Pointer[hook.JobPolicy] // nil unless this is a typed job
	lane           *lane                          // nil without a lane
	verdict        Verdict
	duration       time.Duration // the handler's run time; zero without an observer or Runtime.Control
	settleFailures int32
	stage          atomic.Int32 // stageQueued or a later stage
	groupSize      int32        // the size of its group when it was held or parked
	crashCount     crashCount
	wait           waitKind // guarded by session.waitMu
	predecided     bool     // the verdict was set on receipt; the handler is skipped
	lanePanicked   bool     // Options.Lane panicked with verdict.Cause; the handler is skipped
	crashSlot      bool     // it holds one of processSlots
	lostRunNoted   bool     // see noteLostRun; guarded by lostRuns.mu
	unfinished     bool     // the drain ended before the handler or the settlement
}

// The values of deliveryState.stage. A worker and Registration.Withdraw compete to change stageQueued.
const (
	stageQueued int32 = iota
	stageStarted
	stageSkipped // a worker has taken it, but does not pass it to the handler
	stageWithdrawn
)

// withdraw implements Registration.Withdraw.
func (d *Delivery) withdraw() bool {
	return d.state.stage.CompareAndSwap(stageQueued, stageWithdrawn) || d.state.stage.Load() == stageWithdrawn
}

// observerContext returns the context that the observer returned for d, or context.Background(). It
// is safe to call while the handler starts.
func (d *Delivery) observerContext() context.Context {
	d.state.handlerCtx.mu.Lock()
	defer d.state.handlerCtx.mu.Unlock()
	if d.state.observerCtx == nil {
		return context.Background()
	}
	return d.state.observerCtx
}

// groupLen returns the size of the group that starts with d. It is 1 for a single delivery.
func (d *Delivery) groupLen() (n int32) {
	for ; d != nil; d = d.state.next {
		n++
	}
	return n
}

// handlerOverdue reports whether the handler of d is still running well past its timeout.
func (d *Delivery) handlerOverdue() bool {
	lazy := &d.state.handlerCtx
	if lead := d.state.batchLead.Load(); lead != nil {
		lazy = &lead.state.handlerCtx
	}
	return lazy.overdue(d.state.sess.epoch) && !lazy.hasEnded()
}

// endContext cancels the context of d's handler, also if the handler has not started yet.
func (d *Delivery) endContext(cause error) {
	d.state.handlerCtx.end(cause)
	if lead := d.state.batchLead.Load(); lead != nil {
		lead.state.handlerCtx.end(cause)
	}
}

// age returns the time since d was received.
func (d *Delivery) age() time.Duration { return time.Since(d.state.sess.epoch) - d.state.received }
