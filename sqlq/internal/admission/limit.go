package admission

import (
	"cmp"
	"context"
	"sync"
	"time"
)

const (
	// patienceFactor times the server's recent response time is the shortest time limit that a call gets.
	// It leaves time for the several round trips of a new connection.
	patienceFactor = 8
	// maxPatience is the longest time to which a slow server extends a limit.
	maxPatience = 30 * time.Second
)

// Patience returns limit, extended while the server is slow. For example, a limit of 5 s becomes 16 s if
// statements have recently taken 2 s. Cancelling a statement that is only slow would lose its work and add
// to the load.
func (l *Line) Patience(limit time.Duration) time.Duration {
	return max(limit, min(patienceFactor*l.Latency(), maxPatience))
}

// DefaultIdleTimeout is how long the server waits for the next statement of a transaction that settle has
// begun for itself. It is longer than a slow round trip. It is shorter than the default lease, so that the
// locks of a lost host are released before the leases of other workers expire.
const DefaultIdleTimeout = 10 * time.Second

// IdleTimeout returns the idle timeout for the transactions of the call that ctx belongs to: its
// Call.IdleTimeout, or else [DefaultIdleTimeout]. It grows while the server is slow.
func (l *Line) IdleTimeout(ctx context.Context) time.Duration {
	return l.Patience(cmp.Or(CallOf(ctx).IdleTimeout, DefaultIdleTimeout))
}

// PatienceOf calls [Line.Patience] on the line that ctx belongs to. Without a line, it returns limit.
func PatienceOf(ctx context.Context, limit time.Duration) time.Duration {
	return markOf(ctx).line.Patience(limit)
}

// Limit is like [context.WithTimeout], with two differences. The timeout restarts whenever a statement gets
// a connection, and it grows with [Line.Patience]. A length of zero means no limit.
func (l *Line) Limit(ctx context.Context, length time.Duration) (context.Context, context.CancelFunc) {
	return l.LimitUpTo(ctx, length, maxPatience)
}

// LimitUpTo is like [Line.Limit], but a slow server extends the timeout only up to most.
func (l *Line) LimitUpTo(ctx context.Context, length, most time.Duration) (context.Context, context.CancelFunc) {
	switch {
	case length == 0:
		return ctx, func() {}
	case l == nil:
		return context.WithTimeout(ctx, length)
	}
	return (&limit{Context: ctx, line: l, length: length, most: most}).start(false)
}

// limit is the context that [Line.Limit] returns. Its timeout moves, so Deadline reports only the deadline
// of its parent.
type limit struct {
	context.Context
	line   *Line
	length time.Duration   // the timeout on a fast server; 0 is unlimited
	most   time.Duration   // the maximum to which a slow server extends length
	outer  *limit          // the enclosing limit, or nil
	ends   context.Context // provides Done and Err
	cancel context.CancelCauseFunc

	mu    sync.Mutex  // guards the fields below
	began time.Time   // when the timeout last restarted
	timer *time.Timer // nil until it is needed
}

type limitKey struct{}

// BelongsToCall implements hook.CallKey.
func (limitKey) BelongsToCall() {}

func limitOf(ctx context.Context) *limit {
	c, _ := ctx.Value(limitKey{}).(*limit)
	return c
}

// start starts the timeout, and returns c with its cancel function. With lenient, the parent's deadline does
// not interrupt a running statement until [Line.Patience] has passed. Cancelling the parent always does.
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

// statementTime returns how long a statement may run, counted from the last restart of its timeout. length is
// the configured timeout. patience is the time that a statement needs at the server's current speed, and most
// is the maximum for patience.
//
// The result is usually the longer of length and patience. Once the caller's deadline has passed, length no
// longer applies, so the statement continues only if the server is slow.
func statementTime(length, most, patience time.Duration, afterDeadline bool) time.Duration {
	stretched := min(patience, most)
	if afterDeadline {
		return stretched
	}
	return max(length, stretched)
}

// check cancels the context if its timeout has passed. Otherwise it sets the timer for the next check.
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

// Restart restarts the timeout of every [Line.Limit] in ctx. Call it between the statements of a transaction,
// so that each gets the full time.
func Restart(ctx context.Context) { limitOf(ctx).restart() }

// restart restarts the timeouts of c and of the limits that enclose it. A limit whose parent has ended is
// cancelled, so that no further statement starts. c may be nil.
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

// Err implements context.Context. A timeout cancels c.ends, which reports context.Canceled, so Err
// translates that into context.DeadlineExceeded.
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
