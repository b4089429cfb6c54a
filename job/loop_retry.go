package job

import "github.com/settlemq/settle/internal/format/steplog"

// This file detects a mistake in the function of a [Loop]: it ignores the error of a step, and calls that
// step again in the next iteration. Each iteration gives its steps new idempotency keys, so an external
// service cannot recognize the second call as a retry, and may repeat its effect.

// iteration returns the running iteration of the innermost loop that encloses c, or nil outside a loop.
func (c *stepCall) iteration() *runningStep {
	r := c.outer()
	for r != nil && r.entry.Kind != steplog.Loop {
		r = r.call.outer()
	}
	return r
}

// beginTry records that step c has begun in the current iteration of its loop. It reports whether a step
// of the same name began in the previous iteration and did not finish, so that c probably retries it.
func (c *stepCall) beginTry() (retries bool) {
	r := c.iteration()
	if r == nil {
		return false
	}
	s := c.stepper
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.call.unfinished == nil {
		r.call.unfinished = map[string]int{}
	}
	previous := r.entry.Iterations - 1
	last, found := r.call.unfinished[c.name]
	r.call.unfinished[c.name] = r.entry.Iterations
	// If the previous iteration ran in an earlier attempt of the job, only the stored log knows of it. Begun
	// has one iteration per name, the first that used the name, so a retry in a later one goes unnoticed.
	return found && last == previous || s.names.storedBegun[c.name] == iterationScope(r.entry.Name, previous)
}

// finishTry records that step c has finished. It does nothing if the loop has already left the iteration
// that called c. The caller holds the stepper's mutex.
func (c *stepCall) finishTry() {
	if r := c.iteration(); r != nil && r.call.entry.Iterations == r.entry.Iterations {
		delete(r.call.unfinished, c.name)
	}
}

// warnOfNewKey logs the mistake once per router and job type.
func (c *stepCall) warnOfNewKey() {
	c.stepper.execution.warnOnce("failed step gets a new idempotency key in the next loop iteration", "step", c.name,
		"hint", "to retry a step with the same key, return its error, or call it in a plain for loop within one iteration")
}
