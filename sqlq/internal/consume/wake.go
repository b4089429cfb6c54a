package consume

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file passes wake-ups to the sessions of this process.

// WakeIf implements [database.Consumers].
func (s *registry) WakeIf(more bool, which func(schema, table, group string) bool) {
	for _, l := range s.hub.queues() {
		switch {
		case which(l.Schema, l.Table, l.Group):
			for _, sleeper := range s.hub.sleepersOf(l) {
				sleeper.notify(more)
			}
		case which(l.Schema, l.Table, database.DelayedPrefix+l.Group):
			for _, sleeper := range s.hub.sleepersOf(l) {
				if sleeper.standby.excuse() {
					sleeper.pollNow() // to learn when the row is due
				}
			}
		case which(l.Schema, l.Table, helpPrefix+l.Group):
			for _, sleeper := range s.hub.sleepersOf(l) {
				sleeper.standby.called()
				sleeper.notify(false)
			}
		}
	}
}

// Missed implements [database.Consumers].
func (s *registry) Missed() {
	s.missed.give()
	s.hub.missed()
}

// Wake implements [database.Consumers].
func (s *registry) Wake(l schema.QueueKey, after time.Duration) { s.hub.wake(l, after) }

// Expect implements [database.Consumers].
func (s *registry) Expect(l schema.QueueKey) { s.hub.expect(l) }

// signal is a broadcast to all current waiters.
type signal struct {
	mu sync.Mutex    // guards ch
	ch chan struct{} // nil without waiters
}

// next returns a channel that is closed at the next broadcast.
func (s *signal) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

func (s *signal) give() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

func (s *registry) listening() bool { return s.Bell != nil && s.Bell.Hears() }

// join subscribes to a queue's wake-ups until leave is called.
func (s *registry) join(l schema.QueueKey, sleeper *sleeper) (leave func()) {
	if s.Bell == nil {
		s.hub.join(l, sleeper)
		return func() { s.hub.leave(l, sleeper) }
	}
	sleeper.standby.ringHelp = func() { s.Bell.Ring(l.Schema, l.Table, helpPrefix+l.Group) }
	s.hub.join(l, sleeper)
	stop := s.Bell.Listen(l.Schema, l.Table)
	return func() {
		stop()
		s.hub.leave(l, sleeper)
	}
}

// hub wakes this process's sessions when their queue gets a row, so that they need not wait for a
// poll.
type hub struct {
	mu         sync.Mutex // guards the fields below
	sleepers   map[schema.QueueKey][]*sleeper
	lastValues hook.RunValues // of the session that left last
}

func (h *hub) join(l schema.QueueKey, s *sleeper) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sleepers == nil {
		h.sleepers = make(map[schema.QueueKey][]*sleeper)
	}
	h.sleepers[l] = append(slices.Clone(h.sleepers[l]), s)
}

func (h *hub) leave(l schema.QueueKey, s *sleeper) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s.of != nil {
		h.lastValues = s.of.background
	}
	var others []*sleeper
	for _, o := range h.sleepers[l] {
		if o != s {
			others = append(others, o)
		}
	}
	if len(others) == 0 {
		delete(h.sleepers, l)
	} else {
		h.sleepers[l] = others
	}
}

// queues returns the queues that have sessions in this process.
func (h *hub) queues() []schema.QueueKey {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := make([]schema.QueueKey, 0, len(h.sleepers))
	for l := range h.sleepers {
		all = append(all, l)
	}
	return all
}

// sleepersOf returns the sleepers of a queue. The slice is copied on write.
func (h *hub) sleepersOf(l schema.QueueKey) []*sleeper {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.sleepers[l]
}

// wake announces a row of the queue that is due after the given time.
func (h *hub) wake(l schema.QueueKey, after time.Duration) {
	sleepers := h.sleepersOf(l)
	if len(sleepers) == 0 {
		return
	}
	at := time.Now().Add(after)
	for _, s := range sleepers {
		s.wakeAt(at)
	}
}

// expect announces a row inserted by a transaction whose commit will not be reported. It skips
// the sleepers that are receiving notifications, because they also get that of the transaction.
func (h *hub) expect(l schema.QueueKey) {
	for _, s := range h.sleepersOf(l) {
		if !s.standby.hears() {
			s.expect(time.Now())
		}
	}
}

// missed makes the sessions without a table poller poll now.
func (h *hub) missed() {
	h.mu.Lock()
	all := slices.Concat(slices.Collect(maps.Values(h.sleepers))...)
	h.mu.Unlock()
	for _, s := range all {
		if s.alone {
			s.pollNow()
		}
	}
}

// NotifyCancelled notifies the queue's sessions that a message was cancelled.
func NotifyCancelled(shared *database.Shared, l schema.QueueKey, id any) {
	for _, s := range registryOf(shared).hub.sessions(l) {
		s.cancelled(id)
	}
}

// NotifyCancelRequested notifies the queue's sessions of a cancellation request.
func NotifyCancelRequested(shared *database.Shared, l schema.QueueKey) {
	for _, s := range registryOf(shared).hub.sessions(l) {
		s.watcher.wake()
	}
}

// sessions returns the sessions of the queue.
func (h *hub) sessions(l schema.QueueKey) (all []*core) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.sleepers[l] {
		if s.of != nil {
			all = append(all, s.of)
		}
	}
	return all
}

// sharesDeadLetters returns the name of another queue in this process with the same dead-letter
// queue, or "".
func (h *hub) sharesDeadLetters(l, grave schema.QueueKey) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	for other, sleepers := range h.sleepers {
		for _, s := range sleepers {
			if other != l && s.of != nil && s.of.deadKey == grave {
				return s.of.source
			}
		}
	}
	return ""
}
