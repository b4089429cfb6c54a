package settle

import (
	"context"
	"errors"
	"strings"
	"time"
)

// The methods below check each Settle call and each call of the observer.

// check verifies the arguments of a Settle call against the contract. The caller holds mu.
func (s *modelSession) check(batch []Settlement) {
	s.settling++
	if s.settling > max(1, s.traits.Settlers) {
		s.violate("%d concurrent Settle calls", s.settling)
	}
	if s.closed {
		s.violate("a settle on a closed session")
	}
	if most := s.traits.MaxSettle; most > 0 && !s.traits.Whole && len(batch) > most {
		s.violate("a settle of %d, MaxSettle is %d", len(batch), most)
	}
	inBatch := map[int]int{}
	for i := range batch {
		d := batch[i].Delivery
		h := s.delivered[d]
		switch {
		case h == nil:
			s.violate("%s is settled and was never handed out to this Run", d.ID)
			continue
		case h.session != s:
			s.violate("session %d is asked to settle %s of session %d", s.number, d.ID, h.session.number)
		case h.final:
			s.violate("%s is settled again after a final result", d.ID)
		case h.settling:
			s.violate("%s is in two concurrent Settle calls", d.ID)
		}
		h.settling = true
		inBatch[h.group]++
		s.checkVerdict(d, h, batch[i].Verdict)
	}
	if !s.traits.Whole || s.lost {
		return
	}
	out := map[int]int{}
	for _, h := range s.out {
		if !h.final {
			out[h.group]++
		}
	}
	for group, n := range inBatch {
		if out[group] != n {
			s.violate("of a whole group of %d, %d are settled", out[group], n)
		}
	}
}

var actionOf = map[outcomeKind]Action{
	outcomeAck: ActionAck, outcomeDrop: ActionDrop, outcomeDeadLetter: ActionDeadLetter, outcomeRetry: ActionRetry,
	outcomeRetryAfter: ActionRetry, outcomePanic: ActionRetry, outcomeNone: ActionRetry,
}

// checkVerdict verifies that a verdict matches the handler's outcome. The caller holds mu.
func (s *modelSession) checkVerdict(d *Delivery, h *deliveryRecord, v Verdict) {
	lastAttempt := s.maxAttempts > 0 && d.Attempt >= s.maxAttempts
	want := actionOf[h.outcome.kind]
	failure := ActionRetry
	if lastAttempt {
		failure = ActionDeadLetter
	}
	if s.stopped && v.Action == failure && errors.Is(v.Cause, ErrTimeout) {
		return // the handler ran past its timeout during the drain
	}
	switch {
	case v.Action == ActionRelease:
	case h.outcomeAt.IsZero():
		past := s.maxAttempts > 0 && d.Attempt > s.maxAttempts && v.Action == ActionDeadLetter
		lane := lanePanics(d) && (v.Action == ActionRetry || lastAttempt)
		if !past && !lane {
			s.violate("%s: %v, and no handler has ended", d.ID, v.Action)
		}
	case want == ActionRetry && lastAttempt:
		if v.Action != ActionDeadLetter {
			s.violate("%s: attempt %d of %d failed: %v", d.ID, d.Attempt, s.maxAttempts, v.Action)
		}
	case v.Action != want:
		s.violate("%s: the handler returned %v, but the verdict is %v", d.ID, h.outcome, v.Action)
	}
	if v.Action != ActionRetry || h.outcome.kind != outcomeRetryAfter || s.traits.LongestDelay > 0 {
		return
	}
	switch waited := time.Since(h.outcomeAt); {
	case s.traits.Delay == DelayBySource && v.Delay != h.outcome.delay:
		s.violate("%s: the handler returned %v, but the verdict's delay is %v", d.ID, h.outcome, v.Delay)
	case s.traits.Delay == DelayInProcess && !s.traits.Whole && waited < h.outcome.delay && !s.stopped:
		s.violate("%s: the handler returned %v, but the retry came after %v", d.ID, h.outcome, waited)
	}
}

// lanePanics reports whether the chaos test's Lane function panics for d.
func lanePanics(d *Delivery) bool { return strings.HasSuffix(d.ID, "9") }

// Received, Settled and Noticed implement Observer.

func (m *model) Received(ctx context.Context, d *Delivery) context.Context {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.delivered[d]
	if h == nil {
		m.violate("%s is received after Run has returned", d.ID)
		return ctx
	}
	if h.received++; h.received > 1 {
		m.violate("%s is received twice", d.ID)
	}
	if h.ends > 0 {
		m.violate("%s is received after its end", d.ID)
	}
	return context.WithValue(ctx, contextKey{}, d)
}

func (m *model) Settled(ctx context.Context, s Settled) {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.delivered[s.Delivery]
	if h == nil {
		m.violate("%s ends after Run has returned", s.Delivery.ID)
		return
	}
	h.ends++ // verified by checkEnds
	if s.Err == nil && !h.final {
		m.violate("%s is reported as settled, but the broker has not settled it", s.Delivery.ID)
	}
	if h.received > 0 && ctx.Value(contextKey{}) != s.Delivery {
		m.violate("%s: Settled received the context of another delivery", s.Delivery.ID)
	}
}

func (m *model) Noticed(Notice) {}

// checkEnds verifies, after Run has returned, that no session is open and that each delivery was
// reported exactly once. It then forgets the deliveries.
func (m *model) checkEnds() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open != nil {
		m.violate("session %d stays open", m.open.number)
		m.open = nil
	}
	for d, h := range m.delivered {
		if h.ends != 1 {
			m.violate("%s of session %d has %d ends (received %d times)", d.ID, h.session.number, h.ends, h.received)
		}
	}
	clear(m.delivered)
}
