package admission

import (
	"cmp"
	"context"
	"sync"
	"time"
)

const (
	// A time limit covers at least this many of the server's recent response times. A call on a new
	// connection needs several round trips.
	patienceFactor = 8
	maxPatience    = 30 * time.Second
)

// Patience returns a time limit, or a longer one while the server is slow. Cancelling a statement that
// is only slow would lose its work and add to the load.
func (l *Line) Patience(limit time.Duration) time.Duration {
	return max(limit, min(patienceFactor*l.Latency(), maxPatience))
}

// DefaultIdleTimeout is how long the server waits for the next statement of a transaction that settle has
// begun for itself. It exceeds a slow round trip, and is shorter than an outage that the default lease covers.
const DefaultIdleTimeout = 10 * time.Second

// IdleTimeout returns that time for the call under ctx. It grows while the server is slow.
func (l *Line) IdleTimeout(ctx context.Context) time.Duration {
	return l.Patience(cmp.Or(CallOf(ctx).IdleTimeout, DefaultIdleTimeout))
}

// PatienceOf is [Line.Patience] for the line of the call under ctx, if there is one.
func PatienceOf(ctx context.Context, limit time.Duration) time.Duration {
	return markOf(ctx).line.Patience(limit)
}

// Limit is like [context.WithTimeout], but its time starts again whenever a statement gets a connection,
// and grows with [Line.Patience]. Zero means no limit.
func (l *Line) Limit(ctx context.Context, length time.Duration) (context.Context, context.CancelFunc) {
	return l.LimitUpTo(ctx, length, maxPatience)
}

// LimitUpTo is like [Line.Limit], but a slow server stretches the time only up to most.
func (l *Line) LimitUpTo(ctx context.Context, length, most time.Duration) (context.Context, context.CancelFunc) {
	switch {
	case length == 0:
		return ctx, func() {}
	case l == nil:
		return context.WithTimeout(ctx, length)
	}
	return (&limit{Context: ctx, line: l, length: length, most: most}).start(false)
}

// limit is the context of [Line.Limit]. It has the deadline and the values of its parent.
type limit struct {
	context.Context
	line   *Line
	length time.Duration // 0 is unlimited
	most   time.Duration // to which length is stretched
	outer  *limit        // may be nil
	ends   context.Context
	cancel context.CancelCauseFunc

	mu    sync.Mutex // guards the fields below
	began time.Time
	timer *time.Timer // nil until it is needed
}

type limitKey struct{}

// BelongsToCall implements runctx.CallKey.
func (limitKey) BelongsToCall() {}

func limitOf(ctx context.Context) *limit {
	c, _ := ctx.Value(limitKey{}).(*limit)
	return c
}

// start returns the context. With lenient, a running statement may outlast the deadline of the parent.
func (c *limit) start(lenient bool) (context.Context, context.CancelFunc) {
	parent := c.Context
	c.outer = limitOf(parent)
	c.began = time.Now()
	stop := func() bool { return false }
	if _, timed := parent.Deadline(); lenient && timed && parent.Err() == nil {
		c.ends, c.cancel = context.WithCancelCause(context.WithoutCancel(parent))
		stop = context.AfterFunc(parent, c.check)
	} else {
		c.ends, c.cancel = context.WithCancelCause(parent)
	}
	if c.length > 0 {
		c.check()
	}
	return c, func() {
		stop()
		c.cancel(nil)
		c.check()
	}
}

// statementTime returns how long a statement may run under a limit of the given length. A slow server, whose
// statements deserve patience, stretches the time up to most. After the caller's deadline, only that time remains.
func statementTime(length, most, patience time.Duration, afterDeadline bool) time.Duration {
	stretched := min(patience, most)
	if afterDeadline {
		return stretched
	}
	return max(length, stretched)
}

// check ends the context if its time has passed, and otherwise sets the timer.
func (c *limit) check() {
	parentErr := c.Context.Err()
	if parentErr == context.Canceled {
		c.cancel(parentErr)
	}
	length := statementTime(c.length, c.most, c.line.Patience(0), parentErr == context.DeadlineExceeded)
	c.mu.Lock()
	defer c.mu.Unlock()
	left := time.Until(c.began.Add(length))
	switch {
	case c.ends.Err() != nil:
		if c.timer != nil {
			c.timer.Stop()
		}
	case left <= 0:
		c.cancel(context.DeadlineExceeded)
	case c.timer == nil:
		c.timer = time.AfterFunc(left, c.check)
	default:
		c.timer.Reset(left)
	}
}

// Restart starts the time of the [Line.Limit] of ctx again. Call it when the server has answered a
// statement of a transaction that has more.
func Restart(ctx context.Context) { limitOf(ctx).restart() }

// restart starts the time again for the next statement, unless the parent has ended. c may be nil.
func (c *limit) restart() {
	for ; c != nil; c = c.outer {
		if err := c.Context.Err(); err != nil {
			c.cancel(err)
		}
		c.mu.Lock()
		c.began = time.Now()
		c.mu.Unlock()
	}
}

func (c *limit) Done() <-chan struct{} { return c.ends.Done() }

// Err implements context.Context. The standard library can report an exceeded deadline only for a fixed time.
func (c *limit) Err() error {
	err := c.ends.Err()
	if err != nil && context.Cause(c.ends) == context.DeadlineExceeded {
		return context.DeadlineExceeded
	}
	return err
}

// AfterFunc lets derived contexts follow c without a goroutine.
func (c *limit) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.ends, f) }

func (c *limit) Value(key any) any {
	if key == (limitKey{}) {
		return c
	}
	return c.Context.Value(key)
}
