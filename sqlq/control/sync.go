package control

import (
	"cmp"
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file leases permits and takes tokens for a gate, and returns those that it does not use.

const (
	sweepEvery   = time.Minute
	closeTimeout = 2 * time.Second
	// callTimeout is how long the database may take before it counts as unavailable.
	callTimeout = 5 * time.Second
)

// syncNow asks for a sync of s without delay. The caller holds mu.
func (g *queueGate) syncNow(s *scope) {
	s.due = time.Time{}
	g.wake()
}

// syncBy asks for a sync of s at the given time, unless one is due earlier. The caller holds mu.
func (g *queueGate) syncBy(s *scope, due time.Time) {
	if due.Before(s.due) {
		s.due = due
		g.wake()
	}
}

func (g *queueGate) wake() {
	select {
	case g.kick <- struct{}{}:
	default:
	}
}

// run synchronizes the scopes until ctx ends, and then returns their unused permits.
func (g *queueGate) run(ctx context.Context) {
	defer close(g.stopped)
	defer g.leave()
	timer := time.NewTimer(0)
	defer timer.Stop()
	var sweeping sync.WaitGroup
	defer sweeping.Wait()
	startSweeping := sync.OnceFunc(func() { sweeping.Go(func() { g.sweep(ctx) }) })
	for conflicts := 0; ctx.Err() == nil; {
		due, next := g.dueScopes(time.Now())
		if len(due) == 0 {
			timer.Reset(time.Until(next))
			select {
			case <-timer.C:
			case <-g.kick:
			case <-ctx.Done():
			}
			continue
		}
		call, end := database.Admit(ctx, g.control.store.DB, g.syncClass(), g.control.store.Name, callTimeout)
		complete, err := g.sync(call, due)
		end()
		startSweeping()
		if ctx.Err() != nil {
			return
		}
		g.report(&g.syncErr, err)
		switch {
		case err != nil:
			ctxtime.Sleep(ctx, tick)
		case complete:
			conflicts = 0
		default:
			conflicts = min(conflicts+1, 20)
			ctxtime.Sleep(ctx, rand.N(time.Duration(conflicts)*time.Millisecond))
		}
	}
}

// syncClass returns the class of the next sync. Handlers that hold permits are cancelled if it is late.
func (g *queueGate) syncClass() admission.Class {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, s := range g.scopes {
		if s.leased() {
			return admission.Lease
		}
	}
	return admission.Claim
}

// sweep deletes expired rows until ctx ends. It has its own goroutine, because many keys make it too
// slow to run between renewals.
func (g *queueGate) sweep(ctx context.Context) {
	chore.Chore{
		Every: sweepEvery, AtStart: true, Logger: g.member.Logger, Name: "deleting expired usage of limits", Effect: "the control table grows",
	}.Run(ctx, func(ctx context.Context, _ *chore.Round) error {
		ctx, leave := database.Admit(ctx, g.control.store.DB, admission.Purge, g.control.store.Name, 0)
		defer leave()
		ctx, cancel := context.WithTimeout(ctx, sweepEvery)
		defer cancel()
		return g.control.store.sweep(ctx, g.queueID)
	})
}

// dueScopes forgets unused scopes. It returns up to maxIDs scopes that need a sync, and when the
// next of the others does.
func (g *queueGate) dueScopes(now time.Time) (due []*scope, next time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	next = now.Add(time.Hour)
	var returning []*scope
	for k, s := range g.scopes {
		if !s.due.After(now) && s.maySkipSync(g.control.lease, now) {
			s.due = now.Add(min(slowTick, g.control.lease/8))
		}
		switch {
		case s.unused(now) && g.syncErr == nil:
			delete(g.scopes, k)
		case !s.due.After(now) || g.syncErr != nil:
			due = append(due, s)
		default:
			if s.returning {
				returning = append(returning, s)
			}
			if s.due.Before(next) {
				next = s.due
			}
		}
	}
	if len(due) > 0 {
		due = append(due, returning...)
	}
	if len(g.scopes) == 0 {
		g.adjustThrottle(now)
	}
	if len(due) > maxIDs { // renewals go first, so that new keys cannot crowd them out
		slices.SortFunc(due, func(a, b *scope) int { return a.urgency().Compare(b.urgency()) })
	}
	return due[:min(len(due), maxIDs)], next
}

// urgency orders scopes when there are more than one sync can take.
func (s *scope) urgency() time.Time {
	if s.stored != (holder{}) {
		return s.written
	}
	return s.due.AddDate(9999, 0, 0)
}

// sync reads the scopes' rows and stores their changes. It reports false if another process has
// changed some row in between; those scopes stay due.
func (g *queueGate) sync(ctx context.Context, scopes []*scope) (complete bool, err error) {
	ids := make([]string, 0, 2*len(scopes))
	g.mu.Lock()
	for _, s := range scopes {
		ids = append(ids, s.id)
		if s.takesTurns() {
			ids = append(ids, s.turnID())
		}
	}
	g.mu.Unlock()
	began := time.Now()
	snap, err := g.control.store.read(ctx, g.queueID, ids...)
	if err != nil {
		return false, err
	}
	plans, changes, err := g.plan(scopes, snap)
	if err == nil && len(changes) > 0 {
		err = g.control.store.swap(ctx, changes)
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.revokeExpired(now)
	g.hasSynced = g.hasSynced || err == nil && len(changes) > 0
	complete = true
	for i := range plans {
		p := &plans[i]
		p.scope.conflicted = p.change != nil && !p.change.applied
		switch {
		case err != nil:
			p.scope.tokens = 0 // they may have been returned
		case !p.scope.conflicted:
			p.scope.apply(p, g.control.lease, began, now)
			if p.scope.full(1, now) {
				p.scope.markFull(now)
			}
		default:
			complete = false
			if r := p.change.renewal; r != nil && r.applied {
				p.scope.stored = r.to
				p.scope.extendLease(p.lease, began)
			}
		}
	}
	g.armWatchdog()
	g.dispatch(now)
	return complete, err
}

func (g *queueGate) plan(scopes []*scope, snap snapshot) (plans []plan, changes []*change, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.latency = database.Line(g.control.store.DB).Latency()
	demands := make(map[*scope]demand)
	for _, p := range g.waiting {
		for _, n := range p.needs {
			demands[n.scope] = append(demands[n.scope], n.messages)
			if n.scope.full(n.messages, now) { // the permits of later scopes would stay unused
				break
			}
		}
	}
	for _, s := range scopes {
		if demands[s] == nil && now.Before(s.expectedUntil) {
			demands[s] = demand{s.expected}
		}
		was := snap.rows[s.id]
		key := text(s.key[:min(len(s.key), maxKeyLength)])
		state := usageState{By: text(s.by), Key: key}
		var turn turnState
		turnID := s.turnID()
		if err := cmp.Or(g.control.store.decode(s.id, was, &state), g.control.store.decode(turnID, snap.rows[turnID], &turn)); err != nil {
			return nil, nil, err
		}
		state.rewind(snap, &s.limit, g.member.Batch)
		turn.rewind(snap)
		s.blockedSince -= snap.setBackSince(s.blockedSince)
		p, store := s.plan(&state, g, demands[s], s.yields(&turn, g.id, snap.now), now, snap.now)
		if s.restoreKey(&state, key) || store {
			state.recordDebt(snap.now)
			p.change = &change{parent: g.queueID, id: s.id, from: was.revision, expires: state.expires(), renewal: p.renewal}
			if p.change.expires > snap.now || was.revision == 0 {
				encoded, err := json.Marshal(state)
				if err != nil {
					return nil, nil, err
				}
				p.change.state = string(encoded)
			}
			changes = append(changes, p.change)
		}
		if s.takesTurns() {
			if c, err := s.planTurn(&turn, g, &p, snap); err != nil {
				return nil, nil, err
			} else if c != nil {
				changes = append(changes, c)
			}
		}
		plans = append(plans, p)
	}
	return plans, changes, nil
}

// armWatchdog schedules revokeExpired for the first lease that ends. It needs its own timer,
// because a sync may be blocked. The caller holds mu.
func (g *queueGate) armWatchdog() {
	if g.watchdog != nil {
		g.watchdog.Stop()
	}
	var first time.Time
	for _, s := range g.scopes {
		if s.leased() && (first.IsZero() || s.validUntil.Before(first)) {
			first = s.validUntil
		}
	}
	if !first.IsZero() {
		g.watchdog = time.AfterFunc(time.Until(first), func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.revokeExpired(time.Now())
			g.armWatchdog()
		})
	}
}

// leased reports whether the scope relies on a lease.
func (s *scope) leased() bool {
	return s.limit.Concurrency > 0 && s.stored.Held > 0 && !s.validUntil.IsZero()
}

// revokeExpired cancels the handlers whose lease could not be renewed. The caller holds mu.
func (g *queueGate) revokeExpired(now time.Time) {
	for _, s := range g.scopes {
		if !s.leased() || now.Before(s.validUntil) {
			continue
		}
		s.allowed = 0
		s.validUntil = time.Time{}
		s.written = time.Time{}
		if s.running > 0 {
			g.member.Logger.Warn("concurrency permits lost: cancelling handlers", "limit", s.limit.String(), "handlers", s.running,
				"hint", "check the control database and its connection pool, or raise control.Options.Lease")
		}
		for _, p := range g.passes {
			if !p.holding || !slices.ContainsFunc(p.needs, func(n need) bool { return n.scope == s }) {
				continue
			}
			p.lost = true
			for i, d := range p.batch {
				if p.decisions[i].Kind == hook.Admitted {
					g.member.Revoke(d)
				}
			}
		}
	}
}

// report records the result of a call in *last, which is pollErr or syncErr, and logs the start and
// the end of an outage.
func (g *queueGate) report(last *error, err error) {
	g.mu.Lock()
	before := g.err()
	*last = err
	after := g.err()
	now := time.Now()
	began := g.failing
	if before == nil && after != nil {
		g.failing = now
	}
	if before != nil || after != nil {
		g.dispatch(now)
	}
	limited := len(g.rules.fields) > 0
	g.mu.Unlock()
	switch {
	case !limited: // the poller logs once for all queues
	case before == nil && after != nil:
		g.member.Logger.Warn("limited queue waiting: control database unavailable", "error", after)
	case before != nil && after == nil:
		g.member.Logger.Info("limited queue continues: control database recovered", "after", now.Sub(began))
	}
}

// leave returns all permits except those of handlers that outlived the drain. If it fails, they
// return when their lease ends.
func (g *queueGate) leave() {
	ctx, cancel := context.WithTimeout(g.values, closeTimeout)
	defer cancel()
	g.mu.Lock()
	var scopes []*scope
	for _, s := range g.scopes {
		s.peak = 0
		s.started = 0
		s.used = time.Time{}
		s.expectedUntil = time.Time{}
		scopes = append(scopes, s)
	}
	g.mu.Unlock()
	for part := range slices.Chunk(scopes, maxIDs) {
		var complete bool
		var err error
		for !complete && err == nil {
			complete, err = g.sync(ctx, part)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	clear(g.scopes)
	g.armWatchdog()
}
