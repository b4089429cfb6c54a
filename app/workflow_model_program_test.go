package app_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/settlemq/settle/job"
)

// This file generates the workflows of TestWorkflows_MatchModel, and has their two interpreters: evaluate is the
// model, and run uses the engine. Both return the same text.

type nodeKind string

const (
	aStep      nodeKind = "step"
	aSleep     nodeKind = "sleep"
	aSignal    nodeKind = "signal"     // awaits a signal that the operator sends
	aTimeout   nodeKind = "timeout"    // awaits a signal that nobody sends
	aOwnSignal nodeKind = "own signal" // sends its job a signal, and awaits it with a timeout of zero
	aRetry     nodeKind = "retry"      // fails once
	aFailure   nodeKind = "failure"    // fails permanently, a few times
	aDoom      nodeKind = "doom"       // always fails permanently, after its parts

	aSequence nodeKind = "sequence"
	aOuter    nodeKind = "outer step"
	aLoop     nodeKind = "loop"
	aParallel nodeKind = "parallel"
	aCall     nodeKind = "call"
	aMap      nodeKind = "map"
	aTolerant nodeKind = "tolerant map" // continues after failed children
)

// node is a part of a workflow. The parts of a call or a map are the workflows of its children.
type node struct {
	kind    nodeKind
	name    string // unique in its seed
	parts   []*node
	count   int    // the iterations of a loop, the failures of a failure, or the milliseconds of a wait
	queue   string // of the children
	cancels bool   // a step that cancels the root job in its first run
	early   bool   // the signal is sent before the job waits for it
}

func (n *node) String() string { return fmt.Sprintf("%s %s%v", n.kind, n.name, n.parts) }

type generator struct {
	*rand.Rand
	nodes int
}

// generate returns a workflow. A parent that tolerates failed children would make the result depend on the number of
// resumes, so mayFail is false below it.
func (g *generator) generate(depth int, mayFail bool) *node {
	kinds := []nodeKind{aStep, aStep, aStep, aStep, aSleep, aSignal, aSignal, aTimeout, aOwnSignal, aRetry}
	if mayFail {
		kinds = append(kinds, aFailure, aFailure)
	}
	if g.IntN(depth+1) > 0 {
		kinds = []nodeKind{aSequence, aSequence, aOuter, aLoop, aParallel, aParallel, aCall, aMap, aTolerant}
	}
	n := g.node(kinds[g.IntN(len(kinds))])
	parts := 0
	switch n.kind {
	case aOuter, aLoop, aCall:
		parts = 1
	case aSequence, aParallel:
		parts = 2 + g.IntN(2)
	case aMap, aTolerant:
		parts = g.IntN(4)
	}
	for range parts {
		part := g.generate(depth-1, mayFail && n.kind != aTolerant)
		if n.kind == aTolerant && g.IntN(2) == 0 {
			part = g.node(aDoom, part)
		}
		n.parts = append(n.parts, part)
	}
	return n
}

func (g *generator) node(kind nodeKind, parts ...*node) *node {
	g.nodes++
	return &node{
		kind: kind, name: fmt.Sprint("n", g.nodes), parts: parts, count: 1 + g.IntN(2),
		queue: modelQueues[g.IntN(len(modelQueues))], cancels: g.IntN(6) == 0, early: g.IntN(2) == 0,
	}
}

// place is where a node runs. Its name is the same in each iteration, but its path is not.
type place struct {
	job        string // the path of the job's first node
	iterations string // of the loops around the node, also in the job's ancestors
}

func (at place) path(n *node) string { return n.name + at.iterations }

func (at place) iteration(i int) place { return place{at.job, fmt.Sprint(at.iterations, ".", i)} }

func (at place) child(n *node) place { return place{at.path(n), at.iterations} }

func joined(results []string) string { return "(" + strings.Join(results, " ") + ")" }

// evaluate returns the result of a node, and adds its jobs, steps and signals to the case.
func (c *modelCase) evaluate(n *node, at place) string {
	path := at.path(n)
	var results []string
	switch n.kind {
	case aStep:
		c.steps[path] = new(modelStep)
		return path
	case aSignal:
		c.signals = append(c.signals, &modelSignal{job: at.job, round: path, early: n.early})
		return "first for " + path
	case aOwnSignal:
		return "own for " + path
	case aLoop:
		for i := range n.count {
			results = append(results, c.evaluate(n.parts[0], at.iteration(i)))
		}
	case aCall, aMap, aTolerant:
		for _, part := range n.parts {
			results = append(results, c.evaluateJob(part, at.child(part)))
		}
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

func (c *modelCase) evaluateJob(n *node, at place) string {
	c.jobs[at.job] = &modelJob{node: n, at: at}
	return c.evaluate(n, at)
}

// run runs a node in the handler of the job with the given id.
func (c *modelCase) run(ctx context.Context, id string, n *node, at place) (_ string, err error) {
	path := at.path(n)
	results := make([]string, len(n.parts))
	switch n.kind {
	case aStep:
		result, err := job.Step(ctx, n.name, func(ctx context.Context) (string, error) {
			c.runStep(n, path, job.IdempotencyKey(ctx))
			return path, nil
		})
		c.locked(func() { c.steps[path].stored = c.steps[path].stored || err == nil })
		return result, err
	case aSleep:
		err = job.Sleep(ctx, n.name, time.Duration(n.count)*time.Millisecond)
	case aSignal:
		c.reach(path)
		value, _, err := approval.For(path).Await(ctx, days)
		return value, err
	case aTimeout:
		var received bool
		if _, received, err = approval.For(path).Await(ctx, time.Duration(n.count)*time.Millisecond); received {
			return "a signal that nobody has sent", nil
		}
	case aOwnSignal:
		if err := approval.For(path).Send(ctx, c.queues["main"], id, "own for "+path); err != nil {
			return "", err
		}
		value, _, err := approval.For(path).Await(ctx, 0)
		return value, err
	case aRetry:
		if c.reach(path) == 1 {
			err = errors.New("unavailable")
		}
	case aFailure:
		if c.reach(path) <= n.count {
			c.locked(func() { c.failures++ })
			err = errBroken
		}
	case aDoom:
		if _, err = c.run(ctx, id, n.parts[0], at); err == nil {
			c.locked(func() { c.jobs[at.job].dooms++ })
			err = errBroken
		}
	case aSequence:
		for i := 0; i < len(n.parts) && err == nil; i++ {
			results[i], err = c.run(ctx, id, n.parts[i], at)
		}
	case aOuter:
		results[0], err = job.Step(ctx, n.name, func(ctx context.Context) (string, error) { return c.run(ctx, id, n.parts[0], at) })
	case aLoop:
		results, err = job.Loop(ctx, n.name, nil, func(ctx context.Context, before []string) ([]string, bool, error) {
			result, err := c.run(ctx, id, n.parts[0], at.iteration(len(before)))
			return append(before, result), len(before)+1 < n.count, err
		})
	case aParallel:
		var functions []func(context.Context) error
		for i, part := range n.parts {
			functions = append(functions, func(ctx context.Context) (err error) {
				results[i], err = c.run(ctx, id, part, at)
				return err
			})
		}
		err = job.Parallel(ctx, functions...)
	case aCall:
		results[0], err = modelFlow.Call(ctx, n.name, modelArgs{c.seed, at.path(n.parts[0])}, job.To(n.queue))
	case aMap, aTolerant:
		results, err = c.runMap(ctx, n, at)
	}
	return joined(results), err
}

func (c *modelCase) runMap(ctx context.Context, n *node, at place) (results []string, err error) {
	var args []modelArgs
	for _, part := range n.parts {
		args = append(args, modelArgs{c.seed, at.path(part)})
	}
	children, err := modelFlow.Map(ctx, n.name, args, job.To(n.queue))
	for _, child := range children {
		if child.Err != nil {
			child.Result = "failed"
		}
		c.locked(func() { c.jobs[child.Args.Job].succeeded = child.Err == nil })
		results = append(results, child.Result)
	}
	if _, failed := errors.AsType[*job.ChildError](err); failed && n.kind == aTolerant {
		err = nil
	}
	return results, err
}
