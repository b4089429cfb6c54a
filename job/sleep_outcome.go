package job

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

// This file decides between a sleep and the failures of the same run. The handler's outcome is not
// enough for that, because it may replace Sleep's error, or report only the first of several errors.

var errStepPanicked = errors.New("its function panicked or exited its goroutine")

// stepFailure is an error that no sleep has caused.
type stepFailure struct {
	err      error
	call     *stepCall // nil if no call began
	late     bool      // a Sleep had returned its error before
	optional bool      // it counts only if the handler returns it
	delayed  bool      // its goroutine went on to a Sleep, for which a retry waits
}

// noteFailure records the error of a step that was called with ctx. c is nil if the call did not begin.
func noteFailure(ctx context.Context, c *stepCall, err error) {
	x, ok := ctx.Value(executionKey{}).(*execution)
	if !ok || x.steps.Load() == nil {
		return
	}
	cancelled := errors.Is(ctx.Err(), context.Canceled) || errors.Is(err, context.Canceled)
	stopping := errors.Is(x.Err(), context.Canceled)
	s := x.steps.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sleeps.lostWork = s.sleeps.lostWork || c != nil && c.unstored
	late := !s.sleeps.wake.IsZero()
	switch {
	case c != nil && c.interrupted, slices.Contains(s.sleeps.errs, err): // a sleep, or a step around one
	case c != nil && c.cancelled: // cancelSleep has recorded it
	case cancelled && stopping:
		s.sleeps.cutShort = true
	case cancelled && late: // as errgroup.WithContext does after Sleep's error
	default:
		s.sleeps.failures = append(s.sleeps.failures, stepFailure{err: err, call: c, late: late})
	}
}

// forgetFailures removes the failures of earlier tries of c, which has succeeded, and those inside it.
func (z *sleepState) forgetFailures(c *stepCall) {
	z.failures = slices.DeleteFunc(z.failures, func(f stepFailure) bool {
		for failed := f.call; failed != nil; failed = failed.parent() {
			if failed.entry.Name == c.entry.Name {
				return true
			}
		}
		return false
	})
}

// noteHandled records that g has reached a Sleep in spite of its failed steps, and of the failures
// inside those steps. The caller holds the stepper's mutex.
func (s *stepper) noteHandled(g goroutineID) {
	for i := range s.sleeps.failures {
		f := &s.sleeps.failures[i]
		for failed := f.call; failed != nil && !s.calls[failed]; failed = failed.parent() {
			if failed.goroutine == g {
				f.optional = true
				f.delayed = true
			}
		}
	}
}

// sleepOutcome returns the outcome of a suspended job whose handler has returned o.
func (x *execution) sleepOutcome(z *sleepState, o settle.Outcome) settle.Outcome {
	returned := cmp.Or(x.returned, o.Cause())
	completes := o.Action() == settle.ActionAck || o.Action() == settle.ActionEvent
	fails := !completes && o.Action() != settle.ActionSnooze
	delay := time.Until(z.wake)
	if o.Action() == settle.ActionSnooze && !z.handlerStopped { // it may be that of another branch
		delay = min(delay, o.Delay())
	}

	var reported, late, ignored []error
	retryWaits := !z.cutShort
	for _, f := range z.failures {
		snooze, snoozes := errors.AsType[*settle.SnoozeError](f.err)
		switch {
		case z.caused(f.err), f.optional && !includes(returned, f.err):
		case snoozes:
			delay = min(delay, snooze.Delay)
		case includes(returned, f.err), fails && !z.caused(returned):
			reported = append(reported, f.err)
			retryWaits = retryWaits && f.delayed
		case f.late && !completes:
			late = append(late, f.err)
			retryWaits = false
		default:
			ignored = append(ignored, f.err)
		}
	}
	others := z.otherErrors(returned)
	joinsPermanent := z.caused(returned) && slices.ContainsFunc(others, settle.IsPermanent)
	switch {
	case len(reported) > 0:
		if !fails { // the conversion of a joined error has preferred the snooze
			o = x.policy.errorOutcome(x.delivery, errors.Join(reported...))
		}
		if retryWaits {
			return x.delayRetry(o, delay)
		}
		return o
	case fails && joinsPermanent:
		return o
	case slices.ContainsFunc(late, settle.IsPermanent), len(late) > 0 && !x.delivery.Final:
		// The handler may mean to ignore a transient failure, so that never spends the last attempt.
		return x.policy.errorOutcome(x.delivery, errors.Join(late...))
	case z.cutShort:
		return settle.Snooze(0)
	}
	if err := errors.Join(slices.Concat(late, ignored, others)...); err != nil {
		x.delivery.Logger().Warn("job sleeps despite an error", "error", err, "until", z.wake,
			"hint", "to fail the job, do the work in a step and return its error; to sleep, return or wrap the error of job.Sleep")
	}
	return settle.Snooze(delay)
}

// delayRetry returns o with a delay of at least d if o is a retry, and otherwise o itself.
func (x *execution) delayRetry(o settle.Outcome, d time.Duration) settle.Outcome {
	if o.Action() != settle.ActionRetry || undecided(o) {
		return o
	}
	delay := o.Delay()
	if delay == 0 && x.policy.backoff != nil { // the route would apply it
		delay = x.policy.backoff.Delay(x.delivery.Attempt)
	}
	return settle.RetryAfter(max(delay, d), o.Cause())
}

// caused reports whether err includes the error of a Sleep.
func (z *sleepState) caused(err error) bool {
	return slices.ContainsFunc(z.errs, func(sleep error) bool { return includes(err, sleep) })
}

// otherErrors returns the parts of err that are neither a snooze nor derived from a Sleep.
func (z *sleepState) otherErrors(err error) (others []error) {
	_, snoozes := errors.AsType[*settle.SnoozeError](err)
	if err != nil && !snoozes && !z.caused(err) {
		return []error{err}
	}
	switch wrapper := err.(type) {
	case interface{ Unwrap() error }:
		return z.otherErrors(wrapper.Unwrap())
	case interface{ Unwrap() []error }:
		for _, part := range wrapper.Unwrap() {
			others = append(others, z.otherErrors(part)...)
		}
	}
	return others
}

// includes reports whether err wraps part, or quotes it as the verb %v does.
func includes(err, part error) bool {
	return err != nil && (errors.Is(err, part) || strings.Contains(err.Error(), part.Error()))
}
