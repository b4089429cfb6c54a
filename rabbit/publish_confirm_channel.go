package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// returnHeader carries a serial number that matches a basic.return to its mandatory message. It is a
// string, because some clients, such as Watermill, reject a message with any other type of header.
const returnHeader = "x-settle-return"

// confirmChannel is a channel in confirm mode, owned by a sender until it closes or retires. One
// goroutine writes, so that a blocked socket holds no caller past its deadline. Each caller waits
// for its own confirms, so that a slow queue delays no other caller.
//
// window holds one token per unconfirmed message. A caller that times out leaks its tokens. When
// half of the window has leaked, the channel retires: it accepts no new callers, and closes after
// the last one.
type confirmChannel struct {
	*channel
	window  chan struct{}
	serials atomic.Int64
	maxBody int // bytes, of users' messages

	probing atomic.Bool // replaceIfStalled is testing the connection
	stalled atomic.Bool // its overdue confirms are no longer awaited

	// returns has capacity for the whole window, so amqp091-go never blocks on it.
	returns chan amqp.Return

	returnMu sync.Mutex        // guards returned; held from receiving a return until it is stored
	returned map[string]string // reply texts by serial

	scratch []byte        // the writer's copy of a user's body
	more    chan struct{} // holds a token when a call was queued

	mu         sync.Mutex // guards the fields below
	callers    int
	leaked     int // tokens of callers that timed out
	retired    bool
	calls      []*publishCall // waiting for the writer
	writerDone bool
}

// maxScratch is the largest scratch buffer that is kept for reuse.
const maxScratch = 1 << 20

// startConfirmChannel takes over a channel in confirm mode and starts its writer.
func startConfirmChannel(ch *channel, window, maxBody int) (*confirmChannel, error) {
	p := &confirmChannel{
		channel:  ch,
		more:     make(chan struct{}, 1),
		window:   make(chan struct{}, window),
		maxBody:  maxBody,
		returns:  ch.NotifyReturn(make(chan amqp.Return, window)),
		returned: make(map[string]string),
	}
	if !ch.conn.broker.start(p.write) {
		return nil, closedError()
	}
	return p, nil
}

// unusable and discard implement resource.
func (p *confirmChannel) unusable() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.retired || p.IsClosed() || p.conn.left.Load()
}

func (p *confirmChannel) discard() { p.conn.broker.start(func() { _ = p.Close() }) }

// acquire registers a caller, unless the channel is retired or closed. The caller must call release.
func (p *confirmChannel) acquire() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conn.callers.Add(1) // before left is read, so that closeAfterCalls cannot miss this caller
	if p.retired || p.IsClosed() || p.conn.left.Load() {
		p.conn.callers.Add(-1)
		return false
	}
	p.callers++
	return true
}

func (p *confirmChannel) release() {
	p.conn.callers.Add(-1)
	p.mu.Lock()
	p.callers--
	over := p.retired && p.callers == 0
	p.mu.Unlock()
	if over {
		p.discard()
	}
}

// retire makes the channel reject new callers, and close after the last one.
func (p *confirmChannel) retire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.retired = true
}

// leakTokens records n window tokens that no caller will return.
func (p *confirmChannel) leakTokens(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.leaked += n
	p.retired = p.retired || p.leaked*2 >= cap(p.window)
}

// send writes the messages and waits for their confirms until ctx ends. It returns how many have a
// result. The others were not written, because the channel is closed.
func (p *confirmChannel) send(ctx context.Context, out []outgoing, from origin) int {
	for i := range out {
		p.prepare(&out[i], from)
	}
	c := newPublishCall(ctx, out, from)
	if !p.push(c) {
		return 0
	}
	written := 0
	for i := 0; i < len(out); i++ {
		for i >= written {
			var ended bool
			if written, ended = c.progress(); i < written {
				break
			} else if ended {
				return i
			}
			select {
			case <-c.wake:
			case <-ctx.Done():
				p.abandon(ctx, c, i)
				return len(out)
			}
		}
		if o := &out[i]; o.confirm != nil && !p.await(ctx, o) {
			p.abandon(ctx, c, i)
			return len(out)
		}
	}
	return len(out)
}

// prepare gives a mandatory message its serial. It fails a message that is invalid, or that the
// server is known to reject.
func (p *confirmChannel) prepare(o *outgoing, from origin) {
	o.channel = p
	o.confirm = nil
	o.err = nil
	o.rejectedBy = nil
	if o.mandatory {
		if o.msg.Headers == nil {
			o.msg.Headers = make(amqp.Table, 1)
		}
		o.serial = strconv.FormatInt(p.serials.Add(1), 10)
		o.msg.Headers[returnHeader] = o.serial
	}
	foldHeaders(o.msg.Headers)
	frameMax := p.conn.frameMax
	if from == fromUser && frameMax > 0 {
		frameMax -= headroom
	}
	err := checkFrames(o, frameMax)
	if n := len(o.msg.Body); err == nil && from == fromUser && n > p.maxBody {
		err = fmt.Errorf("rabbit: body too large: %d bytes, the limit is %d; shrink it, or raise the server's max_message_size and Publisher.MaxBody", n, p.maxBody)
	}
	if err != nil {
		o.err = settle.Permanent(err)
	} else if r, expired := p.conn.broker.rejections.lookup(o); r != nil && !expired {
		r.fail(o)
	}
}

// await waits for the confirm of a written message. It reports false if ctx ends first.
func (p *confirmChannel) await(ctx context.Context, o *outgoing) bool {
	select {
	case <-o.confirm.Done():
	default:
		select {
		case <-o.confirm.Done():
		case <-p.done:
		case <-ctx.Done():
			return false
		}
	}
	p.resolve(o)
	return true
}

// pollConfirm reports whether a message whose caller timed out has a result by now. It must not be
// called again after it has returned true.
func (o *outgoing) pollConfirm() bool {
	if o.awaitsConfirm() {
		return false
	}
	o.err = nil
	o.channel.resolve(o)
	o.channel.leakTokens(-1)
	return true
}

// resolve sets the result of a message after its confirm or the end of the channel, and returns its
// window token.
func (p *confirmChannel) resolve(o *outgoing) {
	<-p.window
	switch {
	case o.confirm.Acked():
		p.conn.confirmed.Store(time.Now().UnixNano())
		if reason, returned := p.wasReturned(o.serial); returned {
			why := "no binding of the exchange matches"
			if o.exchange == "" {
				why = "the default exchange routes to the queue with this name, and there is none"
			}
			o.err = fmt.Errorf("rabbit: exchange %q, key %q: %w (%s): %s", o.exchange, o.key, settle.ErrUnroutable, reason, why)
			if o.exchange == "" {
				o.err = backend.MarkMissing(o.err)
			}
		}
	case p.IsClosed():
		o.err = unconfirmedError{fmt.Errorf("%w: %w", p.closedBefore("confirm, so the message may or may not have arrived"), settle.ErrUnconfirmed)}
	default:
		o.err = fmt.Errorf("rabbit: exchange %q, key %q: %w", o.exchange, o.key, errNack)
	}
}

// errNack means that the server nacked a message, as a full queue does.
var errNack = errors.New("the server rejected the message (nack)")

// closedBefore returns the error for a caller that was waiting for a confirm or reply when the
// channel closed.
func (p *confirmChannel) closedBefore(before string) error {
	<-p.done
	if err := p.err(); err != nil {
		return fmt.Errorf("rabbit: %w: the channel ended before the %s: %w", settle.ErrSessionLost, before, err)
	}
	return fmt.Errorf("rabbit: %w: the channel was closed before the %s", settle.ErrSessionLost, before)
}

// closeRejection waits for the channel to close, and returns the rejection that closed it, or nil.
func (p *confirmChannel) closeRejection() *rejection {
	<-p.done
	return rejectionOf(p.err())
}

// wasReturned reports whether the server returned a confirmed message, and why. The server sends the
// return before the confirm, so it is already in p.returned or p.returns.
func (p *confirmChannel) wasReturned(serial string) (reason string, returned bool) {
	if serial == "" {
		return "", false
	}
	p.returnMu.Lock()
	defer p.returnMu.Unlock()
	for {
		select {
		case r, open := <-p.returns:
			if open {
				if of, ok := r.Headers[returnHeader].(string); ok {
					p.returned[of] = r.ReplyText
				}
				continue
			}
		default:
		}
		break
	}
	reason, returned = p.returned[serial]
	delete(p.returned, serial)
	return reason, returned
}

// abandon ends a call at message i after its ctx has ended. Messages that are confirmed by now get
// their result, and the others a timeout error.
func (p *confirmChannel) abandon(ctx context.Context, c *publishCall, i int) {
	taken, written := c.abandon()
	leaked := 0
	for j := i; j < len(c.out); j++ {
		o := &c.out[j]
		switch {
		case o.err != nil:
		case j >= taken:
			o.err = p.conn.timeoutError(ctx)
		case j >= written: // the writer is writing it, and accounts for its token
			o.err = fmt.Errorf("%w: %w", p.conn.timeoutError(ctx), settle.ErrUnconfirmed)
		default:
			select {
			case <-o.confirm.Done():
				p.resolve(o)
			default:
				leaked++
				o.err = fmt.Errorf("%w: %w", p.conn.timeoutError(ctx), settle.ErrUnconfirmed)
			}
		}
	}
	p.leakTokens(leaked)
}
