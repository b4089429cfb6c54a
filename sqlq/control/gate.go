package control

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file admits deliveries from the permits and tokens that the process has. sync.go gets them.

const (
	// maxWait is how long a worker waits for a limit before its message is deferred, where deferring
	// lets other messages go ahead.
	maxWait = 500 * time.Millisecond
	// maxHold is the age at which any waiting message is deferred. A broker would otherwise take it back
	// after its own timeout, 30 minutes on RabbitMQ, and count an attempt.
	maxHold = 10 * time.Minute
)

// queueGate implements hook.Gate for one subscription.
type queueGate struct {
	control *Control
	member  hook.GateMember[*settle.Delivery]
	id      string // the holder id
	queueID string // the id of the queue's row, and the parent of its usage rows
	kick    chan struct{}
	stop    context.CancelFunc
	stopped chan struct{}

	activity   activity
	values     hook.RunValues // of Run, which may select a tenant
	invalidRow *symptom.Reporter
	closed     bool // guarded by reports.mu

	plainID       string // the id of the row of the queue's plain name, unless that is its control name
	plainRevision int64  // of that row, when takePending last read it

	// mu guards the fields below, and all scopes and passes. The member's functions are called with
	// it held.
	mu        sync.Mutex
	loaded    bool  // state has been read
	revision  int64 // summed over state.ids()
	state     queueState
	rules     rules
	session   hook.GateSession
	scopes    map[scopeKey]*scope
	passes    []*pass
	waiting   []*pass // in order of arrival
	holding   int     // passes that have started
	excluded  []*scope
	announce  bool      // the source does not know the current exclusions
	overflow  time.Time // when a key last could not be excluded
	contested time.Time // when this process and another last wanted the same permit
	throttle  int
	latency   time.Duration // of the database, as of the last read
	watchdog  *time.Timer
	pollErr   error
	syncErr   error
	hasSynced bool      // a sync has written its changes
	failing   time.Time // when the current outage began

	paused       map[scopeKey]*scope // see gate_paused.go
	pausedFields []By
}

// Join implements [settle.Control]. Only the runtime calls it.
func (c *Control) Join(ctx context.Context, m hook.GateMember[*settle.Delivery]) (hook.Gate[*settle.Delivery], error) {
	logs.Inherit(ctx, c.logger)
	if c.invalid != nil {
		return nil, c.invalid
	}
	g := &queueGate{
		control: c, member: m, id: schema.NewID(), queueID: digest(m.Queue), throttle: hook.NoThrottle,
		kick: make(chan struct{}, 1), stopped: make(chan struct{}), scopes: make(map[scopeKey]*scope),
		invalidRow: symptom.NewReporter(ctx),
	}
	if sub, ok := m.Subscription.(*settle.Subscription); ok {
		if plain := plainName(sub.Status().Place); plain != m.Queue {
			g.plainID = digest(plain)
		}
	}
	former, snap, err := c.register(ctx, m, g.plainID)
	if err != nil && !isInvalidRow(err) { // load reports an invalid row
		return nil, err
	}
	g.state = queueState{Name: text(m.Queue), Former: former}
	if err := g.takePending(ctx, snap); err != nil {
		return nil, err
	}
	if g.plainRevision != 0 { // this process or another may have moved changes to the queue's row
		if snap, _, err = c.store.readLatest(ctx, queuesParent); err != nil {
			return nil, err
		}
	}
	if err := c.apply(ctx, snap, g); err != nil {
		return nil, err
	}
	c.recordSource(ctx, g)
	g.activity.unhandled = make(map[string]time.Time)
	g.values = hook.RunValuesOf(ctx)
	c.reports.track(g, true)
	running, stop := context.WithCancel(g.values)
	g.stop = stop
	go g.run(running)
	c.poller.add(c, g)
	return g, nil
}

func (g *queueGate) Use(s hook.GateSession) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.session = s
	g.announce = true
	g.dispatch(time.Now())
}

func (g *queueGate) Pass() hook.Pass[*settle.Delivery] {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := &pass{gate: g, decided: make(chan struct{}, 1)}
	g.passes = append(g.passes, p)
	return p
}

func (g *queueGate) Status() hook.GateStatus {
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.err(); err != nil && len(g.rules.fields) > 0 {
		err = &waitError{err}
		if g.staysReady() {
			err = symptom.Tolerate(err)
		}
		return hook.GateStatus{Limited: true, Err: err, Since: g.failing}
	}
	now := time.Now()
	whole := g.scopes[scopeKey{}]
	blocked := slices.ContainsFunc(g.waiting, func(p *pass) bool { return p.blocker(now) != nil })
	limited := blocked || len(g.excluded) > 0 || whole != nil && whole.full(1, now)
	return hook.GateStatus{Limited: limited, TooManyKeys: now.Sub(g.overflow) < overflowLasts}
}

// staysReady reports whether the queue's failure leaves the process ready. It is false during an outage,
// and if the account has never been able to write. The caller holds mu.
func (g *queueGate) staysReady() bool {
	if g.control.poller.unreachable.Load() {
		return false
	}
	return g.syncErr == nil || g.hasSynced || isInvalidRow(g.syncErr) || g.control.store.DB.Refuses(g.syncErr)
}

// waitError is the status of a limited queue whose control table is unavailable.
type waitError struct{ error }

func (e *waitError) Error() string { return "waiting for the control database: " + e.error.Error() }

func (e *waitError) Unwrap() error { return e.error }

func (g *queueGate) Close() {
	g.control.poller.remove(g)
	g.control.reports.track(g, false)
	g.stop()
	<-g.stopped
	g.invalidRow.Set()
}

// err returns why no permits can be had. The caller holds mu.
func (g *queueGate) err() error {
	if g.syncErr != nil {
		return g.syncErr
	}
	return g.pollErr
}

// pass implements hook.Pass.
type pass struct {
	gate      *queueGate
	decided   chan struct{} // receives a token when the pass stops waiting
	batch     []*settle.Delivery
	decisions []hook.Decision
	needs     []need // of the admitted part of batch
	received  time.Time
	since     time.Time // when it began to wait
	holding   bool
	lost      bool // the lease of a permit has expired
	used      bool // Release has work to do; only the worker accesses it
}

// need is the number of messages that a handler call has in a scope.
type need struct {
	scope    *scope
	messages int
}

func (p *pass) Acquire(ctx context.Context, batch []*settle.Delivery, received time.Time) []hook.Decision {
	g := p.gate
	g.mu.Lock()
	p.decisions = append(p.decisions[:0], make([]hook.Decision, len(batch))...)
	if len(g.rules.fields)+len(g.paused) == 0 {
		g.mu.Unlock()
		return p.decisions
	}
	now := time.Now()
	p.batch = append(p.batch[:0], batch...)
	p.received = received
	p.since = now
	p.used = true
	p.findNeeds()
	if p.start(now) {
		g.adjustThrottle(now)
		g.mu.Unlock()
		return p.decisions
	}
	p.addWaiter(1)
	g.waiting = append(g.waiting, p)
	g.dispatch(now)
	g.mu.Unlock()

	select {
	case <-p.decided:
	case <-ctx.Done():
		p.abandon()
	}
	return p.decisions
}

// abandon stops waiting, unless the pass has just been decided.
func (p *pass) abandon() {
	g := p.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.waiting, p)
	if i < 0 {
		<-p.decided
		return
	}
	g.waiting = slices.Delete(g.waiting, i, i+1)
	p.addWaiter(-1)
	for i := range p.decisions {
		if p.decisions[i].Kind == hook.Admitted {
			p.decisions[i].Kind = hook.Abandoned
		}
	}
}

func (p *pass) Holds() (permit, lost bool) {
	if !p.used {
		return false, false
	}
	p.gate.mu.Lock()
	defer p.gate.mu.Unlock()
	for _, n := range p.needs {
		if s := n.scope; p.holding && s.limit.Concurrency > 0 {
			// After the process was frozen, the watchdog may not have run yet.
			permit = true
			lost = lost || p.lost || s.leased() && time.Now().After(s.validUntil)
		}
	}
	return permit, lost
}

func (p *pass) Release() {
	if !p.used {
		return
	}
	g := p.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range p.needs {
		if p.holding {
			g.release(n.scope)
		}
	}
	if p.holding {
		g.holding--
	}
	clear(p.batch)
	clear(p.needs)
	p.batch = p.batch[:0]
	p.needs = p.needs[:0]
	p.holding = false
	p.lost = false
	p.used = false
	if len(g.waiting) > 0 || len(g.excluded) > 0 || g.throttle != hook.NoThrottle {
		g.dispatch(time.Now())
	}
}

// release frees a permit of s, and returns it early if another process may need it. The caller holds mu.
func (g *queueGate) release(s *scope) {
	switch s.running--; {
	case s.limit.Concurrency == 0:
	case s.running >= s.allowed: // another process waits for it
		g.syncNow(s)
	case s.by != ByQueue && s.running+s.waiters+s.morePermits == 0 && g.competes(time.Now()):
		s.peak = 0
		s.returning = true
		g.syncBy(s, time.Now().Add(returnAfter))
	}
}

// competes reports whether the keys of the queue have recently moved between processes. The caller
// holds mu.
func (g *queueGate) competes(now time.Time) bool { return now.Sub(g.contested) < contestLasts }

// findNeeds lists the scopes of the deliveries that are not deferred. All processes acquire scopes in
// this order, with the whole queue last, so none waits for another in a cycle.
func (p *pass) findNeeds() {
	g := p.gate
	p.needs = p.needs[:0]
	// A pause may last for days, so its messages must not reserve permits or tokens of other scopes.
	if s := p.pausedScope(); s != nil {
		p.needs = append(p.needs, need{s, 1})
		return
	}
	for i, d := range p.batch {
		if p.decisions[i].Kind != hook.Admitted {
			continue
		}
		for _, by := range g.rules.fields {
			s := g.scope(scopeKey{by, by.keyOf(d)})
			if s == nil {
				continue
			}
			if at := slices.IndexFunc(p.needs, func(n need) bool { return n.scope == s }); at >= 0 {
				p.needs[at].messages++
			} else {
				p.needs = append(p.needs, need{s, 1})
			}
		}
	}
	slices.SortFunc(p.needs, func(a, b need) int {
		return cmp.Or(cmp.Compare(b.scope.by, a.scope.by), cmp.Compare(a.scope.key, b.scope.key))
	})
}

// scope returns the scope of a key, or nil if it has no limit. The caller holds mu.
func (g *queueGate) scope(k scopeKey) *scope {
	s := g.scopes[k]
	if s == nil {
		limit := g.rules.of(k)
		if limit.unlimited() {
			return nil
		}
		s = &scope{scopeKey: k, id: digest(string(k.by), k.key), limit: limit}
		g.scopes[k] = s
	}
	if s.limit.unlimited() {
		return nil
	}
	return s
}

func (p *pass) addWaiter(n int) {
	for _, need := range p.needs {
		need.scope.waiters += n
	}
}

// start takes a permit and the tokens in every scope, or in none.
func (p *pass) start(now time.Time) bool {
	for _, n := range p.needs {
		n.scope.used = now
		if !n.scope.admits(n.messages, now) || p.gate.err() != nil {
			return false
		}
	}
	for _, n := range p.needs {
		s := n.scope
		s.running++
		s.expectedUntil = time.Time{}
		s.peak = max(s.peak, s.running)
		s.started += n.messages
		if s.limit.Rate > 0 {
			s.tokens -= n.messages
		}
		if s.needsRefill() {
			p.gate.syncNow(s)
		}
	}
	p.holding = true
	p.gate.holding++
	return true
}

// blocker returns the first scope whose limit is reached, or nil.
func (p *pass) blocker(now time.Time) *scope {
	for _, n := range p.needs {
		if n.scope.full(n.messages, now) {
			return n.scope
		}
	}
	return nil
}

// dispatch starts or defers the waiting passes that it can, and tells the source what to receive.
// The caller holds mu.
func (g *queueGate) dispatch(now time.Time) {
	var decided []*pass
	patient := 0 // workers that wait for a key
	g.waiting = slices.DeleteFunc(g.waiting, func(p *pass) bool {
		p.addWaiter(-1)
		if g.decide(p, &patient, now) {
			decided = append(decided, p)
			return true
		}
		p.addWaiter(1)
		return false
	})
	g.liftExclusions(now)
	g.announceExclusions()
	g.adjustThrottle(now)
	for _, p := range decided { // last, so that the source does not return a deferred message again
		p.decided <- struct{}{}
	}
}

// mayWait returns how many workers may wait for keys, so that the others can reach the messages of
// other keys. That is half of them. If s stays at its limit and the source cannot skip it, one worker
// also stays free: short waits would otherwise hold the whole queue to the pace of the limited keys.
func (g *queueGate) mayWait(s *scope, now time.Time) int {
	half := g.member.Workers / 2
	if s.excluded && g.session.Exclude != nil || now.Sub(s.fullSince) < maxWait {
		return half
	}
	return min(half, g.member.Workers-g.holding-1)
}

// decide reports whether p has stopped waiting.
func (g *queueGate) decide(p *pass, patient *int, now time.Time) bool {
	for !p.start(now) {
		s := p.blocker(now)
		if (s != nil || g.err() != nil) && now.Sub(p.received) >= maxHold && !g.session.Ordered {
			p.deferAll(time.Second)
			return true
		}
		if s == nil || g.err() != nil && !s.paused {
			return g.request(p, now)
		}
		keyed := s.by != ByQueue
		late := s.paused || now.Sub(p.since) >= maxWait
		s.markFull(now)
		if keyed {
			g.exclude(s, now)
		}
		if s.due.Sub(now) > 2*tick {
			s.due = onTick(now.Add(tick))
			g.wake()
		}
		// Another process has the key, and returns it when its handler ends. Poll with exponential backoff.
		if keyed && s.permits(now)+s.morePermits+s.running == 0 {
			g.syncBy(s, now.Add(max(2*returnAfter, now.Sub(p.since))))
		}
		switch {
		case g.session.Impatient:
		case g.session.Ordered, !keyed && (!late || g.session.Exclude == nil):
			return false
		case keyed && !late && *patient < g.mayWait(s, now):
			*patient++
			return false
		}
		g.deferScope(p, s)
	}
	return true
}

// request asks for the permits and tokens that p lacks, and reports whether p has stopped waiting. An
// impatient pass is deferred, and leaves its demand behind for its redelivery.
func (g *queueGate) request(p *pass, now time.Time) bool {
	for _, n := range p.needs {
		if g.session.Impatient {
			n.scope.expected = n.messages
			n.scope.expectedUntil = now.Add(time.Second)
		}
		if !n.scope.admits(n.messages, now) {
			g.syncNow(n.scope)
		}
	}
	switch {
	case !g.session.Impatient:
		return false
	case g.err() != nil:
		p.deferAll(time.Second)
	default:
		p.deferAll(0)
	}
	return true
}

func (p *pass) deferAll(delay time.Duration) {
	for i := range p.decisions {
		p.decisions[i] = hook.Decision{Kind: hook.Deferred, Delay: delay}
	}
}

// deferScope defers the deliveries of p that belong to s.
func (g *queueGate) deferScope(p *pass, s *scope) {
	for i, d := range p.batch {
		if p.decisions[i].Kind != hook.Admitted || s.by.keyOf(d) != s.key {
			continue
		}
		p.decisions[i] = hook.Decision{Kind: hook.Deferred}
		// A message keeps its position if the source will not return it again for now. One that keeps
		// returning excluded messages gets a delay as well.
		s.deferredAfterwards++
		skipped := s.excluded && s.deferredAfterwards <= 4*g.member.Workers*g.member.Batch
		if g.session.Exclude == nil || s.by != ByQueue && !skipped {
			p.decisions[i].Delay = time.Second + rand.N(time.Second)
		}
	}
	p.findNeeds()
}
