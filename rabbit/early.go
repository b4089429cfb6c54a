package rabbit

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
)

// This file is for messages that come back before their delay is over: a policy of the server with a message-ttl cuts
// waits short, also those of a wait queue. No handler sees such a message: it waits again.

// dueHeader says on a copy that waits on the server when its delay is over, in milliseconds since 1970.
const dueHeader = "x-settle-due"

// earlier is how much earlier than that a message is taken as it is, for clocks that differ.
const earlier = 50 * time.Millisecond

// earlyPause is the least time between two rounds, so that nothing turns in a tight loop.
const earlyPause = 50 * time.Millisecond

var errEarly = errors.New("rabbit: a message came back before its delay was over and waits again; exclude wait queues from policies that set message-ttl")

// due notes on a copy that it waits for d.
func (o *outgoing) due(d time.Duration) {
	if o.msg.Headers == nil {
		o.msg.Headers = make(amqp.Table)
	}
	o.msg.Headers[dueHeader] = time.Now().Add(d + time.Millisecond - 1).UnixMilli() // rounded up
}

// remaining is how long a message that was just received should still wait.
func remaining(d *amqp.Delivery) time.Duration {
	due, ok := d.Headers[dueHeader].(int64)
	if !ok {
		return 0
	}
	if rest := time.Until(time.UnixMilli(due)); rest > earlier {
		return rest
	}
	return 0
}

// early are the deliveries of a session that came back too early.
type early struct {
	mu      sync.Mutex // guards what follows
	all     []*delivery
	running bool
}

// sendBack takes a delivery that came back too early. The runtime never hears of it.
func (c *consumer) sendBack(d *delivery) {
	d.Attempt-- // it is not used up
	d.trouble = &trouble{early: true, since: time.Now(), due: time.Now().Add(remaining(&d.native)), wait: c.waitedIn(&d.native)}
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, ID: d.ID, Err: errEarly})
	c.early.mu.Lock()
	defer c.early.mu.Unlock()
	c.early.all = append(c.early.all, d)
	if c.early.running {
		return
	}
	c.early.running = c.beside.start(c.waitAgain) // if not, the session ends and the server has them again
}

// waitedIn is the wait queue that a message comes from; empty: it does not say.
func (c *consumer) waitedIn(d *amqp.Delivery) string {
	deaths := list(d.Headers[deathHeader])
	if len(deaths) == 0 {
		return ""
	}
	if queue := text(fields(deaths[0])["queue"]); strings.HasPrefix(queue, c.policy.queue+waitSuffix) {
		return queue
	}
	return ""
}

// waitAgain sends back what came too early, round by round, until there is no more of it.
func (c *consumer) waitAgain(ctx context.Context) {
	var rest []*delivery
	for {
		c.early.mu.Lock()
		all := append(rest, c.early.all...)
		c.early.all = nil
		c.early.running = len(all) > 0 && ctx.Err() == nil
		running := c.early.running
		c.early.mu.Unlock()
		if !running {
			return // what is left is the server's with the end of the session
		}
		rest = c.sendRound(ctx, all)
		ctxtime.Sleep(ctx, earlyPause)
	}
}

// maxOverdue is how long copies are tried after the delay is over. Then a message goes back to the queue, which may
// count it.
const maxOverdue = 5 * time.Second

// sendRound makes a copy of each delivery that waits for the rest of its delay, and returns those that have none yet.
func (c *consumer) sendRound(ctx context.Context, all []*delivery) (rest []*delivery) {
	batch := make([]settle.Settlement, len(all))
	for i, d := range all {
		batch[i] = settle.Settlement{Delivery: &d.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}
		if left := time.Until(d.trouble.due); left > -maxOverdue {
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
