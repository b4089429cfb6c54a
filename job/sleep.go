package job

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// Sleep suspends the job until d after the first call with this name, and then returns nil. Until
// then it returns an error that wraps a [*settle.SnoozeError], which the handler must return. The
// job is snoozed, so it frees its worker and spends no attempt, and the handler later runs again
// from the start. The end of the sleep is stored like a [Step], and Sleep has the same errors.
//
// After Sleep has returned that error, no further step starts, and the router snoozes the job even if
// the handler wraps, replaces or drops the error. Sleep therefore first waits up to ten seconds while
// other goroutines run steps. The sleeps of different goroutines overlap, and the job wakes at the
// earliest end.
//
// If the handler returns the error of a failed step, the job is retried or dead-lettered as usual, and
// the sleep keeps its end. The same applies to a step that fails after Sleep has returned, except that
// only a permanent error then dead-letters the job. If the goroutine of the failed step has gone on to
// call Sleep, the retry waits until the job would have woken.
//
// If the handler cancels ctx before Sleep has suspended the job, Sleep returns the context's error and
// the job continues. If the handler returns that error, the job sleeps after all. The cancellation is not
// stored. A deadline or a shutdown does not end a sleep. On the handler's own goroutine, neither does a
// context that is cancelled before the call, such as that of an errgroup after Wait.
func Sleep(ctx context.Context, name string, d time.Duration) (err error) {
	defer func() { noteInterruptedSleep(ctx, err) }()
	cancellable := ctx.Err() == nil || !onHandlerGoroutine()
	c, err := beginStep(ctx, name, steplog.Sleep)
	if err != nil {
		return err
	}
	defer func() { c.end(ctx, err == nil, err) }()
	c.cancellable = cancellable
	entry := c.entry
	if entry.At.IsZero() {
		entry.At = time.Now().UTC()
		entry.Until = entry.At.Add(d)
		if err := c.stepper.store(ctx, &entry); err != nil {
			return stepError(name, err)
		}
	}
	if time.Until(entry.Until) <= 0 {
		return nil
	}
	return c.suspend(ctx, entry)
}

// A step that begins after Sleep has returned may be its successor in a handler that ignores the
// error. Only one that begins earlier is certainly concurrent, so Sleep waits for those.
const (
	sleepPoll    = 10 * time.Millisecond  // the whole wait, unless the handler seems concurrent
	sleepQuiet   = 250 * time.Millisecond // how long a goroutine may take to begin its next step
	maxSleepWait = 10 * time.Second       // a running step may itself be waiting for Sleep to return
)

// sleepState is the part of a stepper that decides when the job is suspended, and until when.
type sleepState struct {
	wake time.Time // zero unless the job is suspended
	errs []error   // those that Sleep has returned to suspend it

	cancelled   []cancelledSleep
	interrupted bool // a Sleep has returned the cancellation of the whole run, as in a shutdown

	failures []stepFailure
	cutShort bool // the handler's context was cancelled during a step, as in a shutdown
	lostWork bool // a call has ended without storing the result of its function

	lastActive    time.Time   // when a call last began or ended
	lastGoroutine goroutineID // of that call
	concurrent    bool        // the handler seems to use steps on several goroutines

	stopped        []goroutineID // those that have received the stepper's error
	handlerStopped bool          // the handler's own goroutine is among them
}

func (z *sleepState) noteActivity(g goroutineID) {
	if z.lastGoroutine != "" && z.lastGoroutine != g {
		z.concurrent = true
	}
	z.lastGoroutine = g
	z.lastActive = time.Now()
}

// noteStopped records that g, the current goroutine, receives the stepper's error.
func (z *sleepState) noteStopped(g goroutineID) {
	z.stopped = append(z.stopped, g)
	z.handlerStopped = z.handlerStopped || onHandlerGoroutine()
}

// admits reports whether g, the current goroutine, may still begin a sleep of a suspended job.
func (z *sleepState) admits(g goroutineID) bool {
	return !z.wake.IsZero() && !z.handlerStopped && !slices.Contains(z.stopped, g) && !onHandlerGoroutine()
}

// suspend waits for the other goroutines, makes the router snooze the job, and returns the error for
// the handler. It returns nil if the sleep ends while other steps are running, and the error of ctx if
// the handler cancels the sleep.
func (c *stepCall) suspend(ctx context.Context, sleep steplog.Entry) error {
	s := c.stepper
	overlaps := func(e steplog.Entry) bool { return e.Name != sleep.Name && e.Until.After(sleep.At) }
	concurrent := !onHandlerGoroutine() || slices.ContainsFunc(s.current().Entries, overlaps)
	began := time.Now()
	for ctxtime.Sleep(ctx, sleepPoll) && time.Since(began) < maxSleepWait {
		busy, expected := s.otherSteps(concurrent)
		if busy && time.Until(sleep.Until) <= 0 {
			return nil
		}
		if !busy && !expected {
			break
		}
	}
	if err := c.cancelSleep(ctx, sleep.Until); err != nil {
		return err
	}
	cause := context.Cause(ctx)
	branchFailed := cause != nil && cause != ctx.Err() && s.execution.Err() == nil // as in errgroup.WithContext
	err := fmt.Errorf("job: step %q %s: %w", c.name, sleep.Status(), &settle.SnoozeError{Delay: time.Until(sleep.Until)})
	s.mu.Lock()
	defer s.mu.Unlock()
	if branchFailed && s.sleeps.wake.IsZero() { // a later cause could replace the error of a sleep
		s.sleeps.failures = append(s.sleeps.failures, stepFailure{err: cause})
	}
	if s.stopped == nil {
		s.stopped = err
	}
	if s.sleeps.wake.IsZero() || sleep.Until.Before(s.sleeps.wake) {
		s.sleeps.wake = sleep.Until
	}
	s.sleeps.errs = append(s.sleeps.errs, err)
	s.noteHandled(c.goroutine)
	c.interrupt()
	return err
}

// otherSteps reports whether a step is running that does not wait for a nested call, and whether
// another may be about to begin.
func (s *stepper) otherSteps(concurrent bool) (busy, expected bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped != nil {
		return false, false
	}
	for c := range s.calls {
		if c.entry.Kind != steplog.Sleep && c.children == 0 {
			return true, true
		}
	}
	return false, (concurrent || s.sleeps.concurrent) && time.Since(s.sleeps.lastActive) < sleepQuiet
}
