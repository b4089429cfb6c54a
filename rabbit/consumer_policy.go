package rabbit

import (
	"cmp"
	"slices"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file maps a verdict to the frame that applies it. It does no I/O.

// frame is the AMQP operation that settles one delivery.
type frame uint8

const (
	frameNone    frame = iota // the verdict is unknown
	frameAck                  // basic.ack
	frameReject               // basic.reject: to the queue's dead-letter exchange, or dropped
	frameRequeue              // basic.reject with requeue: a failure, which a quorum queue counts
	frameRelease              // basic.nack with requeue: no failure; from 4.3 on not counted
	frameCopy                 // publish a copy, and basic.ack after its confirm
	frameKeep                 // no frame: a dead letter without a destination, unless the session can declare one
)

// policy holds the facts about a queue that decide how verdicts are applied. Each session has its
// own. Only quorum and shown change after the session has opened.
type policy struct {
	copyMaker
	quorum         *atomic.Bool // it is a quorum queue; a delivery may correct this, see inferQueueType
	retriesByCopy  bool         // a retry is a copy that carries the count; see settings.counted
	countsCrashes  bool         // MaxCrashes is set
	inCrashQueue   bool         // the deliveries are marks, see crash_queue.go
	limit          int          // the x-delivery-limit declared for MaxAttempts; negative if none
	requeueLimit   int          // the highest x-delivery-count that survives any requeue; negative if any
	returnLimit    int          // how many counted returns a message survives; negative if no known limit
	distrustsLimit bool         // see settings.distrustsLimit
	maxAttempts    int          // MaxAttempts; 0: no limit
	before43       bool         // a quorum queue of this server counts every return
	deadLetter     string       // the dead-letter queue; empty if none
	fallbackQueue  string       // takes the dead letters of frameKeep, see consumer_fallback.go; may be empty
	delay          Delay        // nil if delays are spent in the process
	route          route        // where the server sends rejected messages
	declaresRoute  bool         // see settings.declaresRoute
	noDeadLetter   bool         // settle.NoDeadLetter is set
	inOrder        bool         // a single active consumer or Options.Lane relies on the queue's order

	shown *atomic.Pointer[shownQueue] // see sourceState
}

// route describes the queue's own dead-letter route, as far as it is known.
type route uint8

const (
	routeUnknown route = iota // perhaps nowhere
	routeOwn                  // to a destination that the user chose
	routeSafe                 // to the dead-letter queue, at least once
)

// frameFor maps a verdict to its usual frame. writeFrames applies the exceptions.
func (p *policy) frameFor(v settle.Verdict) frame {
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
		if p.retriesByCopy || v.Delay > 0 && p.delay != nil || !v.Due.IsZero() {
			return frameCopy
		}
		return frameRequeue
	case settle.ActionDeadLetter:
		switch {
		case p.deadLetter != "":
			// At the delivery limit a requeue would also dead-letter the message, but without a confirm
			// that it arrived.
			return frameCopy
		case p.mayReject():
			return frameReject
		}
		return frameKeep
	}
	return frameNone
}

// wouldDrop reports whether d must not be requeued with f, because of the queue's delivery limit.
func (p *policy) wouldDrop(f frame, d *amqp.Delivery) bool {
	return (f == frameRelease || f == frameRequeue) && (p.pastLimit(d) || p.wouldDestroy(f, d))
}

// pastLimit reports whether the server would drop or dead-letter d at any requeue. From 4.0 on, a
// message that another quorum queue dead-lettered keeps its count, which may exceed this queue's
// limit. The server checks the limit at every return, even of an unhandled message.
func (p *policy) pastLimit(d *amqp.Delivery) bool {
	if p.requeueLimit < 0 || !d.Redelivered {
		return false
	}
	spent, _ := count(d.Headers[deliveryCountHeader])
	return spent > p.requeueLimit
}

// countsReturns reports whether the server counts every return of a message toward the delivery limit.
func (p *policy) countsReturns() bool { return p.before43 && p.quorum.Load() }

// cannotReturn reports whether one more counted return would take d past a known limit.
func (p *policy) cannotReturn(d *delivery) bool {
	limit := p.knownLimit()
	return limit >= 0 && d.counts.server >= limit || p.maxAttempts > 0 && d.counts.attempt() >= p.maxAttempts
}

// releasesByCopy reports whether d is released by a copy, because a nack would harm it. A delivery
// whose copy was rejected before is nacked all the same, unless the server would drop it.
func (p *policy) releasesByCopy(d *delivery) bool {
	rejected := d.failure != nil && !d.failure.early && !d.failure.snooze && !d.failure.kept
	return p.inCrashQueue || (p.countsReturns() || p.nearLimit(d)) && !rejected || p.wouldDrop(frameRelease, &d.native)
}

// deadLetterQueue returns the queue that takes the copies of dead letters.
func (p *policy) deadLetterQueue() string { return cmp.Or(p.deadLetter, p.fallbackQueue) }

// copy returns the copy for a verdict whose frame is frameCopy.
func (p *policy) copy(v settle.Verdict, d *delivery) outgoing {
	if v.Action == settle.ActionDeadLetter {
		out := outgoing{key: p.deadLetterQueue(), mandatory: true, msg: p.dead(&d.native, d.Attempt, v.Cause)}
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
		out.msg = p.retry(&d.native, d.counts.attempt()-1)
	default:
		out.msg = p.retry(&d.native, d.Attempt)
	}
	d.keepDeadline(out.msg.Headers)
	if n := d.snoozesAfter(v); n > 0 {
		out.msg.Headers[settle.HeaderSnoozes] = int64(n)
	}
	if n := backend.CrashesAfter(&d.Delivery, v); n > 0 {
		out.msg.Headers[backend.CrashHeader] = int64(n)
	}
	if v.Delay > 0 && p.delay != nil {
		p.delay.send(p.queue, &out, v.Delay)
	}
	if !v.Due.IsZero() {
		out.setDue(v.Due)
	}
	return out
}

// smallerCopies returns the fallbacks for a copy whose headers exceed frame_max, in the order in
// which to try them. Each has fewer of settle's headers. The last ones are not mandatory, which
// saves returnHeader.
func (p *policy) smallerCopies(v settle.Verdict, d *delivery) (out []outgoing) {
	full := p.copy(v, d)
	without := func(from outgoing, mandatory bool, names ...string) outgoing {
		headers := make(amqp.Table, len(from.msg.Headers))
		for name, value := range from.msg.Headers {
			if !slices.Contains(names, name) {
				headers[name] = value
			}
		}
		from.msg.Headers = headers
		from.mandatory = mandatory
		return from
	}
	marks := []string{originExchangeHeader, originKeyHeader, countQueueHeader, backend.CrashHeader, settle.HeaderSnoozes, settle.HeaderDeadCause, settle.HeaderDeadAt}
	out = append(out, without(full, full.mandatory, marks...))
	marks = append(marks, settle.HeaderDeadSource, settle.HeaderDeadAttempt)
	if v.Action == settle.ActionDeadLetter {
		return append(out, without(full, false, marks...))
	}
	if full.key == p.queue {
		out = append(out, without(full, false, marks...)) // the consumed queue is known to exist
	}
	if p.retriesByCopy && p.deadLetter != "" && v.Action == settle.ActionRetry {
		dead := p.copy(settle.Verdict{Action: settle.ActionDeadLetter}, d)
		out = append(out, without(dead, false, marks...))
	}
	return out
}
