package rabbit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/backoff"
)

// channel is an AMQP channel whose requests take a context and whose end can be awaited. do runs one
// synchronous request at a time, so a request must not call do. Ack, Nack, Reject and Publish may run
// concurrently with that request.
type channel struct {
	*amqp.Channel
	conn   *conn
	server version

	// When the channel or its connection ends, amqp091-go sends the cause on both of these and
	// closes them, so no goroutine has to watch.
	done     <-chan *amqp.Error // for waiters
	closeErr <-chan *amqp.Error // for err

	mu    sync.Mutex // guards cause
	cause error      // received from closeErr; only err uses it

	abandoned atomic.Bool // a request timed out: do closes the channel and accepts no more

	requests sync.Mutex // held during each request of do; replies do not identify their request
}

// channel opens a channel, and dials first if necessary. Errors other than a *settle.ConfigError are
// temporary.
func (l *link) channel(ctx context.Context) (*channel, error) {
	c, err := l.get(ctx)
	if err != nil {
		return nil, err
	}
	return c.channel(ctx)
}

// channelLimit is a per-user channel limit that the server has enforced. One channel too many closes
// the connection with all its channels, so the Broker opens none while it is at a known limit.
type channelLimit struct {
	conn   *conn         // the connection that the server closed
	open   int           // its open channels at that time
	ttl    time.Duration // how long the limit is trusted
	until  time.Time
	lifted bool // a probe succeeded, so a channel may be opened after until
	err    error
}

// channels counts the channels of one connection. It polls IsClosed, because close notifications
// arrive later, and counting a closed channel would overestimate the limit.
type channels struct {
	mu      sync.Mutex // guards the fields below
	all     []*amqp.Channel
	pending int // being opened
}

// reserve counts a channel that is about to be opened, and returns the number of the others.
func (c *channels) reserve() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all = slices.DeleteFunc(c.all, (*amqp.Channel).IsClosed)
	c.pending++
	return len(c.all) + c.pending - 1
}

// finish ends a reservation. ch is nil if no channel was opened.
func (c *channels) finish(ch *amqp.Channel) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending--
	if ch != nil {
		c.all = append(c.all, ch)
	}
}

// A limit is trusted only briefly at first, because the server may have counted a channel that had
// just closed. The time doubles whenever a probe or a new channel confirms the limit.
const (
	minLimitTTL = 2 * time.Second
	maxLimitTTL = time.Minute
)

// channelLimitError returns an error if one channel more than open would exceed a known limit.
func (b *Broker) channelLimitError(open int) error {
	limit := b.channelLimit.Load()
	switch {
	case limit == nil || open < limit.open:
		return nil
	case time.Now().Before(limit.until):
		return limit.err
	case limit.lifted:
		return nil
	}
	next := *limit
	next.ttl = backoff.Next(limit.ttl, maxLimitTTL)
	next.until = time.Now().Add(next.ttl)
	if b.channelLimit.CompareAndSwap(limit, &next) { // otherwise another caller probes
		b.start(func() { b.probeChannelLimit(&next) })
	}
	return limit.err
}

// probeChannelLimit checks whether a limit still applies. It uses a separate connection: the server
// counts a user's channels across connections, so the result is the same and no other channel is
// closed. If a ConfigError prevents that connection, the next caller has to try for itself.
func (b *Broker) probeChannelLimit(limit *channelLimit) {
	ctx, cancel := context.WithTimeout(b.ctx, b.nodes[0].dialTimeout)
	defer cancel()
	own := newLink(b, "asking")
	defer own.close(ctx)
	c, err := own.get(ctx)
	switch {
	case errors.As(err, new(*settle.ConfigError)): // says nothing about channels
	case err != nil:
		return
	default:
		if _, err := c.channel(ctx); err != nil {
			return
		}
	}
	lifted := *limit
	lifted.lifted = true
	lifted.until = time.Now().Add(minLimitTTL) // the server may still count the probe
	b.channelLimit.CompareAndSwap(limit, &lifted)
}

// channelError explains a failure to open a channel, and records a limit. open is the number of
// other channels.
func (c *conn) channelError(err error, open int) error {
	if reply, ok := errors.AsType[*amqp.Error](err); !ok || !reply.Server || reply.Code != amqp.NotAllowed {
		return fmt.Errorf("rabbit: cannot open a channel on %s: %w", c.addr, err)
	}
	why := &settle.ConfigError{
		Source: "rabbit: " + c.addr, Setting: "URLs", Reason: "channel limit reached for this user", Transient: true,
		Fix: "raise the user's max-channels limit, or use fewer sources and publishers", Err: err,
	}
	c.broker.recordChannelLimit(&channelLimit{conn: c, open: open, ttl: minLimitTTL, err: why})
	return why
}

func (b *Broker) recordChannelLimit(l *channelLimit) {
	if l.open == 0 {
		return // retrying endangers no other channel
	}
	now := time.Now()
	for {
		last := b.channelLimit.Load()
		switch {
		case last == nil:
		case last.conn == l.conn:
			if last.open <= l.open {
				return // of concurrent attempts, the lowest count is the limit
			}
			l.ttl = last.ttl
		case last.lifted && last.open >= l.open:
			l.ttl = backoff.Next(last.ttl, maxLimitTTL)
		case last.open > l.open && now.Before(last.until.Add(minLimitTTL-last.ttl)):
			return // the server still counts the channels of the closed connection
		}
		l.until = now.Add(l.ttl)
		if b.channelLimit.CompareAndSwap(last, l) {
			return
		}
	}
}

// channel opens a channel on this connection.
func (c *conn) channel(ctx context.Context) (*channel, error) {
	open := c.channels.reserve()
	if err := c.broker.channelLimitError(open); err != nil {
		c.channels.finish(nil)
		return nil, err
	}
	type opened struct {
		ch  *amqp.Channel
		err error
	}
	result := make(chan opened)
	started := c.broker.start(func() {
		ch, err := c.Channel()
		select {
		case result <- opened{ch, err}:
		case <-ctx.Done():
			if err == nil {
				_ = ch.Close() // the caller has returned
			}
		}
	})
	if !started {
		c.channels.finish(nil)
		return nil, closedError()
	}
	var o opened
	select {
	case o = <-result:
	case <-ctx.Done():
		c.channels.finish(nil)
		return nil, fmt.Errorf("rabbit: timed out opening a channel on %s: %w", c.addr, context.Cause(ctx))
	}
	c.channels.finish(o.ch)
	if o.err != nil {
		return nil, c.channelError(o.err, open)
	}
	why := o.ch.NotifyClose(make(chan *amqp.Error, 1)) // first, so that it is notified before done
	return &channel{Channel: o.ch, conn: c, server: c.server, closeErr: why, done: o.ch.NotifyClose(make(chan *amqp.Error, 1))}, nil
}

// err returns the error that closed the channel. It is nil while the channel is open, and after a
// close by the client.
func (ch *channel) err() error {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	select {
	case err := <-ch.closeErr:
		if err != nil {
			ch.cause = err
		}
	default:
	}
	return ch.cause
}

// lost returns the error for operations that the end of the channel interrupted. It wraps
// settle.ErrSessionLost.
func (ch *channel) lost() error {
	if err := ch.err(); err != nil {
		return fmt.Errorf("rabbit: channel lost: %w: %w", settle.ErrSessionLost, err)
	}
	return fmt.Errorf("rabbit: channel closed: %w", settle.ErrSessionLost)
}

// do runs a request and waits for it until ctx ends. In that case it abandons the channel, which
// closes as soon as the request returns. A second request during the first, or after the close,
// would make the server close the connection.
//
// An abandoned request outlives the call. It must not read a variable that changes afterwards, such as
// a named result, and the caller must not read the request's results after an error.
func (ch *channel) do(ctx context.Context, request func(*amqp.Channel) error) error {
	if ch.abandoned.Load() {
		return fmt.Errorf("rabbit: %w: an earlier request to %s timed out", settle.ErrSessionLost, ch.conn.addr)
	}
	result := make(chan error, 1)
	if !ch.conn.broker.start(func() { result <- ch.inTurn(request) }) {
		return closedError()
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		ch.abandoned.Store(true)
		ch.conn.broker.start(func() {
			<-result
			_ = ch.inTurn((*amqp.Channel).Close)
		})
		return ch.timeoutError(ctx)
	}
}

func (ch *channel) inTurn(request func(*amqp.Channel) error) error {
	ch.requests.Lock()
	defer ch.requests.Unlock()
	return request(ch.Channel)
}

// flush waits until the server has processed the channel's earlier frames. It may discard unprocessed
// ones when the connection ends. The request has no effect, because each consumer sets its prefetch.
func (ch *channel) flush(ctx context.Context) error {
	return ch.do(ctx, func(ch *amqp.Channel) error { return ch.Qos(0, 0, false) })
}

func (ch *channel) timeoutError(ctx context.Context) error {
	return fmt.Errorf("rabbit: request to %s timed out: %w", ch.conn.addr, context.Cause(ctx))
}

// Close closes the channel, unless it is abandoned and do will close it.
func (ch *channel) Close() error {
	if ch.abandoned.Load() {
		return nil
	}
	return ch.Channel.Close()
}

// close closes the channel and waits for that until ctx ends.
func (ch *channel) close(ctx context.Context) error {
	if ch.abandoned.Load() {
		select {
		case <-ch.done:
			return nil
		case <-ctx.Done():
			return ch.timeoutError(ctx)
		}
	}
	return ch.do(ctx, (*amqp.Channel).Close)
}
