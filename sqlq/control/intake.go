package control

import (
	"slices"
	"time"

	"github.com/settlemq/settle/internal/gate"
)

// This file keeps a source from delivering messages that could not start. The caller of each method
// holds the gate's mutex.

// maxExcluded bounds the size of a source's claim statement. Further keys are deferred with a delay.
const maxExcluded = 200

// exclude makes the source skip the messages of a key that has reached its limit.
func (g *queueGate) exclude(s *scope) {
	if !s.excluded && len(g.excluded) < maxExcluded {
		s.excluded, s.deferredAfterwards = true, 0
		g.excluded = append(g.excluded, s)
		g.announceExclusions()
	}
}

// liftExclusions lets the source deliver the keys that are below their limit again.
func (g *queueGate) liftExclusions(now time.Time) {
	before := len(g.excluded)
	g.excluded = slices.DeleteFunc(g.excluded, func(s *scope) bool {
		s.excluded = !s.limit.unlimited() && (s.waiters > 0 || s.full(1, now))
		return !s.excluded
	})
	if len(g.excluded) != before {
		g.announceExclusions()
	}
}

func (g *queueGate) announceExclusions() {
	if g.session.Exclude == nil {
		return
	}
	var all []gate.Exclusion
	for _, s := range g.excluded {
		header := s.by.header()
		i := slices.IndexFunc(all, func(e gate.Exclusion) bool { return e.Header == header })
		if i < 0 {
			i, all = len(all), append(all, gate.Exclusion{Header: header})
		}
		all[i].Values = append(all[i].Values, s.key)
	}
	g.session.Exclude(all)
}

// adjustThrottle bounds the claims of a queue table while a limit on the whole queue binds. A
// claimed row that waited in the process would lose an attempt in a crash.
func (g *queueGate) adjustThrottle(now time.Time) {
	bound := gate.NoThrottle
	whole := g.scopes[scopeKey{}]
	switch {
	case g.session.Exclude == nil || len(g.rules.fields) == 0:
	case g.err() != nil:
		bound = 0
	case whole != nil && whole.binding(now):
		permits := min(whole.permits(now), g.member.Workers) + min(whole.morePermits, g.member.Workers)
		messages := min(whole.messages(now), maxAmount) + min(whole.moreTokens, maxAmount)
		bound = whole.running*g.member.Batch + min(permits*g.member.Batch, messages)
	}
	if bound != g.throttle {
		g.throttle = bound
		g.member.Throttle(bound)
	}
}
