package settle

import "sync"

// standby has the workers of an intake that have nothing to do. The intake's mu guards it.
type standby struct {
	ready  sync.Cond
	asleep int      // on ready, and not called
	called int      // woken or begun, and have not looked yet
	off    []func() // begin those that have had nothing to do yet
}

// wait sleeps until the worker is called.
func (s *standby) wait() {
	s.asleep++
	s.ready.Wait()
	s.called--
}

// call has one worker come, if there is any.
func (s *standby) call() {
	switch {
	case s.asleep > 0:
		s.asleep--
		s.called++
		s.ready.Signal()
	case len(s.off) > 0:
		s.called++
		s.off[0]()
		s.off = s.off[1:]
	}
}

// callAll wakes all that sleep.
func (s *standby) callAll() {
	s.called += s.asleep
	s.asleep = 0
	s.ready.Broadcast()
}
