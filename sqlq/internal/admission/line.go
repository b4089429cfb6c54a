package admission

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Call describes what a caller wants a connection for.
type Call struct {
	Class Class
	// Table names the table whose lock would block the call. It may be empty.
	Table string
	// Within is the time in which a poll or a chore should have had its turn. The default is 1 s for a
	// poll. For a chore, it is the deadline of its context, or else 30 s.
	Within time.Duration
	// LockTimeout is how long the call's writes may wait for a lock, if the driver can tell the server.
	// Zero keeps the session's setting.
	LockTimeout time.Duration
	// IdleTimeout replaces [DefaultIdleTimeout] for the call's transactions, unless it is zero.
	IdleTimeout time.Duration
}

const (
	pollWithin  = time.Second
	choreWithin = 30 * time.Second
	// reviewEvery is how often the line checks for overdue and late calls while a poll or a chore waits.
	reviewEvery = 50 * time.Millisecond
)

// Line admits the calls of one pool. It is safe for concurrent use. A nil Line admits every call
// immediately, and still applies its time limit.
type Line struct {
	poolSize func() int
	latency  atomic.Int64 // see [Line.Latency]

	mu sync.Mutex // guards the fields below, and all tickets and tables
	policy
	tables    map[string]*table
	reviewing bool      // a timer will call review
	answered  time.Time // when a statement last succeeded
}

// New returns the line of a pool. size returns its current size, or 0 if it is unlimited. overflow is the
// number of connections that the class [Lease] can have in addition.
func New(size func() int, overflow int) *Line {
	return &Line{poolSize: size, policy: policy{overflow: overflow}, tables: make(map[string]*table)}
}

// Resized admits the waiting calls for which a larger pool has slots.
func (l *Line) Resized() {
	size := l.poolSize()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.size = size
	l.dispatch(time.Now())
}

// Waited returns for how long a call has been waiting that a larger pool would admit, or 0. It ignores chores
// and purges, which mostly wait for each other.
func (l *Line) Waited() (longest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for class, waiting := range l.waiting[:Chore] {
		// The application's calls on one table also wait while the last slot is free.
		if len(waiting) > 0 && (l.free(Claim) <= 0 || Class(class) == App) {
			longest = max(longest, time.Since(waiting[0].arrived))
		}
	}
	return longest
}

// mark is the context value of a call.
type mark struct {
	Call
	line   *Line   // may be nil
	ticket *ticket // nil unless the call has entered that line
}

type markKey struct{}

// BelongsToCall implements hook.CallKey, so that work which outlives a call waits for its own slot.
func (markKey) BelongsToCall() {}

func markOf(ctx context.Context) mark {
	if m, ok := ctx.Value(markKey{}).(*mark); ok {
		return *m
	}
	return mark{Call: Call{Class: App}}
}

// hasSlot reports whether the call has entered a line, and has not left it.
func (m mark) hasSlot() bool {
	if m.ticket == nil {
		return false
	}
	m.line.mu.Lock()
	defer m.line.mu.Unlock()
	return !m.ticket.admitted.IsZero()
}

// HasSlot reports whether the call under ctx holds a slot.
func HasSlot(ctx context.Context) bool { return markOf(ctx).hasSlot() }

// As returns a context whose statements each wait for a slot as the given call. If ctx has a slot, they
// use that one instead.
func (l *Line) As(ctx context.Context, c Call) context.Context {
	if markOf(ctx).hasSlot() {
		return ctx
	}
	return context.WithValue(ctx, markKey{}, &mark{Call: c, line: l})
}

// CallOf returns the call that ctx belongs to.
func CallOf(ctx context.Context) Call { return markOf(ctx).Call }

// Enter waits for a slot, unless ctx has one. All statements under the returned context use that slot, until
// the context ends or leave is called. If ctx ends first, so has the result. It has also ended if the call
// has given up, because the server has answered nothing for as long as the call itself may take.
//
// length is that of a [Line.Limit] that starts with the slot, or 0 for none. If the deadline of ctx passes during a
// statement of a poll or a chore, the statement may still take as long as a slow server needs.
func (l *Line) Enter(ctx context.Context, c Call, length time.Duration) (_ context.Context, leave func()) {
	if m := markOf(ctx); l == nil || m.line == l && m.hasSlot() {
		return l.Limit(ctx, length)
	}
	t := l.await(ctx, c, length)
	if t == nil {
		return context.WithTimeout(ctx, 0)
	}
	ctx = context.WithValue(ctx, markKey{}, &mark{Call: c, line: l, ticket: t})
	if c.Class < Poll {
		ctx, cancel := l.Limit(ctx, length)
		return ctx, func() {
			cancel()
			l.leave(t)
		}
	}
	ctx, cancel := (&limit{Context: ctx, line: l, length: length, most: maxPatience}).start(true)
	stop := context.AfterFunc(ctx, func() { l.leave(t) }) // the call may be stuck in a user's function
	return ctx, func() {
		stop()
		cancel()
		l.leave(t)
	}
}

// await returns a ticket that has a slot, or nil if ctx ends or the call gives up.
func (l *Line) await(ctx context.Context, c Call, limit time.Duration) *ticket {
	now := time.Now()
	t := &ticket{Call: c, arrived: now, due: c.due(ctx, now)}
	size := l.poolSize()
	l.mu.Lock()
	l.size = size
	t.table = l.tableOf(c.Table)
	l.arrive(t)
	l.dispatch(now)
	if !t.admitted.IsZero() {
		l.mu.Unlock()
		return t
	}
	t.ready = make(chan struct{})
	l.mu.Unlock()
	if l.wait(ctx, t, limit) {
		return t
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.admitted.IsZero() {
		l.withdraw(t)
	} else {
		l.release(t)
		l.dispatch(time.Now())
	}
	return nil
}

// wait reports whether a ticket gets its slot. A frozen server can block every slot, and the calls that
// would notice must fail. Other calls without a limit wait for as long as their context allows.
func (l *Line) wait(ctx context.Context, t *ticket, limit time.Duration) bool {
	switch t.Class {
	case Claim, Poll:
		limit = cmp.Or(limit, maxPatience)
	case Purge:
		limit = 0
	}
	for {
		var check <-chan time.Time
		if limit > 0 {
			left := l.Patience(limit) - min(time.Since(t.arrived), l.silence())
			if left <= 0 {
				return false
			}
			check = time.After(left)
		}
		select {
		case <-t.ready:
			return true
		case <-ctx.Done():
			return false
		case <-check:
		}
	}
}

// due returns when a poll or a chore must have ended.
func (c Call) due(ctx context.Context, now time.Time) time.Time {
	if c.Class == Poll {
		return now.Add(cmp.Or(c.Within, pollWithin))
	}
	if deadline, ok := ctx.Deadline(); ok && c.Within == 0 {
		return deadline
	}
	return now.Add(cmp.Or(c.Within, choreWithin))
}

// leave frees the slot of a ticket. It may be called more than once.
func (l *Line) leave(t *ticket) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !t.admitted.IsZero() {
		l.release(t)
		l.dispatch(time.Now())
	}
}

// tableOf returns the state of a table, or nil for no name. The caller holds mu.
func (l *Line) tableOf(name string) *table {
	if name != "" && l.tables[name] == nil {
		l.tables[name] = new(table)
	}
	return l.tables[name]
}

// dispatch admits all tickets that may run. The caller holds mu.
func (l *Line) dispatch(now time.Time) {
	for t := l.admit(now); t != nil; t = l.admit(now) {
		if t.ready != nil {
			close(t.ready)
		}
	}
	if !l.reviewing && l.dependsOnTime() {
		l.reviewing = true
		time.AfterFunc(reviewEvery, l.review)
	}
}

func (l *Line) review() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.reviewing = false
	l.markLate(now)
	l.dispatch(now)
}
