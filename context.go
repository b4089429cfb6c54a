package settle

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/overtime"
)

// lazyContext is a context that costs nothing until somebody asks it for more
// than its deadline or a value: only then does it make a real one below its parent. It
// stands inside the delivery it belongs to, so that a handler that never looks
// at its context has no allocation for it.
//
// Once end was called it has ended, made or not.
type lazyContext struct {
	parent   *sessionContext
	deadline atomic.Int64 // nanoseconds since the parent's epoch; zero: none. Its cause is ErrTimeout. The drain reads it, too. Negative: see Takes

	made atomic.Pointer[madeContext] // nil: nobody has asked, and it has not ended
	mu   sync.Mutex                  // guards made and what it points to, but for the step from nil to unseen
}

// sessionContext is the parent of many lazy contexts, and one that can be cancelled. Their deadlines count from its epoch, so that each takes little room.
type sessionContext struct {
	context.Context
	epoch time.Time
}

func newSessionContext(epoch time.Time) (*sessionContext, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &sessionContext{ctx, epoch}, cancel
}

// madeContext is the real context of a lazyContext that somebody has looked at,
// or the cause it ended with before that.
type madeContext struct {
	ended   bool
	retimed bool            // the handler runs under untimed
	ctx     context.Context // nil: nobody has looked yet
	untimed context.Context // ctx without the deadline
	cancel  context.CancelCauseFunc
	release context.CancelFunc // of the deadline; nil without one
	cause   error
}

// unseen stands for all that ended without a cause before anybody looked. Nobody changes it.
var unseen = &madeContext{ended: true}

// begin readies c for use under parent, for as long as timeout; zero: no bound. Only end may have been called before, or begin with the same parent.
func (c *lazyContext) begin(parent *sessionContext, timeout time.Duration) {
	if c.parent != parent { // a settler begins its context again, and somebody may still ask that for a value
		c.parent = parent
	}
	if timeout > 0 {
		c.deadline.Store(int64(saturatingAdd(timeout, time.Since(parent.epoch))))
	}
}

// Takes implements [overtime.Handler]: the handler has a deadline of which the drain alone has to know. It is kept as a negative number, and this context does not end by it.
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
	if m := c.made.Load(); m != nil && m.ctx != nil {
		c.Takes(timeout)
		m.retimed = true
		return m.untimed
	}
	c.begin(c.parent, timeout)
	return nil
}

// overdue reports whether the deadline is over for so long that whoever looked at the context had time to end. Anybody may ask.
func (c *lazyContext) overdue(epoch time.Time) bool {
	at := time.Duration(c.deadline.Load()).Abs()
	return at != 0 && time.Since(epoch) > saturatingAdd(at, cutGrace)
}

// end ends the context with the given cause; nil means context.Canceled. A
// second call does nothing.
func (c *lazyContext) end(cause error) {
	if cause == nil && c.made.CompareAndSwap(nil, unseen) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if cause != nil && c.made.CompareAndSwap(nil, &madeContext{ended: true, cause: cause}) {
		return
	}
	if made := c.made.Load(); !made.ended {
		made.ended = true
		made.end(cause) // runs each AfterFunc in a goroutine of its own, never here
	}
}

func (m *madeContext) end(cause error) {
	m.cancel(cause)
	if m.release != nil {
		m.release()
	}
}

// used reports whether a real context was made.
func (c *lazyContext) used() bool { return c.made.Load() != nil }

// hasEnded reports whether end was called.
func (c *lazyContext) hasEnded() bool {
	if c.made.Load() == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.made.Load().ended
}

// real returns the context that stands for c, made at the first call.
func (c *lazyContext) real() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.made.Load()
	if m == nil || m == unseen {
		known := m
		m = &madeContext{ended: known != nil}
		if !c.made.CompareAndSwap(known, m) { // it has ended meanwhile
			m.ended = true
			c.made.Store(m)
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

// endedBy returns what end was called with first; nil if it was not, or without a cause.
func (c *lazyContext) endedBy() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	made := c.made.Load()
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

// Done and Err implement context.Context. Each makes the real context.
func (c *lazyContext) Done() <-chan struct{} { return c.real().Done() }

func (c *lazyContext) Err() error { return c.real().Err() }

// Value implements context.Context. Package context finds its own way to the real context through it, by a key that the parent knows as well.
// For any other key, such as that of a span or a logger, none is made.
func (c *lazyContext) Value(key any) any {
	switch {
	case key == overtime.Key:
		return c
	case c.parent.Value(key) == nil:
		return nil
	}
	return c.real().Value(key)
}

// endedContext stands in if a delivery has no context any more.
var endedContext = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()
