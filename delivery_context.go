package settle

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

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

// Takes implements [hook.TimedHandler]. It records a deadline that only the drain needs to know. The
// deadline is stored as a negative number and does not cancel this context.
func (c *lazyContext) Takes(timeout time.Duration) {
	if timeout > 0 {
		timeout = -saturatingAdd(timeout, time.Since(c.parent.epoch))
	}
	c.deadline.Store(int64(timeout))
}

// Retime implements [hook.TimedHandler].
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
	if key == hook.TimedHandlerKey {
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
