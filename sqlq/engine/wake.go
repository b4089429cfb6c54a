package engine

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// hub tells the sessions of this process that a queue has a row for them, so
// that they do not wait for their next look at the table.
type hub struct {
	mu       sync.Mutex // guards what follows
	sleepers map[queueKey][]*sleeper
}

// queueKey is one queue of a database.
type queueKey struct{ schema, table, group string }

// queueKey returns the queue under the one name that all its names come to.
func (t *Table) queueKey(d Dialect) queueKey {
	schema, name := d.OneName(t.Schema, t.Name)
	return queueKey{schema, name, t.GroupValue}
}

func (h *hub) join(l queueKey, s *sleeper) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sleepers == nil {
		h.sleepers = make(map[queueKey][]*sleeper)
	}
	h.sleepers[l] = append(slices.Clone(h.sleepers[l]), s)
}

func (h *hub) leave(l queueKey, s *sleeper) {
	h.mu.Lock()
	defer h.mu.Unlock()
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

// lines returns the queues that have sessions here.
func (h *hub) lines() []queueKey {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := make([]queueKey, 0, len(h.sleepers))
	for l := range h.sleepers {
		all = append(all, l)
	}
	return all
}

// wake says that a row of the queue is due after the given time.
func (h *hub) wake(l queueKey, after time.Duration) {
	h.mu.Lock()
	sleepers := h.sleepers[l] // replaced when it changes, never written to
	h.mu.Unlock()
	if len(sleepers) == 0 {
		return
	}
	at := time.Now().Add(after)
	for _, s := range sleepers {
		s.wakeAt(at)
	}
}

// expect says that a transaction has put a row into the queue and may commit at any time: its end is nobody's to tell.
func (h *hub) expect(l queueKey) {
	h.mu.Lock()
	sleepers := h.sleepers[l]
	h.mu.Unlock()
	for _, s := range sleepers {
		s.expect(time.Now())
	}
}

// missed has those look that no round looks for.
func (h *hub) missed() {
	h.mu.Lock()
	all := slices.Concat(slices.Collect(maps.Values(h.sleepers))...)
	h.mu.Unlock()
	for _, s := range all {
		if s.alone {
			s.look()
		}
	}
}

// handlerContext is the context of a handler with a transaction. It notes the queues that the handler puts rows into there: their
// consumers look once it is committed, which the handler does not live to see.
type handlerContext struct {
	context.Context

	mu  sync.Mutex // guards due
	due map[queueKey]time.Duration
}

type handlerContextKey struct{}

// Value implements context.Context.
func (c *handlerContext) Value(key any) any {
	if key == (handlerContextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// handlerOf returns the context of the handler that ctx comes from; nil if there is none.
func handlerOf(ctx context.Context) *handlerContext {
	c, _ := ctx.Value(handlerContextKey{}).(*handlerContext)
	return c
}

// note notes that a row was put into the queue, due after the given time.
func (c *handlerContext) note(l queueKey, after time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if known, ok := c.due[l]; ok && known <= after {
		return
	}
	if c.due == nil {
		c.due = make(map[queueKey]time.Duration)
	}
	c.due[l] = after
}

// uncommitted says that a transaction puts a row into the queue, due after the given time: that of the handler which ctx comes from, whose commit
// wakes consumers, or another one, whose commit nobody tells. It returns what that does besides, for consumers in other processes.
func (db *Database) uncommitted(ctx context.Context, l queueKey, after time.Duration) []Step {
	if c := handlerOf(ctx); c != nil {
		c.note(l, after)
		return nil
	}
	// Not asked of the database: the caller's transaction may have the last connection.
	known, cancel := context.WithCancel(context.Background())
	cancel()
	shared, err := db.Shared(known)
	if err != nil {
		return nil
	}
	if after < db.Poll {
		shared.hub.expect(l)
	}
	if shared.Bell == nil || after >= soon {
		return nil
	}
	return shared.Bell.Within(l.schema, l.table, l.group)
}

// committed wakes the consumers of what was noted.
func (c *handlerContext) committed(s *Shared) {
	c.mu.Lock()
	due := c.due
	c.due = nil
	c.mu.Unlock()
	for l, after := range due {
		s.wake(l, after)
	}
}

// cancelled tells the sessions of the queue that somebody has cancelled a message.
func (h *hub) cancelled(l queueKey, id any) {
	for _, s := range h.sessions(l) {
		s.cancelled(id)
	}
}

// requested tells the sessions of the queue that there is a request to cancel a message.
func (h *hub) requested(l queueKey) {
	for _, s := range h.sessions(l) {
		s.requested()
	}
}

// sessions returns the sessions of the queue.
func (h *hub) sessions(l queueKey) (all []*core) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.sleepers[l] {
		if s.of != nil {
			all = append(all, s.of)
		}
	}
	return all
}

// buriesThere returns the name of another queue whose dead letters go to the same place; empty: none has a session here.
func (h *hub) buriesThere(l, grave queueKey) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	for other, sleepers := range h.sleepers {
		for _, s := range sleepers {
			if other != l && s.of != nil && s.of.grave == grave {
				return s.of.source
			}
		}
	}
	return ""
}

// sleeper is one session that may wait for a row.
type sleeper struct {
	of    *core         // nil: it is no session of a queue
	looks time.Duration // how long it looks by itself for a row that a transaction put there
	alone bool          // no round looks at its table

	ring chan struct{} // a token when at has changed

	mu       sync.Mutex // guards what follows
	at       time.Time  // when it was told to look; zero: it was not
	expected time.Time  // when a transaction put a row there that may commit since; zero: never
	stirs    bool       // a round has found something
}

func newSleeper() *sleeper { return &sleeper{ring: make(chan struct{}, 1), looks: far} }

func (s *sleeper) wakeAt(at time.Time) {
	s.mu.Lock()
	sooner := s.at.IsZero() || at.Before(s.at)
	if sooner {
		s.at = at
	}
	s.mu.Unlock()
	if sooner {
		s.wake()
	}
}

// look has the sleeper end its sleep as if its time was over.
func (s *sleeper) look() {
	s.mu.Lock()
	s.stirs = true
	s.mu.Unlock()
	s.wake()
}

// wake has the sleeper see what it was told.
func (s *sleeper) wake() {
	select {
	case s.ring <- struct{}{}:
	default:
	}
}

// firstLook is how long after a row was put there by a transaction it is looked for.
const firstLook = time.Millisecond

// expect has the sleeper look again and again for a row that a transaction put there at the given time.
func (s *sleeper) expect(at time.Time) {
	s.mu.Lock()
	s.expected = at
	s.mu.Unlock()
	s.wake()
}

// expects reports whether a row may have come whose place is before those that were claimed, because it was put there earlier.
func (s *sleeper) expects(poll time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.expected) < poll
}

// next returns when a sleep that began at the given time ends if nobody tells the sleeper: if a row is expected, after as long as has passed
// since it was put there. So it is seen after twice the time that its transaction took from then on, and for a few looks. They end after a while: then
// it is for who looks for all.
func (s *sleeper) next(began, until time.Time) time.Time {
	from := began
	if s.expected.After(began) {
		from = s.expected
	}
	since := from.Sub(s.expected)
	if again := from.Add(max(since, firstLook)); again.Before(until) && since < s.looks {
		return again
	}
	return until
}

// clear forgets what it was told for before now, because the session looks now.
func (s *sleeper) clear() {
	s.mu.Lock()
	if !s.at.IsZero() && !s.at.After(time.Now()) {
		s.at = time.Time{}
	}
	s.mu.Unlock()
}

// sleep waits until the given time, or until a row is expected or it is told to look sooner. It
// reports whether it was told. It ends with ctx and when stop is closed.
func (s *sleeper) sleep(ctx context.Context, stop <-chan struct{}, until time.Time) (told bool, err error) {
	began := time.Now()
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	for {
		s.mu.Lock()
		until = s.next(began, until) // never later than before, or one transaction after the other would put it off
		at, end, stirs := s.at, until, s.stirs
		s.stirs = false
		s.mu.Unlock()
		if stirs { // before each sleep, if a look takes longer than a Poll
			return false, intakeErr(ctx, stop)
		}
		told = !at.IsZero() && at.Before(end)
		if told {
			end = at
		}
		timer.Reset(time.Until(end))
		select {
		case <-timer.C:
			return told, nil
		case <-s.ring:
		case <-ctx.Done():
			return false, ctx.Err()
		case <-stop:
			return false, errStopped
		}
	}
}

// intakeErr returns why a receiver is to go on no more, or nil.
func intakeErr(ctx context.Context, stop <-chan struct{}) error {
	select {
	case <-stop:
		return errStopped
	default:
		return ctx.Err()
	}
}

// far is a time that is never waited for.
const far = time.Duration(1<<63 - 1)
