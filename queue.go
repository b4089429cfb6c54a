package settle

import (
	"slices"
	"sync"
	"time"
)

// ring is a first-in first-out buffer that grows when it is full.
type ring struct {
	buf  []*Delivery // a power of two long
	head int
	n    int
}

func (r *ring) push(d *Delivery) {
	if r.n == len(r.buf) {
		grown := make([]*Delivery, max(16, 2*len(r.buf)))
		for i := range r.n {
			grown[i] = r.buf[(r.head+i)&(len(r.buf)-1)]
		}
		r.buf, r.head = grown, 0
	}
	r.buf[(r.head+r.n)&(len(r.buf)-1)] = d
	r.n++
}

func (r *ring) pop(into []*Delivery) int {
	n := min(len(into), r.n)
	mask := len(r.buf) - 1
	for i := range n {
		at := (r.head + i) & mask
		into[i] = r.buf[at]
		r.buf[at] = nil
	}
	r.n -= n
	if r.n == 0 {
		r.head = 0
	} else {
		r.head = (r.head + n) & mask
	}
	return n
}

// intake is where the deliveries of a subscription wait for a worker, and where
// its receivers get leave to bring more. It is a queue and a count under one
// lock: a worker says what it has finished and takes the next in one step, and
// whole groups go in at once, which a channel cannot do.
//
// room = bound - inWork is what may still be received.
type intake struct {
	mu        sync.Mutex // guards what follows
	workers   standby    // those that wait for work, or for it to close
	room      sync.Cond  // there is room, or a session is over
	items     ring       // one delivery, or the first of a group that stays whole
	limit     int        // the prefetch
	inWork    int        // reserved by receivers, waiting here, or with a worker
	reserved  int        // of these, by receivers that wait for deliveries
	excess    int        // held beyond what may be held
	throttle  int        // the bound that a shared limit imposes, if throttled
	throttled bool
	still     chan struct{} // closed once nothing is in work; nil: nobody waits for that
	filling   int           // with workers that wait for their batch to fill
	receivers int           // receivers waiting on room
	lanes     *lanes        // those in work that wait there go to no worker before others are settled; nil: none do
	allowed   allowance
	tried     bool // a worker has the one that may go
	closed    bool
}

// allowance is what the workers get of an intake.
type allowance uint8

const (
	allowAll allowance = iota
	allowOne           // one delivery at a time
	allowNone
)

func (q *intake) init() {
	q.workers.ready.L = &q.mu
	q.room.L = &q.mu
}

// setLimit sets the prefetch, as the traits of a new session bound it.
func (q *intake) setLimit(n int) {
	q.mu.Lock()
	q.limit = n
	q.changed()
	q.mu.Unlock()
}

func (q *intake) setExcess(n int) {
	q.mu.Lock()
	q.excess = n
	q.changed()
	q.mu.Unlock()
}

// allow sets what the workers get, and the prefetch.
func (q *intake) allow(a allowance, limit int) {
	q.mu.Lock()
	q.allowed, q.tried, q.limit = a, false, limit
	q.changed()
	q.workers.callAll()
	q.mu.Unlock()
}

// barred reports whether a worker gets nothing, whatever there is. The caller holds mu.
func (q *intake) barred() bool { return q.allowed == allowNone || q.allowed == allowOne && q.tried }

// passed says that the one delivery has left its worker. If that changed nothing the next may go.
func (q *intake) passed() {
	q.mu.Lock()
	q.tried = false
	q.workers.callAll()
	q.mu.Unlock()
}

// changed has those look again who wait for more than may now come. The caller
// holds mu.
func (q *intake) changed() {
	q.wakeReceivers()
	if q.filling > 0 {
		q.workers.callAll()
	}
}

// reservation is the room that the receivers of one session have. The intake's mu guards it.
type reservation struct {
	n    int
	left bool // they are left behind, and their room is free
}

// reserve waits for room and takes up to most of it for of. It returns 0 once over
// reports true; whoever makes it so calls wake.
func (q *intake) reserve(most int, of *reservation, over func() bool) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	for {
		if over() {
			return 0
		}
		if n := min(most, q.bound()-q.inWork); n > 0 {
			q.inWork += n
			q.reserved += n
			of.n += n
			q.wakeReceivers() // there may be room for another
			return n
		}
		q.receivers++
		q.room.Wait()
		q.receivers--
	}
}

// received says that the receiver that reserved room has what there is for it.
func (q *intake) received(room int, of *reservation) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if of.left { // it takes what it needs once more
		q.inWork += room
		return
	}
	q.reserved -= room
	of.n -= room
}

// leave frees the room of receivers that do not return.
func (q *intake) leave(of *reservation) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inWork -= of.n
	q.reserved -= of.n
	of.n, of.left = 0, true
	q.wakeReceivers()
}

// working returns how many deliveries are in work.
func (q *intake) working() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.inWork - q.reserved
}

// calm returns a channel that closes once nothing is in work.
func (q *intake) calm() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.still == nil {
		q.still = make(chan struct{})
	}
	still := q.still
	q.calmed()
	return still
}

// calmed tells who waits for it that nothing is in work, if that is so. The caller holds mu.
func (q *intake) calmed() {
	if q.still != nil && q.inWork == q.reserved {
		close(q.still)
		q.still = nil
	}
}

// wake has every waiting receiver look again, and every batch that fills.
func (q *intake) wake() {
	q.mu.Lock()
	q.room.Broadcast()
	if q.filling > 0 {
		q.workers.callAll()
	}
	q.mu.Unlock()
}

// wakeReceivers wakes a receiver if there is room worth a call: any, when the
// workers have nothing else, and half the prefetch while they have, so that
// receiving goes in groups. The caller holds mu.
func (q *intake) wakeReceivers() {
	if q.receivers == 0 {
		return
	}
	room := q.bound() - q.inWork
	if room > 0 && (q.items.n == 0 || 2*room >= q.limit) {
		q.room.Signal()
	}
}

// put adds items and gives back unused of the room that was reserved for them.
// It keeps none and returns false once the intake is closed: no worker would
// come for them.
func (q *intake) put(items []*Delivery, unused int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inWork -= unused
	q.calmed()
	if q.closed {
		return len(items) == 0
	}
	for _, d := range items {
		q.items.push(d)
	}
	q.callWorker()
	if unused > 0 {
		q.wakeReceivers()
	}
	if q.filling > 0 && q.inLanes() > 0 { // there may be no room for more now
		q.workers.callAll()
	}
	return true
}

// callWorker has a worker come if something waits. Whoever adds items or takes some calls it, and holds mu. So each worker calls the next before
// its handler begins, and no more are woken than find work.
func (q *intake) callWorker() {
	if q.items.n > 0 && q.workers.called == 0 {
		q.workers.call()
	}
}

func (q *intake) inLanes() int {
	if q.lanes == nil {
		return 0
	}
	return int(q.lanes.waiting.Load())
}

// begun says that a worker which has just begun is about to take what there is.
func (q *intake) begun() {
	q.mu.Lock()
	q.workers.called--
	q.mu.Unlock()
}

// next says that finished deliveries have left their worker, waits for work and
// takes up to len(into) items. It returns 0 once the intake is closed and empty. one says that no other goes before [intake.passed].
func (q *intake) next(finished int, into []*Delivery) (n int, one bool) {
	q.mu.Lock()
	q.inWork -= finished
	q.calmed()
	for (q.items.n == 0 || q.barred()) && !q.closed {
		q.wakeReceivers()
		q.workers.wait()
	}
	if q.allowed == allowOne {
		into, one, q.tried = into[:1], true, true
	}
	n = q.items.pop(into)
	q.callWorker()
	q.wakeReceivers() // with the last item gone, any room is worth a call
	q.mu.Unlock()
	return n, one
}

// fill takes more items into into for a batch that has its first: it returns
// when into is full, when wait has passed, when the intake closes, when over reports true, and when all
// that may be in work is in batches that wait to fill or in lanes, as no more can come then.
func (q *intake) fill(into []*Delivery, wait time.Duration, over func() bool) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.allowed != allowAll {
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
		q.workers.callAll()
		q.mu.Unlock()
	})
	defer timer.Stop()
	q.wakeReceivers()
	q.filling += 1 + n
	for n < len(into) && !expired && !q.closed && !over() && q.filling+q.inLanes() < q.bound() {
		q.workers.wait()
		if q.allowed != allowAll {
			break
		}
		more := q.items.pop(into[n:])
		n += more
		q.filling += more
	}
	q.filling -= 1 + n
	q.callWorker() // this one may have been called for more than it took
	return n
}

// takeBack takes items back, to where they were, if none is allowed any more since a batch began to fill.
func (q *intake) takeBack(items []*Delivery) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.allowed != allowNone || q.closed {
		return false
	}
	behind := q.all()
	for _, d := range append(slices.Clone(items), behind...) {
		q.items.push(d)
	}
	return true
}

// empty takes out what no worker has started. It stays reserved until that is put back as unused.
func (q *intake) empty() []*Delivery {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.all()
}

// all takes out all items. The caller holds mu.
func (q *intake) all() []*Delivery {
	all := make([]*Delivery, q.items.n)
	q.items.pop(all)
	return all
}

// close lets the workers go and returns what none of them has started.
func (q *intake) close() []*Delivery {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.workers.callAll()
	return q.all()
}
