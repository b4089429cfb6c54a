package settle

import (
	"context"
	"sync"
	"time"
)

// This file starts a session's extra goroutines on demand and ends them when it is idle. In a
// process with many queues, most are idle at any time.

// idleAfter is how long a session must be without deliveries before its settlers and extra
// receivers end.
const idleAfter = 5 * time.Second

// extraReceivers tracks the receivers of a session other than the first.
type extraReceivers struct {
	mu        sync.Mutex           // guards the fields below
	available int                  // how many more may start
	cancels   []context.CancelFunc // one for each running receiver
}

// addReceiver starts another receiver, if the source allows one more.
func (s *session) addReceiver() {
	s.extra.mu.Lock()
	defer s.extra.mu.Unlock()
	if s.extra.available == 0 {
		return
	}
	ctx, end := context.WithCancel(s.receiveCtx)
	s.extra.available--
	s.extra.cancels = append(s.extra.cancels, end)
	s.receivers.Go(func() {
		s.receive(ctx)
		s.extra.mu.Lock()
		defer s.extra.mu.Unlock()
		s.extra.available++
	})
}

// resetIdleTimer is called when the last pending delivery is resolved.
func (s *session) resetIdleTimer() {
	if !s.closing.Load() {
		s.idleTimer.Reset(idleAfter)
	}
}

// stopIdleGoroutines ends the settlers and extra receivers if the session has no deliveries.
func (s *session) stopIdleGoroutines() {
	if s.pending.Load() > 0 {
		return
	}
	s.settleQueue.endIdle()
	s.extra.mu.Lock()
	for _, end := range s.extra.cancels {
		end()
	}
	s.extra.cancels = nil
	s.extra.mu.Unlock()
	s.sub.intake.wake() // an extra receiver may be waiting for capacity that the first has reserved
}
