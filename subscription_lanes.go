package settle

import (
	"sync"
	"sync/atomic"
)

// lanes implements Options.Lane for one subscription. While a delivery is in flight, the others
// with its key wait here in order of arrival.
type lanes struct {
	key func(*Delivery) string

	waiting atomic.Int64 // the total over all lanes; written under mu

	mu     sync.Mutex // guards byName and its lanes
	byName map[string]*lane
}

// lane is the waiting line of one key. It exists while a delivery with that key is in flight.
type lane struct {
	name    string
	waiting ring
}

// enter reports whether d may go to a worker now. If not, d waits in its lane until leave returns
// it.
func (l *lanes) enter(d *Delivery) bool {
	name := l.key(d)
	if name == "" {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if busy := l.byName[name]; busy != nil {
		d.state.lane = busy
		busy.waiting.push(d)
		l.waiting.Add(1)
		return false
	}
	if l.byName == nil {
		l.byName = make(map[string]*lane)
	}
	d.state.lane = &lane{name: name}
	l.byName[name] = d.state.lane
	return true
}

// leave frees the lane of d and returns the delivery that may go next, if one
// waits. A second call for the same delivery does nothing.
func (l *lanes) leave(d *Delivery) *Delivery {
	l.mu.Lock()
	defer l.mu.Unlock()
	lane := d.state.lane
	if lane == nil {
		return nil
	}
	d.state.lane = nil
	var next [1]*Delivery
	if lane.waiting.pop(next[:]) == 0 {
		delete(l.byName, lane.name)
	} else {
		l.waiting.Add(-1)
	}
	return next[0]
}

// purge removes and returns all waiting deliveries.
func (l *lanes) purge() []*Delivery {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []*Delivery
	for _, lane := range l.byName {
		waiting := make([]*Delivery, lane.waiting.n)
		lane.waiting.pop(waiting)
		for _, d := range waiting {
			d.state.lane = nil // it never owned the lane, so it must not free it
		}
		all = append(all, waiting...)
	}
	l.waiting.Store(0)
	return all
}
