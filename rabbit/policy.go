package rabbit

import (
	"slices"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file decides which frame makes a verdict true on a queue. It does no I/O.

// frame is what is written to the server for one delivery.
type frame uint8

const (
	frameNone    frame = iota // the verdict is unknown
	frameAck                  // basic.ack
	frameReject               // basic.reject: the queue's dead-letter exchange, else gone
	frameRequeue              // basic.reject with requeue: a failure, which a quorum queue counts
	frameRelease              // basic.nack with requeue: no failure; from 4.3 on not counted
	frameCopy                 // a copy, and basic.ack when that is safe
)

// policy is how the verdicts of one registration are made true on its queue.
type policy struct {
	copyMaker
	quorum     *atomic.Bool // the server counts; this may show late
	counted    bool         // a retry is a copy that carries the count
	limit      int          // the x-delivery-limit that was put on the queue for a cap; negative: none
	spares     int          // the most failures with which a message may come back to the queue; negative: any number
	returns    int          // how many counted returns a message survives, as far as we know; negative: any number
	attempts   int          // MaxAttempts; 0: no limit
	before43   bool         // a quorum queue of this server counts every return
	deadLetter string       // the queue dead letters go to; empty: none
	delay      Delay        // nil: no copy ever waits
	route      route        // the queue's own, for what it rejects
}

// route is what is known of where a queue's own dead letters go.
type route uint8

const (
	routeUnknown route = iota // perhaps nowhere
	routeOwn                  // somewhere of the user's choice
	routeSafe                 // to the dead-letter queue, and the server keeps the message until it is there
)

// frame returns the frame for a verdict about d.
func (p *policy) frame(v settle.Verdict) frame {
	switch v.Action {
	case settle.ActionAck:
		return frameAck
	case settle.ActionDrop:
		return frameReject
	case settle.ActionRelease:
		return frameRelease
	case settle.ActionSnooze:
		return frameCopy
	case settle.ActionRetry:
		if p.counted || v.Delay > 0 && p.delay != nil {
			return frameCopy
		}
		return frameRequeue
	case settle.ActionDeadLetter:
		if p.deadLetter == "" {
			return frameReject
		}
		// At the limit one more failure would do: the server would move it. But it would not tell whether the
		// message has arrived.
		return frameCopy
	}
	return frameNone
}

// loses reports whether the server would give up a message for coming back to its queue by this frame. From 4.0 on one that another quorum queue
// dead-lettered brings its count along, which may be past the limit here; and the server looks at that at each return, also of what nobody has handled.
func (p *policy) loses(f frame, d *amqp.Delivery) bool {
	if p.spares < 0 || !d.Redelivered || f != frameRelease && f != frameRequeue {
		return false
	}
	spent, _ := count(d.Headers[deliveryCountHeader])
	return spent > p.spares
}

// countsReturns reports whether the server counts every return of a message toward the delivery limit.
func (p *policy) countsReturns() bool { return p.before43 && p.quorum.Load() }

// cannotReturn reports whether one more counted return would take d past a known limit.
func (p *policy) cannotReturn(d *delivery) bool {
	return p.returns >= 0 && d.counts.server >= p.returns || p.attempts > 0 && d.counts.attempt() >= p.attempts
}

// releasesByCopy reports whether d is released by a copy, because a nack would harm it. A delivery
// whose copy was rejected before is nacked all the same, unless the server would drop it.
func (p *policy) releasesByCopy(d *delivery) bool {
	rejected := d.trouble != nil && !d.trouble.early && !d.trouble.snooze
	return p.countsReturns() && !rejected || p.loses(frameRelease, &d.native)
}

// copy returns the copy for a verdict whose frame is frameCopy.
func (p *policy) copy(v settle.Verdict, d *delivery) outgoing {
	if v.Action == settle.ActionDeadLetter {
		out := outgoing{key: p.deadLetter, mandatory: true, msg: p.dead(&d.native, d.Attempt, v.Cause)}
		if p.quorum.Load() {
			// A quorum queue keeps every message on disk; the queue the copy goes to may be a classic one.
			out.msg.DeliveryMode = amqp.Persistent
		}
		return out
	}
	out := outgoing{key: p.queue, mandatory: true}
	switch {
	case v.Action == settle.ActionRelease, isSnoozedNow(v):
		out.msg = p.released(&d.native, d.counts.attempt()-1)
	case v.Action == settle.ActionSnooze:
		out.msg = p.again(&d.native, d.counts.attempt()-1)
	default:
		out.msg = p.again(&d.native, d.Attempt)
	}
	if n := d.snoozesAfter(v); n > 0 {
		out.msg.Headers[settle.HeaderSnoozes] = int64(n)
	}
	if v.Delay > 0 && p.delay != nil {
		p.delay.send(p.queue, &out, v.Delay)
	}
	return out
}

// leaner returns copies to try one after the other when the one that copy
// returned does not fit into a frame: with ever fewer headers of ours, and
// in the end without that for a return.
func (p *policy) leaner(v settle.Verdict, d *delivery) (out []outgoing) {
	full := p.copy(v, d)
	without := func(from outgoing, mandatory bool, names ...string) outgoing {
		headers := make(amqp.Table, len(from.msg.Headers))
		for name, value := range from.msg.Headers {
			if !slices.Contains(names, name) {
				headers[name] = value
			}
		}
		from.msg.Headers, from.mandatory = headers, mandatory
		return from
	}
	marks := []string{originExchangeHeader, originKeyHeader, countQueueHeader, settle.HeaderSnoozes, settle.HeaderDeadCause, settle.HeaderDeadAt}
	out = append(out, without(full, full.mandatory, marks...))
	marks = append(marks, settle.HeaderDeadSource, settle.HeaderDeadAttempt)
	if v.Action == settle.ActionDeadLetter {
		return append(out, without(full, false, marks...))
	}
	if full.key == p.queue {
		out = append(out, without(full, false, marks...)) // this queue is there: it is consumed
	}
	if p.counted && p.deadLetter != "" && v.Action != settle.ActionSnooze {
		dead := p.copy(settle.Verdict{Action: settle.ActionDeadLetter}, d)
		out = append(out, without(dead, false, marks...))
	}
	return out
}
