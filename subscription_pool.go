package settle

import "sync"

// workerPool tracks the idle workers of an intake, and starts workers on demand. intake.mu guards
// it.
type workerPool struct {
	ready     sync.Cond
	sleeping  int      // waiting on ready, and not yet woken
	woken     int      // woken or started, but not yet running in the intake
	unstarted []func() // each starts a worker that has not been needed yet
}

// wait blocks until the worker is woken.
func (s *workerPool) wait() {
	s.sleeping++
	s.ready.Wait()
	s.woken--
}

// wakeOne wakes a sleeping worker, or else starts a new one if any is left.
func (s *workerPool) wakeOne() {
	switch {
	case s.sleeping > 0:
		s.sleeping--
		s.woken++
		s.ready.Signal()
	case len(s.unstarted) > 0:
		s.woken++
		s.unstarted[0]()
		s.unstarted = s.unstarted[1:]
	}
}

// wakeAll wakes all sleeping workers.
func (s *workerPool) wakeAll() {
	s.woken += s.sleeping
	s.sleeping = 0
	s.ready.Broadcast()
}
