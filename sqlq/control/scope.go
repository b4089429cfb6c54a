package control

import (
	"math"
	"time"
)

const (
	// tick is how often a scope is synchronized while it has waiters or unused permits.
	tick = 100 * time.Millisecond
	// slowTick is the same for any other scope, and how often the reported usage is refreshed.
	slowTick = 500 * time.Millisecond
	// minRefill is the shortest wait for tokens, which bounds the load on the database.
	minRefill = 10 * time.Millisecond
	// tokenTTL is how long a process may use the tokens that it has taken.
	tokenTTL = 250 * time.Millisecond
	// maxCredit is how late a backlogged process may come for tokens without losing any. It covers
	// the round trips of a refill, and counts toward tokenTTL.
	maxCredit = 150 * time.Millisecond
	// minTurn is how long a process keeps a scarce permit before it yields to another.
	minTurn = 500 * time.Millisecond
	// returnAfter is how long the last permit of a key may stay idle while processes compete for keys.
	// The sync for the next message usually comes first, and returns it.
	returnAfter = 5 * time.Millisecond
	// contestLasts is how long processes are assumed to compete after one had to wait for another.
	contestLasts = 30 * time.Second
)

// scope is one subscription's part of one limit and key. The gate's mutex guards it.
type scope struct {
	scopeKey
	id    string
	limit Limit

	paused bool // see gate_paused.go

	running int // handlers that hold a permit
	waiters int // passes that wait for this scope or another
	peak    int // the most running since the last sync
	started int // messages since the last sync

	used time.Time // when a message last needed the scope

	expected      int // messages of a deferred pass that is about to be redelivered
	expectedUntil time.Time

	allowed    int       // leased permits that may be used
	validUntil time.Time // when the lease must be assumed lost
	turn       time.Time // when allowed last rose from zero
	returning  bool      // any sync should return the idle permits
	stored     holder    // as last written
	written    time.Time

	tokens      int
	tokensUntil time.Time

	blockedSince int64 // when it began to wait for tokens or for a write, by the database's clock
	conflicted   bool  // the last write lost its compare-and-swap
	reserved     bool  // it may own the turnState

	// The results of the last sync: how many permits and tokens could be had in addition.
	synced             bool
	morePermits        int
	moreTokens         int
	due                time.Time // of the next sync
	lastFull           time.Time
	fullSince          time.Time // since when the limit has been reached at least once a second
	excluded           bool
	deferredAfterwards int // messages deferred since the scope was excluded
}

// permits returns the number of handlers that can start without a sync.
func (s *scope) permits(now time.Time) int {
	switch {
	case s.limit.Concurrency == 0:
		return math.MaxInt32
	case now.After(s.validUntil):
		return 0
	}
	return max(0, min(s.allowed, s.limit.Concurrency)-s.running)
}

// messages returns the number of messages that can start without a sync.
func (s *scope) messages(now time.Time) int {
	switch {
	case s.limit.Rate == 0:
		return math.MaxInt32
	case now.After(s.tokensUntil):
		return 0
	}
	return s.tokens
}

// admits reports whether a handler with n messages can start now.
func (s *scope) admits(n int, now time.Time) bool {
	return !s.paused && s.permits(now) > 0 && s.messages(now) >= n
}

// full reports whether the limit is known to be reached for a handler with n messages.
func (s *scope) full(n int, now time.Time) bool {
	if !s.synced {
		return s.paused
	}
	local := s.messages(now)
	return s.permits(now)+s.morePermits == 0 || local < n && s.moreTokens < min(n-local, s.limit.burst())
}

// unused reports whether the scope can be forgotten.
func (s *scope) unused(now time.Time) bool {
	return s.running+s.waiters+s.allowed+s.tokens == 0 && s.stored == holder{} && !s.excluded && !s.reserved && !s.binding(now) &&
		now.After(s.expectedUntil)
}

// binding reports whether a limit on the whole queue was reached recently.
func (s *scope) binding(now time.Time) bool {
	return s.by == ByQueue && !s.limit.unlimited() && s.recentlyFull(now)
}

func (s *scope) recentlyFull(now time.Time) bool { return now.Sub(s.lastFull) < time.Second }

// markFull records that the limit is reached.
func (s *scope) markFull(now time.Time) {
	if !s.recentlyFull(now) {
		s.fullSince = now
	}
	s.lastFull = now
}

// demand is what the waiters need from a scope: permits, and the tokens for each of them.
type demand []int

// plan is the outcome of a sync for one scope, which applies once its change is stored.
type plan struct {
	scope       *scope
	change      *change       // nil: nothing to store
	renewal     *renewal      // the fallback of change; may be nil
	lease       time.Duration // of the holder in change
	stored      holder
	allowed     int
	tokens      int // to add to those of the scope
	morePermits int
	moreTokens  int
	refill      time.Duration // from the read until the waiters can have tokens; 0: they need none
	credit      time.Duration // the age of the oldest token
	spare       int           // the scope's tokens, if they are spare ones
	plenty      bool          // the scope keeps a permit for each worker
	starved     bool          // waiters get no token
}

// plan decides how many permits and tokens the scope should have, and records that in u. It reports
// whether u must be stored. Anything that the scope gives up is removed immediately, because other
// processes may use it as soon as u is stored. With yield, the scope takes no tokens.
func (s *scope) plan(u *usageState, g *queueGate, need demand, yield bool, now time.Time, dbNow int64) (p plan, store bool) {
	p = plan{scope: s, lease: g.lease(), morePermits: math.MaxInt32, moreTokens: math.MaxInt32}
	u.expire(dbNow)
	was := u.Holders[g.id]
	startable := len(need)
	if s.limit.Concurrency > 0 {
		most, contended := u.share(g.id, s.limit.Concurrency, s.allowed == 0 || now.Sub(s.turn) >= minTurn, dbNow)
		want := s.running + len(need)
		if contended || want > most && most < s.limit.Concurrency {
			g.contested = now
		}
		if !contended { // keep recently used permits, and more if there are plenty
			want = max(want, s.peak)
			ahead := 2 * want
			p.plenty = most/2 >= g.member.Workers && s.recentlyUsed(now) && !g.competes(now) && (s.by == ByQueue || s.by == ByType)
			if p.plenty || want > 0 && most/2 >= g.member.Workers {
				ahead = g.member.Workers
			}
			want = max(want, min(ahead, g.member.Workers, most/2))
			if s.started > 0 && !g.competes(now) { // each change would leave a dead row version
				want = max(want, s.allowed)
			}
		}
		p.allowed = min(want, most)
		p.morePermits = max(0, most-max(p.allowed, s.running))
		startable = min(startable, max(0, p.allowed-s.running))
	}
	s.allowed = min(s.allowed, p.allowed)
	s.returning = false
	if s.limit.Rate > 0 {
		if g.slow() && startable > s.limit.burst() { // the backlog has outlasted the last sync, and gets maxCredit
			s.markFull(now)
		}
		store = s.planTokens(u, &p, need[:startable], yield, now, dbNow)
	} else {
		s.tokens = 0
	}
	store = store || u.rewound
	age := now.Sub(s.written)
	// On a slow database, a write that no message waits for would defeat the swaps that take tokens.
	if g.slow() && s.limit.Rate > 0 && s.limit.Concurrency == 0 && len(need) == 0 && age < g.control.lease/2 {
		s.tokens = 0
		p.tokens = 0
		p.spare = 0
		p.stored = was
		return p, false
	}

	next := holder{Held: max(p.allowed, s.running), Running: s.running, Waiting: len(need) - startable, Spare: p.spare}
	if next.Held == 0 && next.Waiting > 0 {
		if next.Since = was.Since; next.Since == 0 {
			next.Since = dbNow
		}
	}
	if s.limit.unlimited() || next == (holder{}) {
		delete(u.Holders, g.id)
		return p, store || was != holder{}
	}
	changed := next.Running != was.Running || next.Waiting != was.Waiting
	tooShort := s.leased() && was.Expires-was.Updated < p.lease.Microseconds()
	store = store || was != s.stored || next.Held != was.Held || (next.Waiting > 0) != (was.Waiting > 0) ||
		age >= g.control.lease/4 || tooShort || age >= slowTick && (changed || next.Waiting > 0)
	if !store {
		p.stored = was
		return p, false
	}
	next.Updated = dbNow
	// A lease is never shortened, because validUntil stays as it is if the result of the write is unknown.
	next.Expires = max(was.Expires, dbNow+p.lease.Microseconds())
	if u.Holders == nil {
		u.Holders = make(map[string]holder)
	}
	u.Holders[g.id] = next
	p.stored = next
	p.renewal = s.planRenewal(g, was, next, now)
	return p, true
}

// planTokens is the part of plan for the rate limit. Unused tokens count as returned and taken
// again, so a process cannot save them up.
func (s *scope) planTokens(u *usageState, p *plan, need demand, yield bool, now time.Time, dbNow int64) (store bool) {
	burst := s.limit.burst()
	had := s.tokens
	was := *u
	credit := time.Duration(0)
	leave := (burst + 1) / 2
	if s.limit.Burst == 0 && s.recentlyFull(now) {
		credit = maxCredit
		leave = burst / 2
	} else {
		u.reserveSpares(&s.limit, dbNow)
	}
	available := u.available(&s.limit, had, credit, dbNow)
	if yield && (s.stored.Spare == 0 || available < burst/3) {
		available = 0
	}
	p.credit = time.Duration(max(0, float64(dbNow)-u.Full)) * time.Microsecond
	take := 0
	next := 1
	short := false
	for _, n := range need {
		if take+n > available && (take > 0 || available < burst) { // a full bucket serves a batch of any size
			next = min(n, burst)
			short = true
			break
		}
		take += n
	}
	p.moreTokens = 0
	if !short { // take some ahead while there are plenty
		ahead := s.tokensAhead(now)
		if spare := s.spareTokens(u, available, now); take+ahead <= spare {
			p.spare = spare
			take = spare
		} else {
			take += max(0, min(ahead, available-take-leave), spare-take)
		}
		p.moreTokens = max(0, available-take)
	}
	u.take(take)
	s.tokens = min(s.messages(now), take)
	p.tokens = take - s.tokens
	if p.moreTokens < next {
		p.refill = max(u.refill(&s.limit, next, dbNow), minRefill)
	}
	p.starved = short && take == 0
	limitChanged := was.Interval > 0 && was.Interval != u.Interval || was.Lowered != u.Lowered
	return take > 0 || had > 0 || limitChanged
}

// extendLease records that the holder was stored. The last fifth of the lease is for handlers to stop
// after their contexts are cancelled.
func (s *scope) extendLease(lease time.Duration, began time.Time) {
	s.written = began
	s.validUntil = began.Add(lease - lease/5)
}

// apply adopts a plan. began is a time before the database's clock was read.
func (s *scope) apply(p *plan, lease time.Duration, began, now time.Time) {
	if p.change != nil {
		s.extendLease(p.lease, began)
	}
	if s.allowed == 0 {
		s.turn = now
	}
	s.allowed = p.allowed
	s.stored = p.stored
	s.tokens += p.tokens
	s.tokensUntil = now.Add(tokenTTL - p.credit)
	if p.spare > 0 {
		s.tokensUntil = s.validUntil
	}
	if !p.starved {
		s.blockedSince = 0
	}
	s.synced = true
	s.morePermits = p.morePermits
	s.moreTokens = p.moreTokens
	wait := min(slowTick, lease/8)
	supplied := (s.limit.Rate == 0 || p.spare > 0) && (s.limit.Concurrency == 0 || p.plenty)
	active := s.waiters > 0 || s.allowed > s.running || s.tokens > 0 || s.started > 0
	if active && !supplied || s.reserved || s.excluded && p.morePermits == 0 {
		wait = min(wait, tick)
	}
	s.due = onTick(now.Add(wait))
	s.peak = s.running
	s.started = 0
	if p.refill > 0 && p.refill < s.due.Sub(began) {
		s.due = began.Add(p.refill)
	}
	if s.returning { // released during this sync
		s.due = now.Add(returnAfter)
	}
}

var epoch = time.Now()

// onTick rounds a time to the nearest tick, so that one query serves all scopes that are due.
func onTick(t time.Time) time.Time { return epoch.Add(t.Sub(epoch).Round(tick)) }
