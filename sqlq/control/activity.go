package control

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
)

const maxUnhandled = 20 // job types per subscription

// activity counts the settlements of one subscription in memory, until the reporter takes them.
type activity struct {
	mu        sync.Mutex // guards the fields below
	tally     tally
	types     hook.JobTypes        // of the router that last had a delivery, which the handler may wrap
	unhandled map[string]time.Time // when each type without a handler last arrived
}

func (g *queueGate) Count(s hook.Settled) {
	var c Counts
	switch action := settle.Action(s.Action); {
	case action == settle.ActionRelease:
		return
	case action == settle.ActionRetry, s.Failed:
		c.Retried = 1
	case action == settle.ActionSnooze:
		c.Snoozed = 1
	case action == settle.ActionDrop:
		c.Dropped = 1
	case action == settle.ActionDeadLetter:
		c.DeadLettered = 1
	default:
		c.Completed = 1
	}
	a := &g.activity
	name := storable(s.Type)
	a.mu.Lock()
	defer a.mu.Unlock()
	if s.Duration > 0 {
		c.Calls = 1
		c.Time = s.Duration
		a.tally.countTime(timeClass(s.Duration), 1)
	}
	a.tally.count(name, c)
	switch {
	case s.Policy == nil:
	case !s.Policy.Unknown:
		a.types = s.Policy.Types
	case len(a.unhandled) < maxUnhandled || !a.unhandled[name].IsZero():
		a.unhandled[name] = time.Now()
	}
}

// take returns the counts since the last call.
func (a *activity) take() *tally {
	a.mu.Lock()
	defer a.mu.Unlock()
	taken := a.tally
	a.tally = tally{}
	return &taken
}

func (g *queueGate) subscription() *settle.Subscription {
	return g.member.Subscription.(*settle.Subscription)
}

// describe returns the subscription's part of a report.
func (g *queueGate) describe() WorkerQueue {
	status := g.subscription().Status()
	q := WorkerQueue{Name: g.member.Queue, Workers: g.member.Workers, State: status.State.String(), Paused: status.PauseRequested}
	q.Limited = status.Limited
	if after := g.subscription().Attention().After; after != symptom.DefaultAfter {
		q.GrowthWindow = after
	}
	q.Busy, q.Breaker = g.member.Load()
	if status.Err != nil {
		q.Err = storable(status.Err.Error())
	}
	q.Covers = slices.DeleteFunc(covers(status.Place, g.subscription().DeadLetter()), func(name string) bool { return name == q.Name })
	g.mu.Lock()
	q.Busy = max(q.Busy-len(g.waiting), 0)
	g.mu.Unlock()
	a := &g.activity
	a.mu.Lock()
	maps.DeleteFunc(a.unhandled, func(_ string, at time.Time) bool { return time.Since(at) > time.Minute })
	q.Unhandled = slices.Sorted(maps.Keys(a.unhandled))
	types := a.types
	a.mu.Unlock()
	q.MaxAttempts, q.TypeAttempts = g.subscription().AttemptLimits()
	if types != nil {
		q.TypeAttempts = types()
	}
	if q.TypeAttempts != nil {
		q.Types = slices.AppendSeq([]string{}, maps.Keys(q.TypeAttempts)) // nil would mean any type
		slices.Sort(q.Types)
		maps.DeleteFunc(q.TypeAttempts, func(_ string, n int) bool { return n == 0 })
	}
	return q
}

// covers returns the names under which a tool may find a queue table's rows and dead letters.
func covers(p settle.Place, deadLetter string) (names []string) {
	table, group, grouped := strings.Cut(p.Queue, "/")
	dead, isTable := strings.CutPrefix(deadLetter, tableprefix.DeadLetter)
	switch {
	case dead == "" || p.Subscription != "":
		dead = p.Queue
	case grouped && isTable:
		dead += "/" + group
	case grouped:
		if prefix, ok := strings.CutSuffix(p.Control, "/"+group); ok {
			names = append(names, prefix+"/"+dead)
		}
		dead = table + "/" + dead
	}
	for _, queue := range []string{p.Queue, dead} {
		names = append(names, queue, settle.Place{Schema: p.Schema, Queue: queue}.ControlName())
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}
