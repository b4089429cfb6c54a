package consume

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/runctx"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Bell sends and receives notifications about new rows between processes.
type Bell interface {
	// Ring announces that a queue has a new row that is due now or soon. It does not block.
	Ring(schema, table, group string)
	// Within returns the statements that make the announcement when a transaction commits. It
	// returns none if an announcement was just made, because listeners then poll several times; see
	// [Shared.WakeIf].
	Within(schema, table, group string) []driver.Step
	// Hears reports whether notifications are being received. Consumers then poll less often.
	Hears() bool
	// Listen calls [Shared.WakeIf] for notifications about the table, until stop is called.
	Listen(schema, table string) (stop func())
}

// WakeIf makes the consumers of the queues selected by which poll now. If more is true they poll
// several more times, to find rows of transactions that are about to commit without a notification.
// A consumer with running jobs waits up to 25 ms. One whose recent claims lost to other processes may
// defer its poll by up to 500 ms.
func (s *Shared) WakeIf(more bool, which func(schema, table, group string) bool) {
	for _, l := range s.hub.queues() {
		switch {
		case which(l.Schema, l.Table, l.Group):
			for _, sleeper := range s.hub.sleepersOf(l) {
				sleeper.notify(more)
			}
		case which(l.Schema, l.Table, delayedPrefix+l.Group):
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

// Missed reports that notifications may have been lost. It triggers one poll per table.
func (s *Shared) Missed() {
	s.missed.give()
	s.hub.missed()
}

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

func (s *Shared) listening() bool { return s.Bell != nil && s.Bell.Hears() }

// WakeQueue notifies local and remote consumers that the queue has a row that is due after the
// given time.
func WakeQueue(s *Shared, l schema.QueueKey, after time.Duration) {
	s.hub.wake(l, after)
	if s.Bell == nil || after >= notifyHorizon {
		return
	}
	if after > 0 {
		s.Bell.Ring(l.Schema, l.Table, delayedPrefix+l.Group)
	}
	s.Bell.Ring(l.Schema, l.Table, l.Group)
}

// join subscribes to a queue's wake-ups until leave is called.
func (s *Shared) join(l schema.QueueKey, sleeper *sleeper) (leave func()) {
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
	lastValues runctx.Values // of the session that left last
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

// handlerContext is the context of a handler with a transaction. It records the queues that the
// handler publishes to, so that their consumers are woken after the commit.
type handlerContext struct {
	context.Context

	mu  sync.Mutex // guards due
	due map[schema.QueueKey]time.Duration
}

type handlerContextKey struct{}

var _ runctx.CallKey = handlerContextKey{}

func (handlerContextKey) BelongsToCall() {}

// Value implements context.Context.
func (c *handlerContext) Value(key any) any {
	if key == (handlerContextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// handlerOf returns the handlerContext that ctx derives from, or nil.
func handlerOf(ctx context.Context) *handlerContext {
	c, _ := ctx.Value(handlerContextKey{}).(*handlerContext)
	return c
}

// note records that the queue got a row that is due after the given time.
func (c *handlerContext) note(l schema.QueueKey, after time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if known, ok := c.due[l]; ok && known <= after {
		return
	}
	if c.due == nil {
		c.due = make(map[schema.QueueKey]time.Duration)
	}
	c.due[l] = after
}

// WakeOnCommit announces a row that a transaction inserts, due after the given time. If ctx belongs
// to a handler, its commit wakes the consumers. Otherwise they poll for the row. It returns extra
// steps that notify other processes.
func WakeOnCommit(ctx context.Context, db *Database, l schema.QueueKey, after time.Duration) []driver.Step {
	if c := handlerOf(ctx); c != nil {
		c.note(l, after)
		return nil
	}
	// Do not query the database: the caller's transaction may hold the last connection.
	known, cancel := context.WithCancel(context.Background())
	cancel()
	shared, err := db.Shared(known)
	if err != nil {
		return nil
	}
	if after < db.Poll {
		shared.hub.expect(l)
	}
	if shared.Bell == nil || after >= notifyHorizon {
		return nil
	}
	steps := shared.Bell.Within(l.Schema, l.Table, l.Group)
	if after > 0 && len(steps) > 0 {
		steps = append(steps, shared.Bell.Within(l.Schema, l.Table, delayedPrefix+l.Group)...)
	}
	return steps
}

// committed wakes the consumers of the recorded queues.
func (c *handlerContext) committed(s *Shared) {
	c.mu.Lock()
	due := c.due
	c.due = nil
	c.mu.Unlock()
	for l, after := range due {
		WakeQueue(s, l, after)
	}
}

// NotifyCancelled notifies the queue's sessions that a message was cancelled.
func NotifyCancelled(shared *Shared, l schema.QueueKey, id any) {
	for _, s := range shared.hub.sessions(l) {
		s.cancelled(id)
	}
}

// NotifyCancelRequested notifies the queue's sessions of a cancellation request.
func NotifyCancelRequested(shared *Shared, l schema.QueueKey) {
	for _, s := range shared.hub.sessions(l) {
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
