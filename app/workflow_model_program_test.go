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

// This file generates the workflows of TestWorkflows_MatchModel, and runs them with the engine.

type nodeKind string

const (
	aStep      nodeKind = "step"
	aSleep     nodeKind = "sleep"
	aSignal    nodeKind = "signal"     // awaits a signal that the operator sends
	aTimeout   nodeKind = "timeout"    // awaits a signal that nobody sends
	aOwnSignal nodeKind = "own signal" // sends its job a signal, and awaits it with a timeout of zero
	aMailbox   nodeKind = "mailbox"    // receives messages that the operator sends
	aRace      nodeKind = "race"       // waits for the first of two signals and a message, and then for the losers
	aRetry     nodeKind = "retry"      // fails once
	aFailure   nodeKind = "failure"    // fails permanently, a few times
	aDoom      nodeKind = "doom"       // always fails permanently, after its parts

	aSequence  nodeKind = "sequence"
	aVersioned nodeKind = "versioned" // runs the one of its two steps that belongs to the job's version
	aOuter     nodeKind = "outer step"
	aLoop      nodeKind = "loop"
	aParallel  nodeKind = "parallel"
	aCall      nodeKind = "call"
	aMap       nodeKind = "map"
	aTolerant  nodeKind = "tolerant map" // continues after failed children

	// These are branches. They run their second part, the compensation, if their first part has failed.
	aStepBranch  nodeKind = "on a step's error"
	aChildBranch nodeKind = "on a child's error"
	aTryBranch   nodeKind = "on the failure of Try"
)

// node is a part of a workflow. The parts of a call or a map are the workflows of its children.
type node struct {
	kind    nodeKind
	name    string // unique in its seed
	parts   []*node
	count   int    // the iterations of a loop, the failures of a failure, the messages of a mailbox, or the milliseconds of a wait
	queue   string // of the children
	cancels bool   // a step that cancels the root job in its first run
	early   bool   // the signal is sent before the job waits for it
	surplus int    // the messages that a mailbox is sent in addition
	turns   []int  // the order in which the cases of a race are sent
	crashes bool   // a step whose handler panics in its first run, after the effect
	revives bool   // a call whose failed children an operator revives as soon as the handler has seen them
	padding int    // the bytes that are added to the result of a step, or of the job that begins with this node

	// A branch is a saga: ship is the last step of its first part, and refund the first step of its compensation.
	ship, refund *node
	limit        int  // the MaxAttempts of Try, or 0
	interrupted  bool // a ship whose branch loses its context in its first run, after the effect, as in a deploy
}

func (n *node) String() string { return fmt.Sprintf("%s %s%v", n.kind, n.name, n.parts) }

type generator struct {
	*rand.Rand
	nodes    int
	optional bool // the next nodes are in a branch, so their jobs may never reach them
	// tolerated is true below a tolerant map. A job there must not be dead-lettered, except by its doom.
	tolerated bool
}

// optionalPrefix starts the name of a node in a branch.
const optionalPrefix = "b"

// generate returns a workflow. A parent that tolerates failed children would make the result depend on the number of
// resumes, so mayFail is false below it.
func (g *generator) generate(depth int, mayFail bool) *node {
	kinds := []nodeKind{aStep, aStep, aStep, aStep, aSleep, aSignal, aSignal, aTimeout, aOwnSignal, aRetry, aMailbox, aMailbox, aRace, aVersioned, aVersioned}
	if mayFail {
		kinds = append(kinds, aFailure, aFailure)
	}
	if g.IntN(depth+1) > 0 {
		kinds = []nodeKind{aSequence, aSequence, aOuter, aLoop, aParallel, aParallel, aCall, aMap, aTolerant, aStepBranch}
	}
	n := g.node(kinds[g.IntN(len(kinds))])
	defer func(tolerated bool) { g.tolerated = tolerated }(g.tolerated)
	g.tolerated = g.tolerated || n.kind == aTolerant
	parts := 0
	switch n.kind {
	case aStepBranch:
		return g.branch(depth-1, mayFail)
	case aVersioned:
		n.parts = []*node{g.node(aStep), g.node(aStep)}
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
	prefix := "n"
	if g.optional {
		prefix = optionalPrefix
	}
	// The first size moves the job's steps to the side table, and the second keeps a result in its child's row.
	paddings := []int{5 << 10, 5 << 10, 70 << 10, 0, 0, 0, 0, 0, 0, 0, 0, 0}
	return &node{
		kind: kind, name: fmt.Sprint(prefix, g.nodes), parts: parts, count: 1 + g.IntN(2),
		queue: modelQueues[g.IntN(len(modelQueues))], cancels: g.IntN(8) == 0, early: g.IntN(2) == 0,
		crashes: g.IntN(8) == 0, revives: g.IntN(3) == 0, padding: paddings[g.IntN(len(paddings))],
		surplus: g.IntN(2), turns: g.Perm(3),
	}
}

// branch returns a saga of any kind, whose first part usually fails at least once before it ships.
func (g *generator) branch(depth int, mayFail bool) *node {
	defer func(optional bool) { g.optional = optional }(g.optional)
	g.optional = true
	kinds := []nodeKind{aStepBranch, aChildBranch}
	if modelTry != nil {
		kinds = append(kinds, aTryBranch, aTryBranch)
	}
	n := g.node(kinds[g.IntN(len(kinds))])
	n.ship = g.node(aStep)
	n.refund = g.node(aStep)
	n.ship.interrupted = g.IntN(4) == 0
	if n.kind == aTryBranch && !g.tolerated {
		n.limit = g.IntN(3)
	}

	// The error of a plain step is never final, so a permanent one reaches the job.
	failsInside := mayFail || n.kind != aStepBranch
	obstacles := []nodeKind{aRetry, aSleep}
	if failsInside {
		obstacles = append(obstacles, aFailure, aFailure)
	}
	obstacle := g.node(obstacles[g.IntN(len(obstacles))])
	if obstacle.kind == aFailure && g.IntN(4) == 0 {
		obstacle = g.node(aCall, g.node(aSequence, obstacle, g.node(aStep)))
	}
	attempt := g.node(aSequence, g.generate(depth, failsInside), obstacle, n.ship)
	switch variant := g.IntN(4); {
	case n.kind == aStepBranch:
		attempt = g.node(aOuter, attempt)
	case n.kind == aChildBranch, variant == 0:
		attempt = g.node(aCall, attempt)
	case variant == 1: // the failure of Try waits for the second child
		attempt = g.node(aParallel, g.node(aCall, attempt), g.node(aCall, g.node(aSequence, g.node(aSignal), g.node(aSleep))))
	}
	n.parts = []*node{attempt, g.node(aSequence, n.refund, g.generate(0, mayFail))}
	return n
}

// pad returns a result with the node's padding.
func (n *node) pad(result string) string { return result + strings.Repeat("~", n.padding) }

// unpad is the inverse of pad.
func (n *node) unpad(padded string) string {
	if result, isWhole := strings.CutSuffix(padded, n.pad("")); isWhole {
		return result
	}
	return "a result that has lost its end"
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

// walk calls visit for a node and all that it contains, in every iteration and every child.
func walk(n *node, at place, visit func(*node, place)) {
	visit(n, at)
	for _, part := range n.parts {
		switch n.kind {
		case aLoop:
			for i := range n.count {
				walk(part, at.iteration(i), visit)
			}
		case aCall, aMap, aTolerant:
			walk(part, at.child(part), visit)
		default:
			walk(part, at, visit)
		}
	}
}

// run runs a node in the handler of the job with the given id.
func (c *modelCase) run(ctx context.Context, id string, n *node, at place) (_ string, err error) {
	path := at.path(n)
	results := make([]string, len(n.parts))
	switch n.kind {
	case aStep:
		result, err := job.Step(ctx, n.name, func(ctx context.Context) (string, error) { return n.pad(path), c.runStep(ctx, n, at) })
		c.locked(func() { c.steps[path].stored = c.steps[path].stored || err == nil })
		return n.unpad(result), err
	case aSleep:
		err = job.Sleep(ctx, n.name, time.Duration(n.count)*time.Millisecond)
	case aSignal:
		c.reach(path)
		value, _, err := approval.For(path).Await(ctx, days)
		if err == nil {
			c.recordReceipt(path, value)
		}
		return value, err
	case aMailbox:
		err = c.runMailbox(ctx, n, path)
	case aRace:
		err = c.runRace(ctx, n, path)
	case aVersioned:
		return c.run(ctx, id, n.parts[job.VersionOf(ctx)-1], at)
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
		results[0] = n.parts[0].unpad(results[0])
		if isChildError(err) && n.revives && c.reach(path) == 1 {
			failed := c.reviveDescendants(c.ctx)
			c.locked(func() { c.expect(failed == nil, "reviving the children of %s: %v", path, failed) })
		}
	case aStepBranch, aChildBranch, aTryBranch:
		return c.runBranch(ctx, id, n, at)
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
	for i, child := range children {
		child.Result = n.parts[i].unpad(child.Result)
		if child.Err != nil {
			child.Result = "failed"
		}
		c.locked(func() { c.jobs[child.Args.Job].succeeded = child.Err == nil })
		results = append(results, child.Result)
	}
	if isChildError(err) && n.kind == aTolerant {
		err = nil
	}
	return results, err
}

func isChildError(err error) bool { return errors.As(err, new(*job.ChildError)) }

// modelTry runs the first part of aTryBranch. Without it, no such node is generated.
var modelTry func(ctx context.Context, n *node, attempt func(context.Context) (string, error)) (result string, failure, err error)

// interruptKey is the context key of the function that ends the context of the innermost branch.
type interruptKey struct{}

func (c *modelCase) runBranch(ctx context.Context, id string, n *node, at place) (result string, err error) {
	attempt := func(ctx context.Context) (string, error) { return c.run(ctx, id, n.parts[0], at) }
	own, interrupt := context.WithCancel(ctx)
	defer interrupt()
	own = context.WithValue(own, interruptKey{}, interrupt)
	var failure error
	if n.kind == aTryBranch {
		result, failure, err = modelTry(own, n, attempt)
	} else if result, err = attempt(own); n.kind == aStepBranch || isChildError(err) {
		failure = err
	}
	if failure == nil {
		return result, err
	}
	if n.kind == aTryBranch {
		c.sawFailure(at.path(n), failure)
	}
	return c.run(ctx, id, n.parts[1], at)
}
