package rabbit

import (
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file holds the writer goroutine of a confirmChannel and its queue of calls.

// push queues a call for the writer. It reports false if the writer has exited.
func (p *confirmChannel) push(c *publishCall) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.writerDone {
		return false
	}
	p.calls = append(p.calls, c)
	select {
	case p.more <- struct{}{}:
	default:
	}
	return true
}

// pull waits for queued calls and returns them. It reuses last, the previous result, for the queue.
// It returns nil once the channel is closed and no call is left.
func (p *confirmChannel) pull(last []*publishCall) []*publishCall {
	for first := true; ; first = false {
		p.mu.Lock()
		calls := p.calls
		if len(calls) > 0 {
			p.calls = last[:0]
		} else if p.IsClosed() {
			p.writerDone = true
		}
		over := p.writerDone
		p.mu.Unlock()
		if len(calls) > 0 {
			return calls
		}
		if first {
			_ = p.conn.raw.endBatch() // a failure closes the connection
		}
		if over {
			return nil
		}
		select {
		case <-p.more:
		case <-p.done:
		}
	}
}

// write is the writer's loop. It combines consecutive messages into one socket write, and flushes
// before it waits.
func (p *confirmChannel) write() {
	var calls []*publishCall
	for {
		calls = p.pull(calls)
		if calls == nil {
			return
		}
		p.conn.raw.beginBatch()
		for _, c := range calls {
			for i := range c.out {
				if !p.writeNext(c, i) {
					break
				}
			}
			c.end()
		}
		clear(calls)
	}
}

// writeNext writes message i of a call once publishing is unblocked and the window has capacity. It
// reports whether the call continues.
func (p *confirmChannel) writeNext(c *publishCall, i int) bool {
	if b := p.conn.blocked.Load(); b != nil {
		_ = p.conn.raw.endBatch() // a failure closes the connection
		select {
		case <-b.over:
		case <-p.done:
			return false
		case <-c.cancelled:
			return false
		}
	}
	select {
	case p.window <- struct{}{}:
	default:
		_ = p.conn.raw.endBatch() // a failure closes the connection
		select {
		case p.window <- struct{}{}:
			p.conn.raw.beginBatch()
		case <-p.done:
			return false
		case <-c.cancelled:
			return false
		}
	}
	o, ok := c.take(i, &p.scratch)
	if !ok || o.err != nil {
		<-p.window
		if ok {
			c.wrote(i, nil, o.err)
		}
		return ok
	}
	confirm, err := p.PublishWithDeferredConfirm(o.exchange, o.key, o.mandatory, false, o.msg)
	if err != nil {
		<-p.window
		if errors.Is(err, amqp.ErrClosed) {
			return false // nothing was written
		}
		err = fmt.Errorf("rabbit: exchange %q, key %q: write failed: %w: %w", o.exchange, o.key, settle.ErrUnconfirmed, err)
	}
	if cap(p.scratch) > maxScratch {
		p.scratch = nil
	}
	if !c.wrote(i, confirm, err) {
		if confirm != nil {
			p.leakTokens(1)
		}
		return false
	}
	return true
}
