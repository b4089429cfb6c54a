package settle

import (
	"container/heap"
	"sync"
	"time"
)

// This file keeps decided deliveries in the process until they can be settled. A delivery is held
// for a delay, or after a failed settlement. park.go uses the same queue for rejected settlements.

// waitKind is the reason why a decided delivery stays unsettled in the process. For a Whole group,
// it is set on the first delivery.
type waitKind uint8

const (
	notWaiting waitKind = iota
	waitHeld            // for a delay, or until a failed settlement is retried
	waitParked          // the server rejects its settlement
)

// setWait records why d waits. It lowers the intake's limit by the number of waiting deliveries
// beyond Traits.MaxHeld. It returns how many deliveries now wait for that reason, or 0 if d already
// did.
func (s *session) setWait(d *Delivery, kind waitKind) (count int) {
	s.waitMu.Lock()
	defer s.waitMu.Unlock()
	if was := d.state.wait; was != kind {
		s.waitCounts[was]--
		s.waitCounts[kind]++
		count = s.waitCounts[kind]
		switch {
		case was == notWaiting:
			d.state.groupSize = d.groupLen()
			s.waiting.Add(int64(d.state.groupSize))
		case kind == notWaiting:
			s.waiting.Add(-int64(d.state.groupSize))
		}
		d.state.wait = kind
		if s.pending.Load() <= s.waiting.Load() {
			s.signalProgress()
		}
	}
	if !s.detached {
		held := s.waitCounts[waitHeld] + max(0, s.waitCounts[waitParked]-s.sub.reg.MaxParked)
		s.sub.intake.setExcess(max(0, held-s.traits.MaxHeld))
	}
	return count
}

// detachFromIntake stops counting the waiting deliveries of s against the intake, so that the next
// session starts with the full prefetch. Only the first call has an effect.
func (s *session) detachFromIntake() {
	s.waitMu.Lock()
	defer s.waitMu.Unlock()
	if !s.detached {
		s.detached = true
		s.sub.intake.setExcess(0)
	}
}

// holdQueue keeps unsettled deliveries until they are due. A session has one for retry delays and
// failed settlements, and one for parked deliveries. It uses one heap and one timer, and 16 bytes
// per entry.
type holdQueue struct {
	epoch time.Time         // times in the heap are offsets from epoch
	onDue func([]*Delivery) // called on the timer's goroutine, without mu

	mu          sync.Mutex // guards the fields below
	heap        holdHeap
	timer       *time.Timer // nil until the first hold
	hasDeadline bool        // the session is stopping; see cutOff
	deadline    time.Duration
	closed      bool
	firing      sync.WaitGroup // running calls of fire
}

type hold struct {
	at time.Duration // since the epoch
	d  *Delivery
}

// add holds d for the given time. It returns false if the queue is closed, or if d would be due
// after the drain deadline. Retries of failed settlements ignore that deadline.
func (h *holdQueue) add(d *Delivery, wait time.Duration) bool {
	at := saturatingAdd(time.Since(h.epoch), wait)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed || h.hasDeadline && at > h.deadline && d.state.settleFailures == 0 {
		return false
	}
	heap.Push(&h.heap, hold{at: at, d: d})
	if h.heap[0].d == d {
		h.arm()
	}
	return true
}

// arm sets the timer for the first hold. The caller holds mu.
func (h *holdQueue) arm() {
	if len(h.heap) == 0 {
		return
	}
	wait := h.heap[0].at - time.Since(h.epoch)
	if h.timer == nil {
		h.timer = time.AfterFunc(wait, h.fire)
		return
	}
	h.timer.Reset(wait)
}

// fire passes the due deliveries to onDue and sets the timer for the next hold.
func (h *holdQueue) fire() {
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		return
	}
	h.firing.Add(1)
	defer h.firing.Done()
	due := h.popDue(time.Since(h.epoch))
	h.arm()
	h.mu.Unlock()
	if len(due) > 0 {
		h.onDue(due)
	}
}

// popDue removes and returns the deliveries that are due by at. The caller holds mu.
func (h *holdQueue) popDue(at time.Duration) []*Delivery {
	var due []*Delivery
	for len(h.heap) > 0 && h.heap[0].at <= at {
		due = append(due, heap.Pop(&h.heap).(hold).d)
	}
	return due
}

// cutOff removes and returns the deliveries that are due after t. From then on, add rejects such
// holds, except for deliveries that wait to retry a failed settlement.
func (h *holdQueue) cutOff(t time.Time) []*Delivery {
	at := t.Sub(h.epoch)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.hasDeadline = true
	h.deadline = at
	var late []*Delivery
	kept := h.heap[:0]
	for _, e := range h.heap {
		if e.at > at {
			late = append(late, e.d)
		} else {
			kept = append(kept, e)
		}
	}
	clear(h.heap[len(kept):])
	h.heap = kept
	heap.Init(&h.heap)
	return late
}

// close stops the timer, waits for running calls of fire and returns all held deliveries.
func (h *holdQueue) close() []*Delivery {
	h.mu.Lock()
	h.closed = true
	if h.timer != nil {
		h.timer.Stop()
	}
	all := h.popDue(1<<63 - 1)
	h.mu.Unlock()
	h.firing.Wait()
	return all
}

// holdHeap implements heap.Interface, the earliest first.
type holdHeap []hold

func (h holdHeap) Len() int           { return len(h) }
func (h holdHeap) Less(i, j int) bool { return h[i].at < h[j].at }
func (h holdHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *holdHeap) Push(x any)        { *h = append(*h, x.(hold)) }

func (h *holdHeap) Pop() any {
	old := *h
	last := old[len(old)-1]
	old[len(old)-1] = hold{}
	*h = old[:len(old)-1]
	return last
}

// hold keeps d, or the group that starts with d, unsettled for the given time.
func (s *session) hold(d *Delivery, wait time.Duration) {
	if s.traits.Held != nil {
		for one := d; one != nil; one = one.state.next {
			s.traits.Held(one)
		}
	}
	held := s.setWait(d, waitHeld) // before add, because the timer may fire immediately
	if !s.holds.add(d, wait) {     // the session ends before d is due
		early := d.state.settleFailures == 0 && !s.isLost.Load()
		s.settleNow(d)
		if early {
			s.reportHoldsLost(1)
		}
		return
	}
	if held == s.traits.MaxHeld+1 {
		s.sub.notify(Notice{Kind: NoticeHoldsFull}, true)
	}
}

// settleHeld passes due deliveries to the settlers. A delivery whose settlement failed still counts
// as held until it is settled.
func (s *session) settleHeld(due []*Delivery) {
	for _, d := range due {
		if d.state.settleFailures == 0 {
			s.setWait(d, notWaiting)
		}
		s.queueSettlement(d, true)
	}
}

// endHoldsAfter ends the holds that are due after t early. Their verdicts are settled now.
func (s *session) endHoldsAfter(t time.Time) {
	waits := 0
	for _, d := range s.holds.cutOff(t) {
		if d.state.settleFailures == 0 {
			waits++
		}
		s.settleNow(d)
	}
	if waits > 0 {
		s.reportHoldsLost(waits)
	}
}
