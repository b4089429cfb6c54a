package rabbit

import "sync"

// openDeliveries lists the unsettled deliveries of one session in tag order.
//
// The list makes grouped acks safe. An ack with the multiple flag settles every delivery up to its
// tag, whatever its verdict. It is therefore sent only if the same Settle call acks every open
// delivery up to that tag. A delivery is removed only after its frame was written, so that the
// multiple ack of another call cannot overtake that frame.
type openDeliveries struct {
	mu          sync.Mutex // guards the fields below, and the list fields of each delivery
	first, last *delivery
	n           int
}

// add appends deliveries that were just received; their tags are above all others.
func (o *openDeliveries) add(got []*delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, d := range got {
		d.prev = o.last
		d.next = nil
		if o.last == nil {
			o.first = d
		} else {
			o.last.next = d
		}
		o.last = d
	}
	o.n += len(got)
}

// claim reserves d for one Settle call. It reports false if d is settled or already claimed.
func (o *openDeliveries) claim(d *delivery) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if d.state != unsettled {
		return false
	}
	d.state = claimed
	return true
}

// markAcking marks claimed deliveries as acking. It returns the end of the unbroken run of them at
// the start of the list, which one multiple ack can settle, or nil if there is no such run. The
// caller must remove or unclaim them before the next call.
func (o *openDeliveries) markAcking(acks []*delivery) (last *delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, d := range acks {
		d.state = acking
	}
	for d := o.first; d != nil && d.state == acking; d = d.next {
		last = d
	}
	return last
}

// remove unlinks deliveries whose frame was written.
func (o *openDeliveries) remove(done []*delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, d := range done {
		if d.prev == nil {
			o.first = d.next
		} else {
			d.prev.next = d.next
		}
		if d.next == nil {
			o.last = d.prev
		} else {
			d.next.prev = d.prev
		}
		d.prev = nil
		d.next = nil
		d.state = settled
	}
	o.n -= len(done)
}

// unclaim ends the claim on a delivery that could not be settled.
func (o *openDeliveries) unclaim(d *delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	d.state = unsettled
}

func (o *openDeliveries) isEmpty() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.n == 0
}

// unsettled returns the unclaimed deliveries that match, in tag order.
func (o *openDeliveries) unsettled(match func(*delivery) bool) (all []*delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for d := o.first; d != nil; d = d.next {
		if d.state == unsettled && match(d) {
			all = append(all, d)
		}
	}
	return all
}

// replace puts next in the place of d, which was claimed and now counts as settled.
func (o *openDeliveries) replace(d, next *delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	next.prev = d.prev
	next.next = d.next
	if d.prev == nil {
		o.first = next
	} else {
		d.prev.next = next
	}
	if d.next == nil {
		o.last = next
	} else {
		d.next.prev = next
	}
	d.prev = nil
	d.next = nil
	d.state = settled
}

// handOut notes that the runtime gets a retained delivery.
func (o *openDeliveries) handOut(d *delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	d.retained = false
	d.snoozed = false
}
