package consume

import (
	"context"
	"sync/atomic"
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

// watch runs the checks while rows are in flight. A form calls it once, when it opens. A check that
// waits for the pool or for a silent connection does not delay the others.
func (s *session) watch(w watches) {
	var pinging, polling, finding atomic.Bool
	s.watcher = newFlightLoop(watchEvery, func(_ context.Context, requested bool) {
		upTo := s.now() - watchEvery/2
		if requested { // by this process, perhaps for a row that has just started
			upTo = s.now()
		}
		if w.connections && !requested {
			s.tasks.startOne(&pinging, s.pins.pingAll)
		}
		rows := s.inFlight.Cancellable(upTo)
		if len(rows) == 0 {
			return
		}
		if w.requests {
			s.tasks.startOne(&polling, s.pollRequests)
		}
		if w.held != nil && !requested {
			s.tasks.startOne(&finding, func(ctx context.Context) { s.findCancelled(ctx, rows, w.held) })
		}
	})
}
