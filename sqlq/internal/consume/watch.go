package consume

import (
	"context"
	"time"
)

// watchEvery is the interval at which long-running rows are checked, so that their handlers learn of a
// lost connection or a cancellation.
const watchEvery = time.Second

// watches selects the periodic checks that a form needs for its in-flight rows.
type watches struct {
	// connections pings the connections that hold rows.
	connections bool
	// requests polls for cancellation requests.
	requests bool
	// held, if set, looks for rows that have left the queue. It reports whether such a row has been
	// held exclusively so far, which means that it was cancelled.
	held func(context.Context, *row) bool
}

// watch runs the checks while rows are in flight. A form calls it once, when it opens.
func (s *session) watch(w watches) {
	s.watcher = newFlightLoop(watchEvery, func(ctx context.Context, requested bool) {
		upTo := s.now() - watchEvery/2
		if requested { // by this process, perhaps for a row that has just started
			upTo = s.now()
		}
		if w.connections && !requested {
			s.pins.pingAll(ctx)
		}
		if w.requests && len(s.inFlight.Cancellable(upTo)) > 0 {
			s.pollRequests(ctx)
		}
		if w.held != nil && !requested {
			s.findCancelled(ctx, s.inFlight.Cancellable(upTo), w.held)
		}
	})
}
