package control

import (
	"slices"

	"github.com/settlemq/settle/internal/hook"
)

// This file makes a gate obey the pauses of single keys. A paused key has an additional scope that is always
// full, so its messages are skipped, deferred or held like those of a key at its limit. That scope has no limit
// and is never synchronized, so a pause needs no write and lasts through an outage. The caller of each method
// holds the gate's mutex.

// setKeyPauses replaces the paused keys.
func (g *queueGate) setKeyPauses(all []KeyPause) {
	before := g.paused
	g.paused = make(map[scopeKey]*scope, len(all))
	g.pausedFields = nil
	for _, p := range all {
		k := scopeKey{p.By, p.Key}
		if g.paused[k] = before[k]; before[k] == nil {
			g.paused[k] = &scope{scopeKey: k, paused: true}
		}
		if !slices.Contains(g.pausedFields, p.By) {
			g.pausedFields = append(g.pausedFields, p.By)
		}
	}
	for k, s := range before {
		s.paused = g.paused[k] != nil
	}
}

// pausedScope returns the scope of a paused key among the deliveries that are not deferred, or nil.
func (p *pass) pausedScope() *scope {
	for _, by := range p.gate.pausedFields {
		for i, d := range p.batch {
			if s := p.gate.paused[scopeKey{by, by.keyOf(d)}]; s != nil && p.decisions[i].Kind == hook.Admitted {
				return s
			}
		}
	}
	return nil
}
