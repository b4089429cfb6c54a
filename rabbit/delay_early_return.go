package rabbit

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file handles messages that return before their delay is over. A server policy with
// message-ttl also shortens the delays of a wait queue, and a delay can exceed what the server holds
// in one pass. The session delays such a message again, and no handler sees it.

// dueHeader holds the end of a copy's delay, in Unix milliseconds.
const dueHeader = "x-settle-due"

// clockSkew is how early a message may return from a delay on the server and still be delivered.
const clockSkew = 50 * time.Millisecond

// earlyPause is the minimum time between two rounds of redelayLoop. It prevents a hot loop.
const earlyPause = 50 * time.Millisecond

var errEarly = errors.New("rabbit: a message came back before its delay was over and waits again; exclude wait queues from policies that set message-ttl or dead-letter-routing-key")

// setDue records on a copy when its delay ends.
func (o *outgoing) setDue(at time.Time) {
	if o.msg.Headers == nil {
		o.msg.Headers = make(amqp.Table)
	}
	o.msg.Headers[dueHeader] = at.Add(time.Millisecond - 1).UnixMilli() // rounded up
}

// dueOf returns the end of a received message's delay, or the zero time if that is over. place is where the
// message would wait for the rest.
func dueOf(d *amqp.Delivery, place settle.DelayPlace) time.Time {
	millis, ok := d.Headers[dueHeader].(int64)
	if !ok {
		return time.Time{}
	}
	due := time.UnixMilli(millis)
	if rest := time.Until(due); rest <= 0 || rest <= clockSkew && place == settle.DelayBySource {
		return time.Time{}
	}
	return due
}

// earlyReturns queues a session's early deliveries for redelayLoop.
type earlyReturns struct {
	mu      sync.Mutex // guards the fields below
	all     []*delivery
	running bool
}

// deferEarly queues a delivery that returned early. The runtime never sees it.
func (c *consumer) deferEarly(d *delivery) {
	d.Attempt-- // the retry that delays it again must not count
	d.failure = &copyFailure{early: true, since: time.Now(), due: d.Due, waitQueue: c.waitQueueOf(&d.native)}
	if l, ok := asLevels(c.policy.delay); !ok || !l.passedAll(&d.native) {
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, ID: d.ID, Err: errEarly})
	}
	c.early.mu.Lock()
	defer c.early.mu.Unlock()
	c.early.all = append(c.early.all, d)
	if c.early.running {
		return
	}
	c.early.running = c.background.start(c.redelayLoop) // otherwise the session is ending, which requeues them
}

// waitQueueOf returns the wait queue that a message came from, or "" if that is unknown or the
// session has another kind of Delay.
func (c *consumer) waitQueueOf(d *amqp.Delivery) string {
	deaths := list(d.Headers[deathHeader])
	if len(deaths) == 0 || !c.copies.usesWaitQueue {
		return ""
	}
	if queue := text(fields(deaths[0])["queue"]); strings.HasPrefix(queue, c.policy.queue+waitSuffix) {
		return queue
	}
	return ""
}

// redelayLoop delays early deliveries again until none are left.
func (c *consumer) redelayLoop(ctx context.Context) {
	var rest []*delivery
	for {
		c.early.mu.Lock()
		all := append(rest, c.early.all...)
		c.early.all = nil
		c.early.running = len(all) > 0 && ctx.Err() == nil
		running := c.early.running
		c.early.mu.Unlock()
		if !running {
			return // the end of the session requeues any that remain
		}
		rest = c.redelay(ctx, all)
		ctxtime.Sleep(ctx, earlyPause)
	}
}

// maxOverdue is how long after the end of its delay a message is still copied. After that it is
// released, which the queue may count as an attempt.
const maxOverdue = 5 * time.Second

// redelay replaces each delivery by a copy that waits for the rest of its delay. It returns the
// deliveries to try again.
func (c *consumer) redelay(ctx context.Context, all []*delivery) (rest []*delivery) {
	batch := make([]settle.Settlement, len(all))
	for i, d := range all {
		batch[i] = settle.Settlement{Delivery: &d.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}
		if left := time.Until(d.failure.due); left > -maxOverdue {
			batch[i].Verdict = settle.Verdict{Action: settle.ActionRetry, Delay: max(left, time.Millisecond)}
		}
	}
	c.Settle(ctx, batch)
	for i, d := range all {
		if err := batch[i].Err; err != nil && !errors.Is(err, settle.ErrSessionLost) && !errors.Is(err, settle.ErrLeaseLost) {
			rest = append(rest, d)
		}
	}
	return rest
}
