package consume

import (
	"context"
	"sync"
	"time"
)

// flightLoop is periodic work on a session's in-flight rows. Its goroutine runs only while there are
// any, so that an idle queue has no timer. A nil flightLoop does nothing.
type flightLoop struct {
	every time.Duration
	work  func(ctx context.Context, woken bool)
	idle  func()        // called when no rows remain; may be nil
	wakes chan struct{} // of capacity 1

	mu      sync.Mutex // guards running
	running bool
}

func newFlightLoop(every time.Duration, work func(ctx context.Context, woken bool)) *flightLoop {
	return &flightLoop{every: every, work: work, wakes: make(chan struct{}, 1)}
}

// start starts the goroutine if it is not running. Call it after adding rows.
func (l *flightLoop) start(s *core) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.running {
		l.running = true
		s.tasks.start(func(ctx context.Context) { l.run(ctx, s) })
	}
}

// wake runs the work without waiting for the next tick.
func (l *flightLoop) wake() {
	if l == nil {
		return
	}
	select {
	case l.wakes <- struct{}{}:
	default:
	}
}

func (l *flightLoop) run(ctx context.Context, s *core) {
	ticker := time.NewTicker(l.every)
	defer ticker.Stop()
	for ctx.Err() == nil {
		woken := false
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case <-l.wakes:
			woken = true
		}
		if l.stopIfIdle(s) {
			return
		}
		l.work(ctx, woken)
	}
}

func (l *flightLoop) stopIfIdle(s *core) bool {
	l.mu.Lock()
	idle := s.inFlight.Empty()
	l.running = !idle
	l.mu.Unlock()
	if idle && l.idle != nil {
		l.idle()
	}
	return idle
}
