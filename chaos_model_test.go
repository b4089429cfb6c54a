package settle

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// model is a randomized broker that follows the contract in source.go and checks that the runtime
// does too. It loses sessions and leases, and fails or delays calls, far more often than a real
// broker would. It records each rule that the runtime violates.
type model struct {
	traits      Traits
	maxAttempts int         // Options.MaxAttempts
	losses      float64     // probability that a call loses the session
	faultsOff   atomic.Bool // set when fault injection ends, so that all messages can finish

	mu        sync.Mutex // guards the fields below, the sessions and the delivery records
	rng       *rand.Rand
	total     int // messages
	sessions  int // opened so far
	ready     []*modelMessage
	ended     map[string]Action             // how each message left the broker
	delivered map[*Delivery]*deliveryRecord // deliveries of the current Run
	open      *modelSession
	broken    []string // descriptions of the violated rules
}

type modelMessage struct {
	id       string
	attempts int
}

// deliveryRecord is the model's state for one delivery.
type deliveryRecord struct {
	message   *modelMessage
	session   *modelSession
	group     int // the Receive call that returned it
	leaseLost bool
	settling  bool
	final     bool // Settle has returned a final result
	outcome   Outcome
	outcomeAt time.Time // when its handler returned, or zero
	received  int       // calls of Observer.Received
	ends      int       // calls of Observer.Settled
}

// modelSession is one open session.
type modelSession struct {
	*model
	registration Registration
	number       int
	lost, closed bool
	stopped      bool
	lossReported bool // the loss was reported to the runtime
	receiving    int
	settling     int
	groups       int
	out          map[*Delivery]*deliveryRecord // unsettled deliveries
	change       chan struct{}                 // closed to wake waiting Receive calls
}

// violate records a rule that the runtime broke. The caller holds mu.
func (m *model) violate(format string, args ...any) {
	if len(m.broken) < 10 {
		m.broken = append(m.broken, fmt.Sprintf(format, args...))
	}
}

// fault reports whether to inject a fault of the given probability. The caller holds mu.
func (m *model) fault(probability float64) bool {
	return !m.faultsOff.Load() && m.rng.Float64() < probability
}

func (m *model) millis(most int) time.Duration {
	return time.Duration(m.rng.IntN(most)) * time.Millisecond
}

func (m *model) Name() string             { return "model" }
func (m *model) Place() Place             { return Place{Broker: "model"} }
func (m *model) Check(Registration) error { return nil }

func (m *model) Open(_ context.Context, r Registration) (Consumer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open != nil {
		m.violate("a second session opened before the first was closed")
	}
	if m.fault(0.2) {
		return nil, errTest
	}
	m.sessions++
	m.open = &modelSession{model: m, registration: r, number: m.sessions, out: map[*Delivery]*deliveryRecord{}, change: make(chan struct{})}
	return m.open, nil
}

func (s *modelSession) Traits() Traits { return s.traits }

// changed wakes all waiting Receive calls. The caller holds mu.
func (s *modelSession) changed() {
	close(s.change)
	s.change = make(chan struct{})
}

// lose marks the session as lost. Half of the time, it also sends a NoticeLost within a few
// milliseconds. The caller holds mu.
func (s *modelSession) lose() {
	if s.lost || s.closed {
		return
	}
	s.lost = true
	if s.rng.IntN(2) == 0 {
		time.AfterFunc(s.millis(3), func() {
			s.mu.Lock()
			closed := s.closed
			s.lossReported = true
			s.mu.Unlock()
			if !closed {
				s.registration.Notify(Notice{Kind: NoticeLost, Err: errTest})
			}
		})
	}
	s.requeue()
	s.changed()
}

// requeue makes the session's unsettled messages ready again. The caller holds mu.
func (s *modelSession) requeue() {
	for d, h := range s.out {
		delete(s.out, d)
		s.ready = append(s.ready, h.message)
	}
}

func (s *modelSession) Receive(ctx context.Context, buf []*Delivery) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.receiving++
	defer func() { s.receiving-- }()
	if s.receiving > max(1, s.traits.Receivers) {
		s.violate("%d concurrent Receive calls", s.receiving)
	}
	if s.closed {
		s.violate("a receive on a closed session")
	}
	if len(buf) == 0 {
		s.violate("Receive was called with an empty buffer")
	}
	for {
		if !s.lost && s.fault(s.losses) {
			s.lose()
		}
		switch {
		case s.lost:
			s.lossReported = true
			return 0, fmt.Errorf("cut off: %w", ErrSessionLost)
		case s.fault(0.02):
			return 0, errTest
		case ctx.Err() != nil || s.stopped:
			return 0, ctx.Err()
		case len(s.ready) > 0:
			return s.deliverReady(buf)
		}
		idle := time.Millisecond + s.millis(20) // wake up soon, for another chance of a fault
		if s.faultsOff.Load() {
			idle = time.Hour
		}
		change := s.change
		timer := time.NewTimer(idle)
		s.mu.Unlock()
		select {
		case <-ctx.Done():
		case <-change:
		case <-timer.C:
		}
		timer.Stop()
		s.mu.Lock()
	}
}

// deliverReady delivers a random number of the ready messages. The caller holds mu.
func (s *modelSession) deliverReady(buf []*Delivery) (int, error) {
	n := 1 + s.rng.IntN(min(len(buf), len(s.ready)))
	s.groups++
	for i, message := range s.ready[:n] {
		message.attempts++
		d := &Delivery{ID: message.id, Attempt: message.attempts}
		h := &deliveryRecord{message: message, session: s, group: s.groups}
		s.delivered[d] = h
		s.out[d] = h
		buf[i] = d
	}
	s.ready = s.ready[n:]
	if s.fault(0.05) && !s.traits.Whole {
		d := buf[s.rng.IntN(n)]
		time.AfterFunc(s.millis(20), func() { s.loseLease(d) })
	}
	switch {
	case s.fault(0.02):
		return n, errTest
	case s.fault(0.01):
		s.lose()
		s.lossReported = true
		return n, ErrSessionLost
	}
	return n, nil
}

func (s *modelSession) loseLease(d *Delivery) {
	s.mu.Lock()
	h := s.out[d]
	lost := h != nil && !h.final && !h.settling && !s.closed && !s.lost
	if lost {
		h.leaseLost = true
	}
	s.mu.Unlock()
	if lost {
		s.registration.Notify(Notice{Kind: NoticeLeaseLost, Delivery: d})
	}
}

func (s *modelSession) Settle(ctx context.Context, batch []Settlement) {
	s.mu.Lock()
	s.check(batch)
	var wait time.Duration
	if s.rng.Float64() < 0.3 {
		wait = s.millis(30)
	}
	s.mu.Unlock()
	if wait > 0 {
		ctxtime.Sleep(ctx, wait)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settling--
	if s.fault(s.losses) {
		s.lose()
	}
	failing := s.fault(0.1)
	for i := range batch {
		b := &batch[i]
		if h := s.delivered[b.Delivery]; h != nil {
			h.settling = false
			b.Err = s.applyVerdict(b, h, failing)
			h.final = b.Err == nil || isOwnershipLost(b.Err) || IsPermanent(b.Err)
		}
	}
	s.changed()
}

// applyVerdict applies one verdict, or injects a failure. The caller holds mu.
func (s *modelSession) applyVerdict(b *Settlement, h *deliveryRecord, failing bool) error {
	message := h.message
	switch {
	case s.lost:
		return fmt.Errorf("cut off: %w", ErrSessionLost)
	case h.leaseLost, s.fault(0.02):
		delete(s.out, b.Delivery)
		s.ready = append(s.ready, message)
		return ErrLeaseLost
	case failing, s.fault(0.05):
		return errTest
	case s.fault(0.005):
		return Permanent(errTest) // the message stays unsettled until the session ends
	}
	delete(s.out, b.Delivery)
	switch action := b.Verdict.Action; action {
	case ActionAck, ActionDrop, ActionDeadLetter:
		if was, twice := s.ended[message.id]; twice {
			s.violate("%s is settled twice: %v, then %v", message.id, was, action)
		}
		s.ended[message.id] = action
	case ActionRelease:
		message.attempts--
		s.ready = append(s.ready, message)
	default:
		s.ready = append(s.ready, message)
	}
	return nil
}

func (s *modelSession) Stop(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		s.violate("Stop is called twice")
	}
	if s.lossReported {
		s.violate("Stop was called on a session that had reported its loss")
	}
	s.stopped = true
	s.changed()
	return nil
}

func (s *modelSession) Close(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.receiving > 0 || s.settling > 0 {
		s.violate("Close is called with %d receives and %d settles under way", s.receiving, s.settling)
	}
	if s.closed {
		s.violate("Close is called twice")
	}
	s.closed = true
	s.requeue()
	s.changed()
	s.open = nil // of the model
	return nil
}
