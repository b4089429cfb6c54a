package job

import "github.com/settlemq/settle/internal/steplog"

// This file warns of a loop that retries a step in its next iteration, under another idempotency key.

// iteration returns the innermost iteration of a loop around c, or nil.
func (c *stepCall) iteration() *runningStep {
	r := c.outer
	for r != nil && r.entry.Kind != steplog.Loop {
		r = r.call.outer
	}
	return r
}

// beginTry records that c is unfinished, and reports whether the previous iteration left a step of
// the same name unfinished.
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
	// Of an earlier run, the log shows only the first use of each name.
	return found && last == previous || s.log.Begun[c.name] == iterationScope(r.entry.Name, previous)
}

// finishTry records that c has finished, unless its loop has gone on without it. The caller holds the
// stepper's mutex.
func (c *stepCall) finishTry() {
	if r := c.iteration(); r != nil && r.call.entry.Iterations == r.entry.Iterations {
		delete(r.call.unfinished, c.name)
	}
}

func (c *stepCall) warnOfNewKey() {
	x := c.stepper.execution
	if _, warned := x.router.warnedOfNewKey.LoadOrStore(x.policy.name, nil); !warned {
		x.delivery.Logger().Warn("failed step gets a new idempotency key in the next loop iteration", "step", c.name,
			"hint", "to retry a step with the same key, return its error, or call it in a plain for loop within one iteration")
	}
}
