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
// [DelayLevels] and PerDelay avoid that.
//
// A running consumer keeps an expires policy from deleting its wait queues, by polling them every
// 0.5 s on 4.3, 30 s on 4.0 to 4.2, and 5 s on 3.x. A poll subscribes briefly, so it needs the read
// permission. Before 4.3 a poll can double a message's wait. In a cluster, a wait queue that loses its
// leader can disconnect the other workers once.
//
// To declare "<queue>.retry" yourself, create a quorum queue with x-overflow: reject-publish,
// x-dead-letter-exchange: "", x-dead-letter-routing-key: "<queue>", x-dead-letter-strategy:
// at-least-once and, from 4.0 on, x-delivery-limit: -1.
type WaitQueue struct {
	// PerDelay uses one wait queue per delay, such as "orders.retry.5000" for 5 s. It requires
	// DeclareTopology, because each queue is declared on first use. The queues stay on the server,
	// so delays are rounded up to two significant digits: 1.23 s waits 1.3 s. Use it for a few
	// distinct delays, without jitter.
	PerDelay bool
}

// waitSuffix is appended to a queue's name to name its wait queue.
const waitSuffix = ".retry"

func (WaitQueue) place() (settle.DelayPlace, time.Duration) {
	return settle.DelayBySource, longestServerDelay
}

func (w WaitQueue) check(s *settings) error {
	if w.PerDelay && !s.declare {
		return s.configError("Delay", "PerDelay declares a wait queue when a delay is first used",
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
		return s.deadLetterWaitsError()
	}
	return nil
}

func (s *settings) deadLetterWaitsError() error {
	return s.configError("DeadLetter", strconv.Quote(s.reg.DeadLetter)+" is a wait queue, whose messages return to the consumed queue", "name another queue")
}

func (w WaitQueue) open(ctx context.Context, o *opening) error {
	if o.reg.Backoff.Max > 5*time.Minute {
		o.warnings = append(o.warnings, "rabbit: Options.Backoff.Max is above 5m with a WaitQueue: a short retry can wait as long as the longest one, "+
			"and PerDelay declares up to hundreds of queues; use DelayLevels, or lower Backoff.Max")
	}
	switch {
	case w.PerDelay:
		return nil
	case o.declare:
		return o.nameSetting("Delay", o.decl.queue(ctx, w.waitQueue(o.queue, 0)))
	default:
		name := w.name(o.queue, 0)
		return o.toleratingDown(name, o.requireQueue(ctx, "Delay", name))
	}
}

func (w WaitQueue) send(queue string, out *outgoing, d time.Duration) {
	out.key = w.name(queue, d)
	out.setDue(time.Now().Add(max(d, w.actualDelay(d))))
	if !w.PerDelay {
		out.msg.Expiration = expiration(d)
	}
}

func expiration(d time.Duration) string { return strconv.FormatInt(milliseconds(d), 10) }

// name returns the name of the wait queue for a delay of d.
func (w WaitQueue) name(queue string, d time.Duration) string {
	if !w.PerDelay {
		return queue + waitSuffix
	}
	return queue + waitSuffix + "." + strconv.FormatInt(roundUp(ceilMilliseconds(d)), 10)
}

// waitQueue returns the wait queue for a delay of d. It dead-letters expired messages to the
// consumed queue, at least once.
func (w WaitQueue) waitQueue(queue string, d time.Duration) *Queue {
	q := &Queue{
		Name: w.name(queue, d), Kind: Quorum, Overflow: RejectPublish,
		DeadLetter: &DeadLetterRoute{Key: queue, AtLeastOnce: true},
	}
	if w.PerDelay {
		q.TTL = w.actualDelay(d)
	}
	return q
}

// actualDelay returns how long a message with a delay of d waits.
func (w WaitQueue) actualDelay(d time.Duration) time.Duration {
	if !w.PerDelay {
		return d
	}
	// The extra millisecond covers the truncation of the server's clock.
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
