package settle

import (
	"context"
	"sync"
	"time"
)

// This file has the goroutines of a session begin with work and end without: of many queues most are idle, whatever they have had before.

// idleAfter is how long a session has nothing before its settlers end, and all receivers but the first.
const idleAfter = 5 * time.Second

// spares are the receivers of a session beside its first.
type spares struct {
	mu   sync.Mutex           // guards what follows
	off  int                  // how many do not run
	ends []context.CancelFunc // of those that do
}

// addReceiver begins another receiver, if the source takes one more.
func (s *session) addReceiver() {
	s.spares.mu.Lock()
	defer s.spares.mu.Unlock()
	if s.spares.off == 0 {
		return
	}
	ctx, end := context.WithCancel(s.receiving)
	s.spares.off--
	s.spares.ends = append(s.spares.ends, end)
	s.receivers.Go(func() {
		s.receive(ctx)
		s.spares.mu.Lock()
		defer s.spares.mu.Unlock()
		s.spares.off++
	})
}

// mayIdle is called when the last delivery is resolved.
func (s *session) mayIdle() {
	if !s.closing.Load() {
		s.idling.Reset(idleAfter)
	}
}

// idle ends what a session without deliveries does not need.
func (s *session) idle() {
	if s.pending.Load() > 0 {
		return
	}
	s.stage.endIdle()
	s.spares.mu.Lock()
	for _, end := range s.spares.ends {
		end()
	}
	s.spares.ends = nil
	s.spares.mu.Unlock()
	s.sub.intake.wake() // one may wait for room that the first has
}
