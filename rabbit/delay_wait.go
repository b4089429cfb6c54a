package rabbit

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

// WaitQueue delays messages in a queue named "<queue>.retry", which returns them to the end of the
// consumed queue with their attempt count. It is always a quorum queue, because only those
// dead-letter at least once.
//
// Messages expire only at the head of a queue, so a long delay holds up shorter ones behind it.
// PerDelay avoids that.
type WaitQueue struct {
	// PerDelay uses one wait queue per delay, such as "orders.retry.5000" for 5 s. It requires
	// DeclareTopology, because each queue is declared on first use. The queues stay on the server,
	// so delays are rounded up to two significant digits: 1.23 s waits 1.3 s. Use it for a few
	// distinct delays, without jitter.
	PerDelay bool
}

// waitSuffix stands behind the name of the consumed queue in that of its wait queue.
const waitSuffix = ".retry"

func (WaitQueue) place() (settle.DelayPlace, time.Duration) {
	return settle.DelayBySource, longestServerDelay
}

func (w WaitQueue) check(s *settings) error {
	if w.PerDelay && !s.declare {
		return s.refuse("Delay", "PerDelay declares a wait queue when a delay is first used",
			"set DeclareTopology, or use WaitQueue{} and declare its one queue yourself")
	}
	suffix, waits := strings.CutPrefix(s.reg.DeadLetter, s.queue+waitSuffix)
	if w.PerDelay {
		n, err := strconv.ParseInt(strings.TrimPrefix(suffix, "."), 10, 64)
		waits = waits && err == nil && n > 0 && strings.HasPrefix(suffix, ".")
	} else {
		waits = waits && suffix == ""
	}
	if waits {
		return s.refuse("DeadLetter", strconv.Quote(s.reg.DeadLetter)+" is a wait queue, whose messages return to the consumed queue", "name another queue")
	}
	return nil
}

func (w WaitQueue) open(ctx context.Context, o *opening) error {
	switch {
	case w.PerDelay:
		return nil
	case o.declare:
		return o.refused("Delay", o.at.queue(ctx, w.waiting(o.queue, 0)))
	default:
		return o.find(ctx, "Delay", w.name(o.queue, 0))
	}
}

func (w WaitQueue) send(queue string, out *outgoing, d time.Duration) {
	out.key = w.name(queue, d)
	out.due(w.lasts(d))
	if !w.PerDelay {
		out.msg.Expiration = expiration(d)
	}
}

func expiration(d time.Duration) string { return strconv.FormatInt(milliseconds(d), 10) }

// name is that of the wait queue for a delay of d.
func (w WaitQueue) name(queue string, d time.Duration) string {
	if !w.PerDelay {
		return queue + waitSuffix
	}
	return queue + waitSuffix + "." + strconv.FormatInt(roundUp(ceilMilliseconds(d)), 10)
}

// waiting is the wait queue for a delay of d: what expires goes back to the consumed
// queue, and leaves only when it is safe there.
func (w WaitQueue) waiting(queue string, d time.Duration) *Queue {
	q := &Queue{
		Name: w.name(queue, d), Kind: Quorum, Overflow: RejectPublish,
		DeadLetter: &DeadLetterRoute{Key: queue, AtLeastOnce: true},
	}
	if w.PerDelay {
		q.TTL = w.lasts(d)
	}
	return q
}

// lasts is how long a message waits whose delay is d.
func (w WaitQueue) lasts(d time.Duration) time.Duration {
	if !w.PerDelay {
		return d
	}
	// One more, for what the server's clock drops.
	return time.Duration(roundUp(ceilMilliseconds(d))+1) * time.Millisecond
}

// roundUp rounds up to two significant decimal digits.
func roundUp(n int64) int64 {
	unit := int64(1)
	for n > 99*unit {
		unit *= 10
	}
	return (n + unit - 1) / unit * unit
}
