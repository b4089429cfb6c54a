package settle

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/overtime"
	"github.com/settlemq/settle/internal/typed"
)

// Delivery is one delivery of a message to this process. The source sets the exported fields, and
// they do not change afterwards. A handler may retain a Delivery, but must not modify it or the
// contents of Body and Headers.
type Delivery struct {
	ID      string  // Message.ID or, in a queue table without one, the row id; may be empty
	Key     string  // the ordering or routing key; may be empty
	Body    []byte  // the payload
	Headers Headers // nil when there are none
	// Attempt is the attempt number, starting at 1. It is 0 if the backend cannot count attempts.
	Attempt int
	// Final reports whether this is the last attempt, so that a failure dead-letters the message.
	Final bool
	// Published is when the message was published or inserted, by the backend's clock. It is zero
	// if the backend does not report it.
	Published time.Time
	// Expires is when the message expires, or zero if it does not. See [Message].
	Expires time.Time
	// CorrelationID, Type and ContentType are the values that the publisher set, or empty.
	CorrelationID, Type, ContentType string
	// Native is the source's own record of the delivery. Only sources use it; handlers call
	// [Delivery.As].
	Native any
	// ContentEncoding and ReplyTo are the values that the publisher set, or empty. See [Message].
	ContentEncoding, ReplyTo string
	// Snoozes is how often handlers have snoozed the message; see [Snooze]. It is always 0 if the
	// backend cannot store the count.
	Snoozes int
	// Crashes is how often the message was interrupted since a handler last finished with it. A lost
	// connection or lease can count too. It is always 0 without Options.MaxCrashes.
	Crashes int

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

// Headers are the metadata of a message. String values work on every backend; each backend
// documents the other types that it supports. A nil Headers can be read.
type Headers map[string]any

// Get returns the named header as a string. It formats values that are not strings or bytes, and
// returns "" if the header is absent or nil.
func (h Headers) Get(name string) string {
	switch v := h[name].(type) {
	case nil:
		return ""
	case string:
		return v
	case []byte:
		return string(v)
	default:
		return fmt.Sprint(v)
	}
}

// Clone returns a shallow copy of h.
func (h Headers) Clone() Headers {
	if h == nil {
		return nil
	}
	c := make(Headers, len(h)+1)
	for k, v := range h {
		c[k] = v
	}
	return c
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
	next           *Delivery                    // the next delivery of a Whole group
	permitWaiter   chan<- struct{}              // see keepPermits; usually nil
	policy         atomic.Pointer[typed.Policy] // nil unless this is a typed job
	lane           *lane                        // nil without a lane
	verdict        Verdict
	duration       time.Duration // the handler's run time; zero without an observer or Runtime.Control
	settleFailures int
	stage          atomic.Int32 // stageQueued, stageStarted or stageWithdrawn
	groupSize      int32        // the size of its group when it was held or parked
	wait           waitKind     // guarded by session.waitMu
	predecided     bool         // the verdict was set on receipt; the handler is skipped
	lanePanicked   bool         // Options.Lane panicked with verdict.Cause; the handler is skipped
	crashSlot      bool         // it holds one of processSlots
	unfinished     bool         // the drain ended before the handler or the settlement
}

// The values of deliveryState.stage. A worker and Registration.Withdraw compete to change stageQueued.
const (
	stageQueued int32 = iota
	stageStarted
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

// lazyContext is a context that allocates only when it is used. It creates a real context on the
// first call of Done or Err; Deadline and most Value calls need none. It is embedded in a delivery,
// so a handler that ignores its context causes no allocation.
//
// After end, it is cancelled whether or not the real context exists.
type lazyContext struct {
	parent *sessionContext
	// deadline is in nanoseconds since the parent's epoch, or zero for none. It cancels the context
	// with the cause ErrTimeout, and the drain reads it too. See Takes for negative values.
	deadline atomic.Int64

	inner atomic.Pointer[realContext] // nil until the context is used or ended
	// mu guards inner and its fields. Only the change from nil to endedUnused happens without it.
	mu sync.Mutex
}

// sessionContext is the cancellable parent of a session's lazy contexts. Their deadlines are
// offsets from its epoch, which take less memory than a time.Time.
type sessionContext struct {
	context.Context
	epoch time.Time
}

func newSessionContext(values context.Context, epoch time.Time) (*sessionContext, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(values)
	return &sessionContext{ctx, epoch}, cancel
}

// realContext holds the real context of a lazyContext that was used, or the cause of a lazyContext
// that ended before it was used.
type realContext struct {
	ended   bool
	retimed bool            // the handler runs under untimed
	ctx     context.Context // nil until the first use
	untimed context.Context // ctx without the deadline
	cancel  context.CancelCauseFunc
	release context.CancelFunc // stops the deadline's timer; nil without a deadline
	cause   error
}

// endedUnused is shared by all contexts that ended unused and without a cause. It is read-only.
var endedUnused = &realContext{ended: true}

// init prepares c for use under parent. A zero timeout means no deadline. Only end, or init with
// the same parent, may have been called before.
func (c *lazyContext) init(parent *sessionContext, timeout time.Duration) {
	if c.parent != parent { // a settler reuses its context while a source may still call Value
		c.parent = parent
	}
	if timeout > 0 {
		c.deadline.Store(int64(saturatingAdd(timeout, time.Since(parent.epoch))))
	}
}

// Takes implements [overtime.Handler]. It records a deadline that only the drain needs to know. The
// deadline is stored as a negative number and does not cancel this context.
func (c *lazyContext) Takes(timeout time.Duration) {
	if timeout > 0 {
		timeout = -saturatingAdd(timeout, time.Since(c.parent.epoch))
	}
	c.deadline.Store(int64(timeout))
}

// Retime implements [overtime.Handler].
func (c *lazyContext) Retime(timeout time.Duration) (untimed context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.inner.Load(); m != nil && m.ctx != nil {
		c.Takes(timeout)
		m.retimed = true
		return m.untimed
	}
	c.init(c.parent, timeout)
	return nil
}

// overdue reports whether the deadline passed so long ago that a handler which watches its context
// would have returned. It is safe for concurrent use.
func (c *lazyContext) overdue(epoch time.Time) bool {
	at := time.Duration(c.deadline.Load()).Abs()
	return at != 0 && time.Since(epoch) > saturatingAdd(at, cancelGrace)
}

// end ends the context with the given cause; nil means context.Canceled. A
// second call does nothing.
func (c *lazyContext) end(cause error) {
	if cause == nil && c.inner.CompareAndSwap(nil, endedUnused) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if cause != nil && c.inner.CompareAndSwap(nil, &realContext{ended: true, cause: cause}) {
		return
	}
	if made := c.inner.Load(); !made.ended {
		made.ended = true
		made.end(cause) // runs each AfterFunc in a goroutine of its own, never here
	}
}

func (m *realContext) end(cause error) {
	m.cancel(cause)
	if m.release != nil {
		m.release()
	}
}

// used reports whether a real context was made.
func (c *lazyContext) used() bool { return c.inner.Load() != nil }

// hasEnded reports whether end was called.
func (c *lazyContext) hasEnded() bool {
	if c.inner.Load() == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inner.Load().ended
}

// materialize returns the real context, and creates it on the first call.
func (c *lazyContext) materialize() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.inner.Load()
	if m == nil || m == endedUnused {
		known := m
		m = &realContext{ended: known != nil}
		if !c.inner.CompareAndSwap(known, m) { // end was called concurrently
			m.ended = true
			c.inner.Store(m)
		}
	}
	if m.ctx == nil {
		m.ctx, m.cancel = context.WithCancelCause(c.parent.Context)
		m.untimed = m.ctx
		if at := c.deadline.Load(); at > 0 {
			m.ctx, m.release = context.WithDeadlineCause(m.ctx, c.parent.epoch.Add(time.Duration(at)), ErrTimeout)
		}
		if m.ended {
			m.end(m.cause)
		}
	}
	return m.ctx
}

// endCause returns the cause with which the context ended, or nil if end was not called. It is also
// nil if an unused context was ended without a cause.
func (c *lazyContext) endCause() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	made := c.inner.Load()
	switch {
	case made == nil || !made.ended:
		return nil
	case made.ctx == nil:
		return made.cause
	case made.retimed:
		return context.Cause(made.untimed)
	}
	return context.Cause(made.ctx)
}

// Deadline implements context.Context.
func (c *lazyContext) Deadline() (time.Time, bool) {
	at, ok := c.parent.Deadline()
	if own := c.deadline.Load(); own > 0 {
		if mine := c.parent.epoch.Add(time.Duration(own)); !ok || mine.Before(at) {
			return mine, true
		}
	}
	return at, ok
}

// Done and Err implement context.Context. Both create the real context.
func (c *lazyContext) Done() <-chan struct{} { return c.materialize().Done() }

func (c *lazyContext) Err() error { return c.materialize().Err() }

// Value implements context.Context. Package context calls it to find the real context, with a key
// for which the parent returns itself. Other keys, such as that of a tenant or a logger, create no
// real context.
func (c *lazyContext) Value(key any) any {
	if key == overtime.Key {
		return c
	}
	if value := c.parent.Value(key); value != c.parent.Context {
		return value
	}
	return c.materialize().Value(key)
}

// endedContext is the context of a delivery that has no handler context.
var endedContext = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()
