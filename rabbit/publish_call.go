package rabbit

import (
	"context"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"
)

// publishCall is one caller's batch of messages on a confirmChannel. The caller and the writer
// goroutine share it. The caller may abandon it at any time, even while the writer is blocked.
type publishCall struct {
	out       []outgoing
	from      origin
	cancelled <-chan struct{} // closed when the caller's context has ended
	wake      chan struct{}   // holds a token when the writer has made progress

	mu        sync.Mutex // guards the fields below, and the writer's access to out
	taken     int        // how many of out the writer has taken
	written   int        // how many it has finished
	ended     bool       // the writer takes no more of them
	abandoned bool       // the caller has returned, and the writer must not touch out
}

func newPublishCall(ctx context.Context, out []outgoing, from origin) *publishCall {
	return &publishCall{out: out, from: from, cancelled: ctx.Done(), wake: make(chan struct{}, 1)}
}

// take returns message i for writing, or false if the call is abandoned. It copies a user's body to
// scratch, because the user may modify it once Publish has returned.
func (c *publishCall) take(i int, scratch *[]byte) (outgoing, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.abandoned {
		return outgoing{}, false
	}
	c.taken = i + 1
	o := c.out[i]
	if c.from == fromUser && o.err == nil {
		*scratch = append((*scratch)[:0], o.msg.Body...)
		o.msg.Body = *scratch
	}
	return o, true
}

// wrote records the result of writing message i. It reports false if the call is abandoned.
func (c *publishCall) wrote(i int, confirm *amqp.DeferredConfirmation, err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.abandoned {
		return false
	}
	o := &c.out[i]
	o.confirm = confirm
	o.err = err
	c.written = i + 1
	c.signal()
	return true
}

// end records that the writer takes no more.
func (c *publishCall) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	c.signal()
}

func (c *publishCall) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// progress returns how many messages the writer has finished, and whether it takes no more.
func (c *publishCall) progress() (written int, ended bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.written, c.ended
}

// abandon detaches the caller, and returns how many messages the writer had taken and finished.
func (c *publishCall) abandon() (taken, written int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.abandoned = true
	return c.taken, c.written
}
