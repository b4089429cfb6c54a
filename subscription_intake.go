package settle

import (
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

// intake is the queue in which the deliveries of a subscription wait for a worker. It also enforces
// the prefetch: a receiver reserves capacity here before it calls Receive. The free capacity is
// bound() - inFlight. The intake outlives sessions and is closed by the drain.
//
// The queue and the count share one lock. So a worker reports finished deliveries and takes the
// next in one step, and many deliveries are added in one step, which a channel cannot do.
type intake struct {
	mu           sync.Mutex // guards the fields below
	workers      workerPool // the workers that wait for deliveries
	hasCapacity  sync.Cond  // signalled when capacity is free or a receiver must stop
	items        ring       // single deliveries, or the first of each Whole group
	limit        int        // the prefetch
	inFlight     int        // reserved by receivers, queued here or in a lane, or with a worker
	reserved     int        // the part of inFlight that is reserved for running Receive calls
	claims       claimRule
	excess       int // held deliveries beyond Traits.MaxHeld, which lower the limit
	throttle     int // the bound that a shared limit imposes, if throttled
	throttled    bool
	quiet        chan struct{} // closed when no delivery is in flight; nil without a waiter
	filling      int           // deliveries in batches that are still filling
	receivers    int           // receivers waiting on hasCapacity
	lanes        *lanes        // may be nil; deliveries that wait in a lane cannot fill a batch
	mode         dispatchMode
	trialRunning bool // a worker has the delivery that dispatchTrial allows
	closed       bool
}

// dispatchMode is how the circuit breaker restricts the deliveries that workers get.
type dispatchMode uint8

const (
	dispatchAll   dispatchMode = iota
	dispatchTrial              // one delivery at a time
	dispatchNone
)

func (q *intake) init() {
	q.workers.ready.L = &q.mu
	q.hasCapacity.L = &q.mu
}

// setLimit sets the prefetch, which the traits of each session may lower.
func (q *intake) setLimit(n int) {
	q.mu.Lock()
	q.limit = n
	q.limitChanged()
	q.mu.Unlock()
}

func (q *intake) setClaimRule(rule claimRule) {
	q.mu.Lock()
	q.claims = rule
	q.mu.Unlock()
}

func (q *intake) setExcess(n int) {
	q.mu.Lock()
	q.excess = n
	q.limitChanged()
	q.mu.Unlock()
}

// setThrottle implements [hook.GateMember].Throttle.
func (q *intake) setThrottle(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.throttle = n
	q.throttled = n != hook.NoThrottle
	q.limitChanged()
}

// bound returns the most deliveries that may be in flight. The caller holds mu.
func (q *intake) bound() int {
	if q.throttled {
		return min(q.limit-q.excess, q.throttle)
	}
	return q.limit - q.excess
}

// free returns the capacity that a receiver may reserve, which may be negative. The caller holds mu.
func (q *intake) free() int {
	free := q.bound() - q.inFlight
	if q.reserved > 0 && free < q.claims.overlap || q.items.n > 0 && q.claims.afterStarts {
		return 0
	}
	return free
}

// setMode sets the dispatch mode and the prefetch.
func (q *intake) setMode(mode dispatchMode, limit int) {
	q.mu.Lock()
	q.mode = mode
	q.trialRunning = false
	q.limit = limit
	q.limitChanged()
	q.workers.wakeAll()
	q.mu.Unlock()
}

// blocked reports whether the breaker keeps workers from taking a delivery. The caller holds mu.
func (q *intake) blocked() bool {
	return q.mode == dispatchNone || q.mode == dispatchTrial && q.trialRunning
}

// endTrial lets the next trial start, if the breaker is still half-open.
func (q *intake) endTrial() {
	q.mu.Lock()
	q.trialRunning = false
	q.workers.wakeAll()
	q.mu.Unlock()
}

// limitChanged wakes the receivers and filling batches, which depend on bound. The caller holds mu.
func (q *intake) limitChanged() {
	q.wakeReceivers()
	if q.filling > 0 {
		q.workers.wakeAll()
	}
}

// reservation is the capacity that the receivers of one session have reserved. intake.mu guards it.
type reservation struct {
	n         int
	abandoned bool // the receivers did not return, and their capacity was freed
}

// reserve waits for free capacity, adds up to limit to res and returns the amount. It returns 0
// once stopped reports true. Whoever makes stopped true must call wake.
func (q *intake) reserve(limit int, res *reservation, stopped func() bool) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	for {
		if stopped() {
			return 0
		}
		if n := min(limit, q.free()); n > 0 {
			q.inFlight += n
			q.reserved += n
			res.n += n
			q.wakeReceivers() // there may be capacity for another receiver
			return n
		}
		q.receivers++
		q.hasCapacity.Wait()
		q.receivers--
	}
}

// endReservation is called when Receive returns. The capacity stays in flight until put frees the
// unused part.
func (q *intake) endReservation(capacity int, res *reservation) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if res.abandoned { // the capacity was freed, so count it again
		q.inFlight += capacity
		return
	}
	q.reserved -= capacity
	res.n -= capacity
}

// abandonReservation frees the capacity of receivers that do not return.
func (q *intake) abandonReservation(res *reservation) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inFlight -= res.n
	q.reserved -= res.n
	res.n = 0
	res.abandoned = true
	q.wakeReceivers()
}

// inFlightCount returns the number of deliveries in flight, without reserved capacity.
func (q *intake) inFlightCount() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.inFlight - q.reserved
}

// whenQuiet returns a channel that is closed once no delivery is in flight.
func (q *intake) whenQuiet() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.quiet == nil {
		q.quiet = make(chan struct{})
	}
	quiet := q.quiet
	q.signalQuiet()
	return quiet
}

// signalQuiet closes the channel of whenQuiet if no delivery is in flight. The caller holds mu.
func (q *intake) signalQuiet() {
	if q.quiet != nil && q.inFlight == q.reserved {
		close(q.quiet)
		q.quiet = nil
	}
}

// wake makes all waiting receivers and filling batches recheck their conditions.
func (q *intake) wake() {
	q.mu.Lock()
	q.hasCapacity.Broadcast()
	if q.filling > 0 {
		q.workers.wakeAll()
	}
	q.mu.Unlock()
}

// wakeReceivers wakes one receiver if a Receive is worthwhile. With an empty queue, any free
// capacity is enough. Otherwise half of the prefetch must be free, so that deliveries arrive in
// groups. The caller holds mu.
func (q *intake) wakeReceivers() {
	if q.receivers == 0 {
		return
	}
	free := q.free()
	if free > 0 && (q.items.n == 0 || 2*free >= q.limit) {
		q.hasCapacity.Signal()
	}
}

// put queues items and frees the unused part of their reserved capacity. If the intake is closed,
// it queues nothing and returns false, unless items is empty.
func (q *intake) put(items []*Delivery, unused int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inFlight -= unused
	q.signalQuiet()
	if q.closed {
		return len(items) == 0
	}
	for _, d := range items {
		q.items.push(d)
	}
	q.wakeWorker()
	if unused > 0 {
		q.wakeReceivers()
	}
	if q.filling > 0 && q.inLanes() > 0 { // the lanes may have used up the capacity
		q.workers.wakeAll()
	}
	return true
}

// wakeWorker wakes one worker if deliveries are queued and no worker is on its way. It is called
// after adding or taking items, with mu held. So each worker wakes the next before its handler
// starts, and no more workers wake than are needed.
func (q *intake) wakeWorker() {
	if q.items.n > 0 && q.workers.woken == 0 {
		q.workers.wakeOne()
	}
}

func (q *intake) inLanes() int {
	if q.lanes == nil {
		return 0
	}
	return int(q.lanes.waiting.Load())
}

// workerStarted records that a new worker goroutine is about to call next.
func (q *intake) workerStarted() {
	q.mu.Lock()
	q.workers.woken--
	q.mu.Unlock()
}

// next frees the capacity of the worker's finished deliveries, waits for items and takes up to
// len(into). It returns 0 once the intake is closed and empty. If trial is true, the item is a
// trial of the breaker, and no other is dispatched before [intake.endTrial].
func (q *intake) next(finished int, into []*Delivery) (n int, trial bool) {
	q.mu.Lock()
	q.inFlight -= finished
	q.signalQuiet()
	for (q.items.n == 0 || q.blocked()) && !q.closed {
		q.wakeReceivers()
		q.workers.wait()
	}
	if q.mode == dispatchTrial {
		into = into[:1]
		trial = true
		q.trialRunning = true
	}
	n = q.items.pop(into)
	q.wakeWorker()
	q.wakeReceivers() // with an empty queue, any free capacity is enough
	q.mu.Unlock()
	return n, trial
}

// fill takes more items for a batch that has its first delivery. It returns when into is full, wait
// has passed, the intake closes or stopped reports true. It also returns when filling batches and
// lanes use up the whole prefetch, because nothing more can arrive then.
func (q *intake) fill(into []*Delivery, wait time.Duration, stopped func() bool) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mode != dispatchAll {
		return 0
	}
	n := q.items.pop(into)
	if n == len(into) || wait <= 0 {
		return n
	}
	expired := false
	timer := time.AfterFunc(wait, func() {
		q.mu.Lock()
		expired = true
		q.workers.wakeAll()
		q.mu.Unlock()
	})
	defer timer.Stop()
	q.wakeReceivers()
	q.filling += 1 + n
	for n < len(into) && !expired && !q.closed && !stopped() && q.filling+q.inLanes() < q.bound() {
		q.workers.wait()
		if q.mode != dispatchAll {
			break
		}
		more := q.items.pop(into[n:])
		n += more
		q.filling += more
	}
	q.filling -= 1 + n
	q.wakeWorker() // this worker may have been woken for more than it took
	return n
}

// putBack returns items to the front of the queue if the breaker opened while their batch was
// filling. It reports whether it did.
func (q *intake) putBack(items []*Delivery) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mode != dispatchNone || q.closed {
		return false
	}
	behind := q.popAll()
	for _, d := range append(slices.Clone(items), behind...) {
		q.items.push(d)
	}
	return true
}

// takeAll removes and returns the queued items. They count as in flight until put frees their
// capacity.
func (q *intake) takeAll() []*Delivery {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.popAll()
}

// popAll removes and returns the queued items. The caller holds mu.
func (q *intake) popAll() []*Delivery {
	all := make([]*Delivery, q.items.n)
	q.items.pop(all)
	return all
}

// close makes the workers exit when they are idle, and returns the queued items.
func (q *intake) close() []*Delivery {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.workers.wakeAll()
	return q.popAll()
}
