package settle

import "context"

// This file handles prefetched messages that a stopping session cannot return to the broker without
// harm. See [Traits.Stranded].

// handleStranded runs the stranded messages of a stopped session through the workers. It starts
// none after half of the drain timeout, which leaves the other half for the last handlers.
func (sub *Subscription) handleStranded(ctx context.Context, s *session, drain *drainClock) {
	if !s.started { // it started paused, or Run failed: no handler may run
		return
	}
	starting, cancel := context.WithTimeout(ctx, drain.timeout/2)
	defer cancel()
	if sub.gate != nil {
		defer s.admitUntil(starting)()
	}
	for s.waitHandled(starting) && starting.Err() == nil && !s.isLost.Load() && sub.intake.breakerClosed() {
		got := s.traits.Stranded(ctx)
		if len(got) == 0 {
			return
		}
		if !sub.waitRate(starting) {
			for _, d := range got {
				d.state.sess = s
			}
			s.pending.Add(int64(len(got)))
			releaseAll(got)
			return
		}
		sub.chargeRate(len(got))
		sub.intake.addInFlight(len(got))
		s.accept(got, len(got))
	}
}

// breakerClosed reports whether the workers may take everything: the circuit breaker is closed.
func (q *intake) breakerClosed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mode == dispatchAll
}

// addInFlight counts n deliveries as in flight that no receiver has reserved capacity for.
func (q *intake) addInFlight(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inFlight += n
}
