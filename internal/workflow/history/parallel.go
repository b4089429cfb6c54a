package history

import (
	"errors"
	"slices"
	"time"
)

// ParallelError holds the failures of one call of job.Parallel. It fails the job even if other functions wait.
type ParallelError struct{ error }

func (e *ParallelError) Unwrap() error { return e.error }

// Fork returns the branch for one function of Parallel.
func (c *Call) Fork() *Branch {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	return &Branch{opener: c, inside: c.branch.inside, failures: slices.Clone(c.branch.failures)}
}

// Join ends a function of Parallel that has returned err. It returns the function's error, or nil if it has
// succeeded or waits. The error may be a plain snooze, which the caller passes to [Call.Snooze].
func (c *Call) Join(inner *Branch, err error) error {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	inner.ended = true
	inner.failures = slices.DeleteFunc(inner.failures, func(f *failure) bool { return slices.Contains(c.branch.failures, f) })
	c.wait = c.wait.and(inner.wait)
	c.branch.passed = append(c.branch.passed, inner.passed...)
	instead, waits := inner.result(err)
	if instead != nil {
		err = instead
	}
	// A function that snoozes has chosen to try its failed steps again later, so they must not fail the job.
	if !IsSnooze(err) {
		c.joined = append(c.joined, inner.failures...)
	}
	if waits {
		return nil
	}
	return err
}

// Snooze makes Parallel wait for a function that has returned a plain snooze.
func (c *Call) Snooze(now time.Time, delay time.Duration) {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	_ = c.waitUntil("has a function that snoozes", now, now.Add(delay), nil) // EndParallel returns the error
}

// EndParallel is [Call.End] for Parallel, whose functions have failed with errs. It returns Parallel's error.
func (c *Call) EndParallel(errs []error) error {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	b := c.branch
	c.leave()
	b.forget(c.Name, true)
	b.wait = b.wait.and(c.wait)
	b.failures = append(b.failures, c.joined...)
	if failed := errors.Join(errs...); failed != nil {
		return &ParallelError{failed}
	}
	if b.wait == nil {
		return nil
	}
	instead, _ := b.result(nil)
	return instead
}
