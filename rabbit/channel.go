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
	"github.com/settlemq/settle/internal/backoff"
)

// channel is one AMQP channel, with an end that can be waited for. One request
// that the server answers at a time; Ack, Nack, Reject and Publish may go
// beside it.
type channel struct {
	*amqp.Channel
	conn   *conn
	server version

	// The library sends why the channel or its connection is gone on each of these, and closes them. So no goroutine has to watch.
	done <-chan *amqp.Error // for who waits
	why  <-chan *amqp.Error // for err

	mu    sync.Mutex // guards cause
	cause error      // what has come on why. Only err reads it.

	givenUp atomic.Bool // a request had no answer in time: do closes the channel, and nobody asks for anything more on it
}

// channel opens a channel on the connection, which it dials if need be. A *settle.ConfigError is final; any other error may pass.
func (l *link) channel(ctx context.Context) (*channel, error) {
	c, err := l.get(ctx)
	if err != nil {
		return nil, err
	}
	return c.channel(ctx)
}

// channelLimit is a limit of channels that the server has answered with. It ends the connection for one too
// many, with all the others on it, so that none is asked for while as many are open.
type channelLimit struct {
	of    *conn         // that it has ended
	open  int           // on that connection then
	kept  time.Duration // how long it is believed
	until time.Time
	over  bool // there may be room again: after until a channel may be opened
	why   error
}

// channels are those of one connection. One that has ended does not count from the moment on that who used it knows: what is told of its end
// comes later, and a limit would be taken for a higher one.
type channels struct {
	mu    sync.Mutex // guards what follows
	all   []*amqp.Channel
	asked int // those that the server has not answered for
}

// ask returns how many there are before one more is asked for.
func (c *channels) ask() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all = slices.DeleteFunc(c.all, (*amqp.Channel).IsClosed)
	c.asked++
	return len(c.all) + c.asked - 1
}

// answered takes the channel that was asked for; nil if there is none.
func (c *channels) answered(ch *amqp.Channel) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asked--
	if ch != nil {
		c.all = append(c.all, ch)
	}
}

// A limit is believed for a short while at first, because the server may have counted what was just closed, and for twice as long each time that it is
// asked for, or met again, and still there.
const (
	minLimitKept = 2 * time.Second
	maxLimitKept = time.Minute
)

// beyondLimit is the error of a channel that would be one too many beside so many; nil: none that is known.
func (b *Broker) beyondLimit(open int) error {
	limit := b.channelLimit.Load()
	switch {
	case limit == nil || open < limit.open:
		return nil
	case time.Now().Before(limit.until):
		return limit.why
	case limit.over:
		return nil
	}
	next := *limit
	next.kept = backoff.Next(limit.kept, maxLimitKept)
	next.until = time.Now().Add(next.kept)
	if b.channelLimit.CompareAndSwap(limit, &next) { // else another asks
		b.start(func() { b.askForRoom(&next) })
	}
	return limit.why
}

// askForRoom finds out whether a limit is still there, on a connection of its own: the server counts the channels of a user on all connections, so the
// answer is the same there, and ends no other channel. If there is no connection for that either, who needs a channel has to find out.
func (b *Broker) askForRoom(limit *channelLimit) {
	ctx, cancel := context.WithTimeout(b.ctx, b.nodes[0].dialTimeout)
	defer cancel()
	own := newLink(b, "asking")
	defer own.close(ctx)
	c, err := own.get(ctx)
	var config *settle.ConfigError
	switch {
	case errors.As(err, &config): // which says nothing of channels
	case err != nil:
		return
	default:
		if _, err := c.channel(ctx); err != nil {
			return
		}
	}
	room := *limit
	room.over, room.until = true, time.Now().Add(minLimitKept) // the server may count this one for a while
	b.channelLimit.CompareAndSwap(limit, &room)
}

// channelError is why a channel could not be opened beside so many that were open.
func (c *conn) channelError(err error, open int) error {
	var reply *amqp.Error
	if !errors.As(err, &reply) || !reply.Server || reply.Code != amqp.NotAllowed {
		return fmt.Errorf("rabbit: cannot open a channel on %s: %w", c.addr, err)
	}
	why := &settle.ConfigError{
		Source: "rabbit: " + c.addr, Setting: "URLs", Reason: "channel limit reached for this user", MayPass: true,
		Fix: "raise the user's max-channels limit, or use fewer sources and publishers", Err: err,
	}
	c.broker.limitMet(&channelLimit{of: c, open: open, kept: minLimitKept, why: why})
	return why
}

// limitMet notes a limit.
func (b *Broker) limitMet(l *channelLimit) {
	if l.open == 0 {
		return // it costs no other channel to ask again
	}
	now := time.Now()
	for {
		last := b.channelLimit.Load()
		switch {
		case last == nil:
		case last.of == l.of:
			if last.open <= l.open {
				return // of those that were asked for at once, the first was one too many
			}
			l.kept = last.kept
		case last.over && last.open >= l.open:
			l.kept = backoff.Next(last.kept, maxLimitKept)
		case last.open > l.open && now.Before(last.until.Add(minLimitKept-last.kept)):
			return // the server still counts those of the connection that it has ended
		}
		l.until = now.Add(l.kept)
		if b.channelLimit.CompareAndSwap(last, l) {
			return
		}
	}
}

// channel opens a channel on this connection.
func (c *conn) channel(ctx context.Context) (*channel, error) {
	open := c.channels.ask()
	if err := c.broker.beyondLimit(open); err != nil {
		c.channels.answered(nil)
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
				_ = ch.Close() // nobody waits for it any more
			}
		}
	})
	if !started {
		c.channels.answered(nil)
		return nil, closedError()
	}
	var o opened
	select {
	case o = <-result:
	case <-ctx.Done():
		c.channels.answered(nil)
		return nil, fmt.Errorf("rabbit: timed out opening a channel on %s: %w", c.addr, context.Cause(ctx))
	}
	c.channels.answered(o.ch)
	if o.err != nil {
		return nil, c.channelError(o.err, open)
	}
	why := o.ch.NotifyClose(make(chan *amqp.Error, 1)) // first: it is told before done is
	return &channel{Channel: o.ch, conn: c, server: c.server, why: why, done: o.ch.NotifyClose(make(chan *amqp.Error, 1))}, nil
}

// err says why the channel is gone: an *amqp.Error, or nil after a close of our own or while it lives.
func (ch *channel) err() error {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	select {
	case err := <-ch.why:
		if err != nil {
			ch.cause = explainClose(err)
		}
	default:
	}
	return ch.cause
}

// lost is the error of what was under way on this channel when it ended.
// It wraps settle.ErrSessionLost.
func (ch *channel) lost() error {
	if err := ch.err(); err != nil {
		return fmt.Errorf("rabbit: channel lost: %w: %w", settle.ErrSessionLost, err)
	}
	return fmt.Errorf("rabbit: channel closed: %w", settle.ErrSessionLost)
}

// do runs a request on the channel and waits for it until ctx ends. Then the
// channel is given up: it closes as soon as the request has returned. A request beside
// that one, or behind the close, would have the server end the connection.
func (ch *channel) do(ctx context.Context, request func(*amqp.Channel) error) error {
	if ch.givenUp.Load() {
		return fmt.Errorf("rabbit: %w: an earlier request to %s timed out", settle.ErrSessionLost, ch.conn.addr)
	}
	result := make(chan error, 1)
	if !ch.conn.broker.start(func() { result <- request(ch.Channel) }) {
		return closedError()
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		ch.givenUp.Store(true)
		ch.conn.broker.start(func() {
			<-result
			_ = ch.Channel.Close()
		})
		return ch.late(ctx)
	}
}

// late is the error of a request that had no answer when ctx ended.
func (ch *channel) late(ctx context.Context) error {
	return fmt.Errorf("rabbit: request to %s timed out: %w", ch.conn.addr, context.Cause(ctx))
}

// Close closes the channel, unless do does.
func (ch *channel) Close() error {
	if ch.givenUp.Load() {
		return nil
	}
	return ch.Channel.Close()
}

// close closes the channel and waits for that until ctx ends.
func (ch *channel) close(ctx context.Context) error {
	if ch.givenUp.Load() {
		select {
		case <-ch.done:
			return nil
		case <-ctx.Done():
			return ch.late(ctx)
		}
	}
	return ch.do(ctx, (*amqp.Channel).Close)
}
