package control

import (
	"slices"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

// This file keeps a source from delivering messages that could not start. The caller of each method
// holds the gate's mutex.

const (
	// maxExcluded bounds the keys that a process keeps polling. Further keys are deferred with a delay.
	maxExcluded = 1000
	// overflowLasts is how long the status reports that there were further keys.
	overflowLasts = 10 * time.Second
	// claimLead is how long before their tokens arrive rows are claimed, so that the round trips of
	// the claim and the refill overlap.
	claimLead = 300 * time.Millisecond
)

// exclude makes the source skip the messages of a key that has reached its limit.
func (g *queueGate) exclude(s *scope, now time.Time) {
	switch {
	case s.excluded:
	case len(g.excluded) < maxExcluded+len(g.paused): // a paused key is not polled
		s.excluded = true
		s.deferredAfterwards = 0
		g.excluded = append(g.excluded, s)
		g.announce = true
	case g.session.Exclude != nil:
		g.overflow = now
	}
}

// liftExclusions lets the source deliver the keys that are below their limit again.
func (g *queueGate) liftExclusions(now time.Time) {
	before := len(g.excluded)
	g.excluded = slices.DeleteFunc(g.excluded, func(s *scope) bool {
		s.excluded = s.paused || !s.limit.unlimited() && (s.waiters > 0 || s.full(1, now))
		return !s.excluded
	})
	g.announce = g.announce || len(g.excluded) != before
}

// announceExclusions passes the exclusions to the source if they have changed.
func (g *queueGate) announceExclusions() {
	if !g.announce || g.session.Exclude == nil {
		return
	}
	g.announce = false
	var all []hook.Exclusion
	for _, s := range g.excluded {
		header := s.by.header()
		i := slices.IndexFunc(all, func(e hook.Exclusion) bool { return e.Header == header })
		if i < 0 {
			i = len(all)
			all = append(all, hook.Exclusion{Header: header})
		}
		all[i].Values = append(all[i].Values, s.key)
	}
	g.session.Exclude(all)
}

// adjustThrottle bounds the claims of a queue table while a limit on the whole queue binds. A
// claimed row that waited in the process would lose an attempt in a crash.
func (g *queueGate) adjustThrottle(now time.Time) {
	bound := hook.NoThrottle
	whole := g.scopes[scopeKey{}]
	switch {
	case g.session.Exclude == nil || len(g.rules.fields) == 0:
	case g.err() != nil:
		bound = 0
	case whole != nil && whole.binding(now):
		permits := min(whole.permits(now), g.member.Workers) + min(whole.morePermits, g.member.Workers)
		arriving := int(whole.limit.Rate * claimLead.Seconds())
		messages := min(whole.messages(now), maxAmount) + min(min(whole.moreTokens, maxAmount)+arriving, maxAmount)
		bound = whole.running*g.member.Batch + min(permits*g.member.Batch, messages)
	}
	if bound != g.throttle {
		g.throttle = bound
		g.member.Throttle(bound)
	}
}
