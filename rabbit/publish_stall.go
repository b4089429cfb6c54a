package rabbit

import (
	"context"
	"errors"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/backoff"
)

// This file replaces a channel or connection that has stopped confirming. After a quorum queue has
// lost and regained its majority, a channel may never confirm for it again, although a new one does.
//
// A client cannot tell that from a queue that is still unavailable, where each repeated copy may
// become a duplicate. So the wait doubles with each replacement, and does not run during a resource
// alarm.

// maxStallWait is the longest wait for an overdue confirm before its channel is replaced.
const maxStallWait = 2 * time.Minute

// stallLimits are the times after which a Broker gives up a channel or a connection.
type stallLimits struct {
	confirm time.Duration // the first wait for a confirm whose caller has timed out
	probe   time.Duration // for the confirm of a message that involves no queue
}

// stall records the replacement of a sender's channel.
type stall struct {
	at   time.Time
	wait time.Duration // that preceded it
}

// stallWait returns how long an overdue confirm may still take.
func (s *sender) stallWait() time.Duration {
	last := s.lastStall.Load()
	if last == nil || time.Since(last.at) > 2*maxStallWait {
		return s.broker.stallLimits.confirm
	}
	return backoff.Next(last.wait, maxStallWait)
}

// isOverdue reports whether the caller of o has timed out, and the confirm may still arrive.
func (o *outgoing) isOverdue() bool {
	return errors.Is(o.err, settle.ErrUnconfirmed) && o.confirm != nil && !o.channel.IsClosed()
}

// awaitsConfirm reports whether a written message has no confirm, and its channel is still trusted.
func (o *outgoing) awaitsConfirm() bool {
	return isPending(o.confirm) && !o.channel.IsClosed() && !o.channel.stalled.Load()
}

func isPending(confirm *amqp.DeferredConfirmation) bool {
	select {
	case <-confirm.Done():
		return false
	default:
		return true
	}
}

// watchOverdue replaces p unless the overdue messages among sent get their confirms in time.
func (s *sender) watchOverdue(p *confirmChannel, sent []outgoing) {
	var confirms []*amqp.DeferredConfirmation
	for i := range sent {
		if sent[i].isOverdue() {
			confirms = append(confirms, sent[i].confirm)
		}
	}
	if len(confirms) > 0 {
		s.broker.start(func() { s.replaceIfStalled(p, confirms) })
	}
}

func (s *sender) replaceIfStalled(p *confirmChannel, confirms []*amqp.DeferredConfirmation) {
	wait := s.stallWait()
	stalled := func() bool { return slices.ContainsFunc(confirms, isPending) && !p.stalled.Load() }
	for {
		alarms := p.conn.alarms.Load()
		unblocked := func() bool { return p.conn.blocked.Load() == nil && p.conn.alarms.Load() == alarms }
		select {
		case <-time.After(wait):
		case <-p.done:
			return
		case <-s.broker.ctx.Done():
			return
		}
		if !stalled() {
			return
		}
		if !unblocked() || !p.probing.CompareAndSwap(false, true) {
			continue
		}
		answers := p.conn.answers()
		if unblocked() && stalled() { // the probe may have revealed an alarm
			if !answers || time.Since(time.Unix(0, p.conn.confirmed.Load())) >= wait { // otherwise the node serves other queues
				s.link.moveFrom(p.conn)
			}
			s.replace(p, wait, answers)
		}
		p.probing.Store(false)
	}
}

// replace gives up p, and also its connection unless that still answers.
func (s *sender) replace(p *confirmChannel, wait time.Duration, answers bool) {
	s.lastStall.Store(&stall{at: time.Now(), wait: wait})
	replacing := "channel"
	if !answers {
		replacing = "connection"
		p.conn.discard()
		<-p.conn.done
	}
	if p.acquire() {
		p.retire()
		p.release() // the last caller closes it
	}
	p.stalled.Store(true)
	s.broker.logger.Warn("rabbit: publisher confirms stalled", "replacing", replacing, "node", p.conn.addr,
		"hint", "check that the destination queues have a leader and a majority of their nodes")
}

// answers reports whether the server reacts to an unroutable message on a new channel. A rejection,
// as for a missing permission, counts as an answer.
func (c *conn) answers() bool {
	ctx, cancel := context.WithTimeout(c.broker.ctx, c.broker.stallLimits.probe)
	defer cancel()
	at := &declarer{broker: c.broker, open: c.channel}
	defer at.close()
	err := at.do(ctx, func(ch *amqp.Channel) error {
		if err := ch.Confirm(false); err != nil {
			return err
		}
		confirm, err := ch.PublishWithDeferredConfirm("", "", false, false, amqp.Publishing{})
		if err != nil {
			return err
		}
		_, err = confirm.WaitContext(ctx)
		return err
	})
	return !errors.Is(err, context.DeadlineExceeded)
}
