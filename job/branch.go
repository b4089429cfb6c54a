package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// This file has the rules for waits and concurrency. None of them depends on goroutines or on timing.
//
// A branch is the context of the handler, or of a function that a step, an iteration or [Parallel] runs. A wait is
// a call of Sleep, Await, Call or Map.
//
//   - A wait that is not over stops its branch. Every later call in that branch returns the wait's error.
//   - A call whose function's branch has stopped is unfinished, and stops its own branch.
//   - If the handler's branch has stopped, the job is snoozed until the earliest end of a wait.
//   - Waits, loops and Parallel need their branch alone. Otherwise it would be unknown whether another call is
//     concurrent with them, follows them or is nested in them.

// branch is the value of branchKey. Its mutable fields are guarded by the stepper's mutex.
type branch struct {
	opener *stepCall    // the call whose function it is; nil for the handler
	step   *runningStep // the innermost function of a step or loop around it, or nil

	calls   int       // those that have not returned
	alone   *stepCall // the running call that needs the branch alone, or nil
	stopped error     // the error of the wait that has stopped it, or nil
	ended   bool      // its function has returned
}

type branchKey struct{}

// ErrOverlap reports that a wait, a [Loop] or [Parallel] was called concurrently with another call that has the
// same context. It dead-letters the job, whatever the handler returns.
var ErrOverlap = errors.New("it overlaps another call with the same context")

var errBranchEnded = settle.Permanent(errors.New("its context is that of a function which has returned; pass the context of the running function"))

// branchOf returns the branch that ctx belongs to.
func (s *stepper) branchOf(ctx context.Context) *branch {
	b, _ := ctx.Value(branchKey{}).(*branch)
	return cmp.Or(b, &s.root)
}

// enter adds a call to its branch, unless the rules forbid it. The caller holds the stepper's mutex.
func (s *stepper) enter(c *stepCall, needsBranch bool) error {
	b := c.branch
	switch {
	case b.step != nil && b.step.inTx:
		return errNested
	case s.fatal != nil, s.halted != nil:
		return cmp.Or(s.fatal, s.halted)
	case b.stopped != nil:
		s.postponed = cmp.Or(s.postponed, c.name)
		return b.stopped
	case b.ended && needsBranch:
		return errBranchEnded
	case b.alone != nil, needsBranch && b.calls > 0:
		name := cmp.Or(b.alone, c).name
		s.fatal = settle.Permanent(fmt.Errorf("%w, but %.255q needs its context alone; run concurrent work with job.Parallel, "+
			"and inside a step or loop use the context that its function receives", ErrOverlap, name))
		return s.fatal
	}
	b.calls++
	if needsBranch {
		b.alone = c
	}
	s.clock++
	c.began = s.clock
	return nil
}

// leave removes a call from its branch. The caller holds the stepper's mutex.
func (s *stepper) leave(c *stepCall) {
	c.branch.calls--
	if c.branch.alone == c {
		c.branch.alone = nil
	}
	s.clock++
	c.ended = s.clock
}

// stop stops the call's branch until the given time, and returns the error of that wait.
func (c *stepCall) stop(why string, until time.Time) error {
	c.stepper.mu.Lock()
	defer c.stepper.mu.Unlock()
	return c.stopLocked(why, until)
}

func (c *stepCall) stopLocked(why string, until time.Time) error {
	s := c.stepper
	err := fmt.Errorf("job: step %q %s: %w", c.name, why, &settle.SnoozeError{Delay: max(time.Until(until), 0)})
	if s.wake.IsZero() || until.Before(s.wake) {
		s.wake = until
	}
	c.waits = true
	c.branch.stopped = cmp.Or(c.branch.stopped, err)
	return err
}

// join ends the branch of one of the call's functions, which has returned err. If that branch has stopped, the
// call's own branch stops too, and the result is the error of the wait. Only a failure of [Parallel] outranks it.
// The caller holds the stepper's mutex.
func (c *stepCall) join(inner *branch, err error) error {
	inner.ended = true
	if inner.stopped == nil {
		return err
	}
	c.waits = true
	c.branch.stopped = cmp.Or(c.branch.stopped, inner.stopped)
	if failureIn(err) != nil {
		return err
	}
	return inner.stopped
}

// racesWith reports whether two calls could have begun in the other order: they lie in different functions of one
// Parallel, or in calls that overlapped in one branch.
func (c *stepCall) racesWith(other *stepCall) bool {
	for a := c; a != nil; a = a.branch.opener {
		for b := other; b != nil; b = b.branch.opener {
			switch {
			case a.branch == b.branch:
				return a.name != b.name && a.overlaps(b) // the same name is a retry
			case a.branch.opener == b.branch.opener:
				return a.branch.opener.isParallel
			}
		}
	}
	return false
}

// overlaps reports whether two calls have run at the same time.
func (c *stepCall) overlaps(other *stepCall) bool {
	return (c.ended == 0 || other.began < c.ended) && (other.ended == 0 || c.began < other.ended)
}

// encloses reports whether inner was made by a function of c, at any depth.
func (c *stepCall) encloses(inner *stepCall) bool {
	for b := inner.branch; b.opener != nil; b = b.opener.branch {
		if b.opener == c {
			return true
		}
	}
	return false
}
