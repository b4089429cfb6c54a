package app_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// This file is the oracle of TestWorkflows_MatchModel. Each run of a step's function is an effect in a ledger, as a
// payment is in the books of its provider. The oracle reads from the ledger which way each branch has gone. It knows
// nothing of what the engine stores, or of which failures are final.

// modelStep is the ledger of one step.
type modelStep struct {
	runs        int
	lost        int // the runs that the test has kept from being stored
	first, last int // the positions of its effects among those of the seed
	lastRun     int // how many effects preceded the handler's run that had the last one
	key         string
	stored      bool
}

// modelRun describes the run of a handler.
type modelRun struct {
	effects int // those that precede it
	version int // of its worker
}

// runKey is the context key of the modelRun.
type runKey struct{}

// runStep is the function of a step.
func (c *modelCase) runStep(ctx context.Context, n *node, at place) error {
	path := at.path(n)
	run := ctx.Value(runKey{}).(modelRun)
	s, key := c.steps[path], job.IdempotencyKey(ctx)
	interrupt, inBranch := ctx.Value(interruptKey{}).(context.CancelFunc)
	isInterrupted := n.interrupted && inBranch
	var first bool
	c.locked(func() {
		c.expect(!s.stored, "step %s ran after it was stored", path)
		c.expect(s.key == "" || s.key == key, "step %s has two keys", path)
		s.key = key
		s.runs++
		c.effects++
		s.last = c.effects
		s.lastRun = run.effects
		c.jobs[at.job].steppedBy[run.version] = true
		if first = s.runs == 1; first {
			s.first = c.effects
		}
		if first && (n.crashes || isInterrupted) {
			s.lost++
			c.failures++ // it may have been the last start of a Try
		}
	})
	if !first {
		return nil
	}
	if n.cancels {
		err := c.cancel(c.ctx, c.root.name)
		c.locked(func() { c.expect(err == nil, "cancelling in step %s: %v", path, err) })
	}
	switch {
	case isInterrupted:
		interrupt()
		return ctx.Err()
	case n.crashes:
		panic("a crash after the effect")
	}
	return nil
}

// sawFailure records that Try has returned a final failure.
func (c *modelCase) sawFailure(path string, failure error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	verdict := fmt.Sprint(failure, errors.Is(failure, errBroken))
	earlier, seen := c.verdicts[path]
	c.expect(!seen || earlier == verdict, "Try %s has failed with %q, and then with %q", path, earlier, verdict)
	c.expect(settle.IsPermanent(failure), "the failure of Try %s is not permanent", path)
	c.verdicts[path] = verdict
}

// check returns the rules that a workflow has broken, which has succeeded with the given result.
func (c *modelCase) check(result string, ends signalEnds) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	start := place{}.child(c.root)
	walk(c.root, start, c.checkBranch)
	walk(c.root, start, c.checkTurns)
	walk(c.root, start, c.checkVersion)
	c.checkSends(ends)
	want := c.evaluate(c.root, start)
	c.expect(result == want, "the result is %.2000s, but the effects lead to %s", result, want)
	keys := map[string]bool{}
	for path, s := range c.steps {
		c.expect(s.runs <= 1+s.lost || c.hasty, "step %s ran %d times", path, s.runs)
		c.expect(s.runs == 0 || !keys[s.key], "step %s shares its key", path)
		keys[s.key] = true
	}
	for name, j := range c.jobs {
		c.expect(j.dooms <= 1+c.resumes, "job %s failed %d times after %d resumes", name, j.dooms, c.resumes)
	}
	return errors.Join(c.problems...)
}

// checkVersion checks that a job has run the steps of only one version, that a worker of that version has run the job,
// and that no older worker has run any of its steps. The caller holds the mutex.
func (c *modelCase) checkVersion(n *node, at place) {
	if n.kind != aVersioned {
		return
	}
	j := c.jobs[at.job]
	for i, step := range n.parts {
		if c.steps[at.path(step)].runs == 0 {
			continue
		}
		version := i + 1
		j.version = cmp.Or(j.version, version)
		c.expect(j.version == version, "job %s has run the steps of two versions", at.job)
		c.expect(j.handledBy[version], "job %s has version %d, although no such worker has run it", at.job, version)
		c.expect(!j.steppedBy[version-1], "an older worker has run a step of job %s", at.job)
	}
}

func (c *modelCase) isRefunded(n *node, at place) bool {
	return n.refund != nil && c.steps[at.path(n.refund)].runs > 0
}

// checkBranch checks that a branch which has refunded has not shipped, and that nothing in its first part has had an
// effect after the refund began. The caller holds the mutex.
func (c *modelCase) checkBranch(n *node, at place) {
	if !c.isRefunded(n, at) {
		return
	}
	branch := fmt.Sprintf("branch %s %s", at.path(n), n.kind)
	refund := c.steps[at.path(n.refund)]
	c.expect(c.steps[at.path(n.ship)].runs == 0, "%s has both refunded and shipped", branch)
	walk(n.parts[0], at, func(part *node, below place) {
		s := c.steps[below.path(part)]
		if s == nil {
			return
		}
		// A child may fail while its own child is running, and nothing can stop that handler immediately.
		wasRunning := below.job != at.job && s.lastRun < refund.first
		c.expect(s.last < refund.first || wasRunning, "step %s ran after %s had refunded", below.path(part), branch)
	})
}

// evaluate returns the result of a node on the path that the ledger shows, and checks that no step of that path is
// missing. The caller holds the mutex.
func (c *modelCase) evaluate(n *node, at place) string {
	path := at.path(n)
	var results []string
	switch n.kind {
	case aStep:
		c.expect(c.steps[path].runs > 0, "step %s never ran", path)
		return path
	case aSignal:
		return "first for " + path
	case aOwnSignal:
		return "own for " + path
	case aVersioned:
		if newer := n.parts[1]; c.steps[at.path(newer)].runs > 0 {
			return c.evaluate(newer, at)
		}
		return c.evaluate(n.parts[0], at)
	case aLoop:
		for i := range n.count {
			results = append(results, c.evaluate(n.parts[0], at.iteration(i)))
		}
	case aStepBranch, aChildBranch, aTryBranch:
		if c.isRefunded(n, at) {
			return c.evaluate(n.parts[1], at)
		}
		return c.evaluate(n.parts[0], at)
	default:
		for _, part := range n.parts {
			results = append(results, c.evaluate(part, at))
		}
	}
	if n.kind == aDoom {
		return "failed"
	}
	return joined(results)
}
