package history

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
)

// This file has the rules for waits, failures and concurrency. None of them depends on goroutines or on timing.
//
// A branch is the context of the handler, or of a function that a step, an iteration or job.Parallel runs. A wait is
// a call of Sleep, First, Await, Receive, Call or Map.
//
//   - A wait that is not over stops its branch. Every later call in that branch returns the wait's error.
//   - A failed step stops its branch too, because a later run may see it succeed. Only the failed steps may be
//     called again, and the stop ends when all have succeeded. A failure outranks a wait.
//   - A call whose function waits is unfinished, and stops its own branch. Parallel also passes failures on.
//   - If the handler's branch waits, the job is snoozed until the earliest end of a wait.
//   - Waits, loops and Parallel need their branch alone. Otherwise it would be unknown whether another call is
//     concurrent with them, follows them or is nested in them.

// Parallel is the kind of a call of job.Parallel, which is not stored.
const Parallel = "parallel"

// ErrOverlap is job.ErrOverlap.
var ErrOverlap = errors.New("it overlaps another call with the same context")

// ErrInTx rejects a call inside a transactional step.
var ErrInTx = settle.Permanent(errors.New("it is inside StepTx or LoopTx, whose rollback could not undo it; call it before or after that step"))

var errBranchEnded = settle.Permanent(errors.New("its context is that of a function which has returned; pass the context of the running function"))

// Branch is the state of one context of the handler.
type Branch struct {
	opener *Call     // the call whose function it is; nil for the handler
	inside *function // the innermost function of a step or loop around it, or nil

	calls int   // those that have not returned
	alone *Call // the running call that needs the branch alone, or nil
	ended bool  // its function has returned

	wait     *Wait
	failures []*failure
	passed   []string // the calls of children that become final before the next call starts
}

// Wait is why a branch cannot continue yet.
type Wait struct {
	Err     error     // for the handler
	Until   time.Time // the earliest end
	entries []string  // the stored waits that can end it earlier
}

// and returns the combination of two waits, either of which may be nil.
func (w *Wait) and(other *Wait) *Wait {
	if w == nil || other == nil {
		return cmp.Or(w, other)
	}
	if other.Until.Before(w.Until) {
		w.Until = other.Until
	}
	w.entries = append(w.entries, other.entries...)
	return w
}

// failure is a call that has failed, or that was refused because another had. The functions of Parallel share the
// failures that precede it.
type failure struct {
	name    string // as the handler gave it
	err     error  // of the step that has failed
	stops   bool   // the call itself has failed
	skipped bool   // some work has not run because of err, so the branch must not report success
	over    bool   // the call has since been made again, and has finished
}

// firstFailure returns the first current failure that matches, or nil.
func (b *Branch) firstFailure(matches func(*failure) bool) *failure {
	if i := slices.IndexFunc(b.failures, func(f *failure) bool { return !f.over && matches(f) }); i >= 0 {
		return b.failures[i]
	}
	return nil
}

func stops(f *failure) bool   { return f.stops }
func skipped(f *failure) bool { return f.skipped }

// forget removes the failures of a name that was called again. If that call has finished, they also end for the
// other functions of a Parallel.
func (b *Branch) forget(name string, finished bool) {
	b.failures = slices.DeleteFunc(b.failures, func(f *failure) bool {
		f.over = f.over || finished && f.name == name
		return f.over || f.name == name
	})
}

// result decides how the branch's function ends, which has returned err. instead is nil if err stands.
func (b *Branch) result(err error) (instead error, waits bool) {
	if b.wait == nil {
		if f := b.firstFailure(skipped); f != nil && err == nil {
			return f.err, false
		}
		return nil, false
	}
	// A failure outranks the wait. A function that has hidden the failure, or has joined it with the error of
	// the wait, gets the failure alone.
	var failed error
	if p, ok := errors.AsType[*ParallelError](err); ok {
		failed = p
	} else if f := b.firstFailure(stops); f != nil {
		failed = f.err
	}
	switch {
	case failed == nil:
		return b.wait.Err, true
	case err == nil || IsSnooze(err):
		return failed, false
	}
	return nil, false
}

// IsSnooze reports whether err wraps a snooze, as the error of a wait does.
func IsSnooze(err error) bool { return errors.As(err, new(*settle.SnoozeError)) }

// Call is one call of a step, a loop, a wait or Parallel.
type Call struct {
	Name string // as the handler gave it
	Kind string
	// IsTry marks a step that stores its final failure.
	IsTry bool
	// Entry is the call's stored entry. Its At is zero until it is stored.
	Entry steplog.Entry

	h            *History
	branch       *Branch
	began, ended int            // by the history's clock; ended is 0 until the call returns
	nested       []string       // the stored names of the finished steps in its current function
	inner        *Branch        // of its latest function
	joined       []*failure     // of Parallel: the failures in its functions
	wait         *Wait          // why it is unfinished, if it waits
	unstored     bool           // it is counted in History.unstored
	unfinished   map[string]int // of a loop: the last iteration in which each name began but did not finish
}

// Enter begins c in a branch, unless the rules forbid it. After a nil result, the caller must call [Call.End].
func (h *History) Enter(b *Branch, c *Call) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	c.h = h
	c.branch = b
	isRetry := b.firstFailure(func(f *failure) bool { return f.stops && f.name == c.Name }) != nil
	needsBranch := c.Kind != steplog.Step
	switch failed := b.firstFailure(stops); {
	case b.inside != nil && b.inside.inTx:
		h.ownFailure = true
		return ErrInTx
	case h.fatal != nil, h.halted != nil:
		err := cmp.Or(h.fatal, h.halted)
		c.refuse(err)
		return err

	// Parallel may begin, because its functions may call the failed steps again.
	case failed != nil && (b.wait != nil || !isRetry && c.Kind != Parallel):
		c.refuse(failed.err)
		return fmt.Errorf("it does not run after a failed step; return that step's error, or use job.Try to continue after a final failure: %w", failed.err)
	case b.wait != nil:
		h.postponed = cmp.Or(h.postponed, c.Name)
		return b.wait.Err
	case b.ended && needsBranch:
		h.ownFailure = true
		return errBranchEnded
	case b.alone != nil, needsBranch && b.calls > 0:
		h.fatal = settle.Permanent(fmt.Errorf("%w, but %.255q needs its context alone; run concurrent work with job.Parallel, "+
			"and inside a step or loop use the context that its function receives", ErrOverlap, cmp.Or(b.alone, c).Name))
		return h.fatal
	}
	b.calls++
	if needsBranch {
		b.alone = c
	}
	h.clock++
	c.began = h.clock
	return nil
}

// refuse records that c does not run because of err.
func (c *Call) refuse(err error) {
	c.branch.failures = append(c.branch.failures, &failure{name: c.Name, err: err, skipped: true})
}

// Wait makes the call wait for the given time. entries names the stored waits that can end it earlier. The
// result is the error for the handler.
func (c *Call) Wait(why string, now, until time.Time, entries ...string) error {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	return c.waitUntil(why, now, until, entries)
}

func (c *Call) waitUntil(why string, now, until time.Time, entries []string) error {
	err := fmt.Errorf("job: step %q %s: %w", c.Name, why, &settle.SnoozeError{Delay: max(until.Sub(now), 0)})
	c.wait = c.wait.and(&Wait{Err: err, Until: until, entries: entries})
	return err
}

// Waits reports whether the call, or its function, has reached a wait that is not over.
func (c *Call) Waits() bool {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	return c.wait != nil
}

// Ending is how a call ends, unless it waits.
type Ending int

const (
	// Broken is a failure with an error of settle, such as a failed write or a stored step that does not fit.
	Broken Ending = iota
	// Failed is a failure of the handler's code, or the end of its context.
	Failed
	// Finished means that every later run gets the same result, which may be an error.
	Finished
)

// End ends the call, which returns err.
func (c *Call) End(how Ending, err error) {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	b := c.branch
	c.leave()
	// The history may keep c.
	c.Entry = steplog.Entry{Name: c.Entry.Name, Kind: c.Entry.Kind, Iterations: c.Entry.Iterations}
	finished := how == Finished && c.wait == nil
	b.forget(c.Name, finished)
	if finished {
		c.finish()
		return
	}
	c.release()
	if c.wait != nil {
		b.wait = b.wait.and(c.wait)
		return
	}
	h.ownFailure = h.ownFailure || how == Broken
	b.failures = append(b.failures, &failure{name: c.Name, err: err, stops: true, skipped: c.inner != nil && c.inner.wait != nil})
}

// leave removes a call from its branch.
func (c *Call) leave() {
	c.branch.calls--
	if c.branch.alone == c {
		c.branch.alone = nil
	}
	c.h.clock++
	c.ended = c.h.clock
}

// racesWith reports whether two calls could have begun in the other order: they lie in different functions of one
// Parallel, or in calls that overlapped in one branch.
func (c *Call) racesWith(other *Call) bool {
	for a := c; a != nil; a = a.branch.opener {
		for b := other; b != nil; b = b.branch.opener {
			switch {
			case a.branch == b.branch:
				return a.Name != b.Name && a.overlaps(b) // the same name is a retry
			case a.branch.opener == b.branch.opener:
				return a.branch.opener.Kind == Parallel
			}
		}
	}
	return false
}

// overlaps reports whether two calls have run at the same time.
func (c *Call) overlaps(other *Call) bool {
	return (c.ended == 0 || other.began < c.ended) && (other.ended == 0 || c.began < other.ended)
}

// encloses reports whether inner was made by a function of c, at any depth.
func (c *Call) encloses(inner *Call) bool {
	for b := inner.branch; b.opener != nil; b = b.opener.branch {
		if b.opener == c {
			return true
		}
	}
	return false
}

// MayBeInside reports whether the function of other could have made c, with a context from outside that function.
func (c *Call) MayBeInside(other *Call) bool {
	for ; other != nil; other = other.branch.opener {
		if other.branch == c.branch {
			return true
		}
	}
	return false
}
