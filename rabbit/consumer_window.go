package rabbit

import (
	"errors"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file sizes a session's prefetch. On a quorum queue with MaxAttempts, a crash costs every
// prefetched message an attempt, even if no handler had started it. Unless the user sets Prefetch, a
// session therefore starts with only as many messages as its workers can take. It widens the window
// when a free worker has to wait, because handlers are faster than the round trip or because
// deliveries are held for a delay. A process that crashes soon after each start then harms few other
// messages.

const (
	maxStall     = 20 * time.Millisecond // stall time per windowSpan at which the window widens
	windowSpan   = time.Second
	windowFactor = 4
)

// window controls the prefetch of one session.
type window struct {
	size    atomic.Int32 // of the newest consumer
	max     int32
	maxWait time.Duration // how long a prefetched delivery may wait for a worker

	// consumer.recv.mu guards the fields below.
	timer        *time.Timer // created on first use
	since        time.Time   // when the span began
	waited       time.Duration
	began        time.Time // of the current stall
	lastDelivery time.Time // when the latest deliveries arrived
}

// slowStart reports whether the session starts with a small window. It does with MaxAttempts on a
// quorum queue from 4.3 on; earlier versions count an attempt for a delivery in transit to a
// cancelled consumer. It also does on any queue after a consumer timeout.
//
// Widening cancels the consumer. That rules out an auto-delete queue, and a queue with a single
// active consumer, where another process would take over.
func (s *settings) slowStart(server version) bool {
	if f := s.state.info.Load(); !s.reg.DefaultPrefetch || s.maxHeld > 0 || s.singleActive() || f != nil && f.autoDelete {
		return false
	}
	limited := s.declaresLimit() && s.isQuorum() && !s.typeUnknown()
	return s.state.timedOut.Load() || limited && server.atLeast(4, 3)
}

// timedOut reports whether a session may have ended because a delivery reached the consumer timeout.
// From 4.3 on a quorum queue cancels the consumer without giving a reason, so every cancel counts.
func timedOut(err error) bool {
	return errors.Is(err, errCancelled) || isCode(err, amqp.PreconditionFailed) && strings.Contains(err.Error(), "timed out")
}

// workerCapacity is how many deliveries the workers can handle concurrently.
func (s *settings) workerCapacity() int { return min(s.reg.Workers*s.reg.Batch, s.reg.Prefetch) }

func (w *window) init(s *settings, server version) {
	w.max = int32(s.prefetch())
	w.maxWait = s.maxUnsettled(server)
	w.size.Store(w.max)
	if s.slowStart(server) {
		w.size.Store(int32(s.workerCapacity()))
	}
}

// startStall returns a channel that fires when a full window has stalled Receive for too long. It
// returns nil if the window should not widen.
func (w *window) startStall(last *serverConsumer) <-chan time.Time {
	if w.size.Load() == w.max || !last.full() {
		return nil
	}
	w.began = time.Now()
	if w.began.Sub(w.lastDelivery)*windowFactor > w.maxWait {
		return nil // handlers are so slow that more deliveries would wait too long
	}
	if w.began.Sub(w.since) > windowSpan {
		w.since = w.began
		w.waited = 0
	}
	left := max(maxStall-w.waited, 0)
	if w.timer == nil {
		w.timer = time.NewTimer(left)
	} else {
		w.timer.Reset(left)
	}
	return w.timer.C
}

// noteDelivery records that deliveries have arrived.
func (w *window) noteDelivery() {
	if w.size.Load() != w.max {
		w.lastDelivery = time.Now()
	}
}

// endStall ends the stall that startStall began.
func (w *window) endStall() {
	w.timer.Stop()
	w.waited += time.Since(w.began)
}

// widen schedules a new consumer with a larger prefetch.
func (c *consumer) widen() {
	c.window.since = time.Time{} // measure the new size in a new span
	c.requestPrefetch(min(c.window.size.Load()*windowFactor, c.window.max))
}
