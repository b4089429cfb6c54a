package driver

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// Chore is a kind of housekeeping: work that no claim of a busy queue, settlement or renewal waits for.
type Chore int

const (
	// Poll is short and must be on time, such as a check for new work or a heartbeat. It waits only for
	// other polls.
	Poll Chore = iota
	// FirstPoll is a poll of a queue that has just opened. All queues make one together, so it waits longer.
	FirstPoll
	// Upkeep is a service's start-up check or a count.
	Upkeep
	// Start is Upkeep that each queue needs before it runs. If the line is too slow for the deadline of the
	// start, it takes no turn and may use the whole pool.
	Start
	// Purge is Upkeep that can wait indefinitely. Purges never run concurrently, however slow they are.
	Purge
)

const (
	// maxTurn is how long a chore makes others wait. It may be blocked by a lock or a silent connection.
	maxTurn = time.Second
	// A chore waits for others for at most 1/waitShare of its time.
	waitShare = 4
	// A poll waits for at most maxPollWait, and behind at most maxWaitingPolls others.
	maxPollWait     = 500 * time.Millisecond
	maxWaitingPolls = 8
	// With more than maxWaitingUpkeep, as when thousands of queues are counted, waiting only wastes their time.
	maxWaitingUpkeep = 256
	// A waiting start checks its pace at least startChecks times before its deadline, however near that is.
	startChecks = 30
	// unlimitedPool stands in for the size of a pool without a limit.
	unlimitedPool = 16
)

// Turns keeps the housekeeping of one pool on few connections. Usually one poll and one other chore run
// at a time. More run if one takes longer than maxTurn, or if waiting would make them late. Even then,
// chores other than a late [Start] take at most half of the pool and one more connection, which only
// polls can use.
//
// It is safe for concurrent use.
type Turns struct {
	poll, upkeep, purge         semaphore // one turn each
	upkeepConns, conns          semaphore
	waitingPolls, waitingUpkeep atomic.Int64
	waitingStarts, startTurns   atomic.Int64
}

// NewTurns returns the turns of a pool of the given size. Zero means unlimited.
func NewTurns(poolSize int) *Turns {
	if poolSize == 0 {
		poolSize = unlimitedPool
	}
	half := max(1, poolSize/2)
	return &Turns{
		poll: make(semaphore, 1), upkeep: make(semaphore, 1), purge: make(semaphore, 1),
		upkeepConns: make(semaphore, half), conns: make(semaphore, half+1),
	}
}

// turnKey marks the context of a chore that has its turn.
type turnKey struct{ of *Turns }

// BelongsToCall implements runctx.CallKey, so that work which outlives the chore takes its own turns.
func (turnKey) BelongsToCall() {}

// Exempt returns a context under which Take does not wait.
func (t *Turns) Exempt(ctx context.Context) context.Context {
	return context.WithValue(ctx, turnKey{t}, true)
}

// Take waits for the turn of a chore, and returns the chore's context and a function that cancels it. The
// turn lasts until that context ends, and Take does not wait under it. If ctx ends first, so has the result.
//
// limit is the chore's time limit, or 0 for none. It starts with the turn, except for a poll, which must
// notice an outage in time. A nil Turns only applies the limit.
func (t *Turns) Take(ctx context.Context, chore Chore, limit time.Duration) (_ context.Context, end func()) {
	if t == nil || ctx.Value(turnKey{t}) != nil {
		return withLimit(ctx, limit)
	}
	var release, cancel func()
	if chore == Poll || chore == FirstPoll {
		ctx, cancel = withLimit(ctx, limit)
		release = t.await(ctx, chore, limit)
	} else {
		release = t.await(ctx, chore, limit)
		ctx, cancel = withLimit(ctx, limit)
	}
	stop := context.AfterFunc(ctx, release) // the chore may be stuck in a user's function
	return t.Exempt(ctx), func() {
		stop()
		release()
		cancel()
	}
}

// await acquires the semaphores of a chore, always in the same order. release may be called more than once.
func (t *Turns) await(ctx context.Context, chore Chore, limit time.Duration) (release func()) {
	var held []func()
	var pass func() // lets the next chore begin
	switch chore {
	case Poll:
		pass = t.poll.acquireInLine(ctx, waitShare*maxPollWait, &t.waitingPolls, maxWaitingPolls)
	case FirstPoll:
		pass = t.poll.acquireEarly(ctx, limit)
	case Upkeep:
		pass = t.upkeep.acquireInLine(ctx, limit, &t.waitingUpkeep, maxWaitingUpkeep)
		held = append(held, t.upkeepConns.acquire(ctx))
	case Start:
		var begin func()
		ctx, begin = t.untilLate(ctx)
		defer begin()
		pass = t.upkeep.acquire(ctx)
		held = append(held, t.upkeepConns.acquire(ctx))
	case Purge:
		held = append(held, t.purge.acquire(ctx))
		pass = t.upkeep.acquire(ctx)
		held = append(held, t.upkeepConns.acquire(ctx))
	}
	held = append(held, t.conns.acquire(ctx), pass)
	overdue := time.AfterFunc(maxTurn, pass)
	return func() {
		overdue.Stop()
		for _, release := range held {
			release()
		}
	}
}

// untilLate returns the context in which a [Start] waits, until it calls begin. The context ends early if,
// at their pace so far, the waiting starts would need more than half of the time that ctx has left.
func (t *Turns) untilLate(ctx context.Context) (_ context.Context, begin func()) {
	t.waitingStarts.Add(1)
	before := t.startTurns.Load()
	asked := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	if deadline, ok := ctx.Deadline(); ok {
		every := min(maxTurn, time.Until(deadline)/startChecks)
		watching.Go(func() {
			for ctxtime.Sleep(ctx, every) {
				pace := time.Since(asked) / time.Duration(t.startTurns.Load()-before+1)
				if pace*time.Duration(t.waitingStarts.Load()) > time.Until(deadline)/2 {
					cancel()
				}
			}
		})
	}
	return ctx, func() {
		if ctx.Err() == nil {
			t.startTurns.Add(1)
		}
		t.waitingStarts.Add(-1)
		cancel()
		watching.Wait()
	}
}

// withLimit is like [context.WithTimeout], but 0 means no limit.
func withLimit(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	if limit == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, limit)
}

// semaphore admits as many holders as its capacity, in arrival order.
type semaphore chan struct{}

// acquire waits until it has a slot or ctx ends. release may be called more than once.
func (s semaphore) acquire(ctx context.Context) (release func()) {
	select {
	case s <- struct{}{}:
		return sync.OnceFunc(func() { <-s })
	case <-ctx.Done():
		return func() {}
	}
}

// acquireEarly is like acquire, but gives up after a share of limit, or of the time that ctx has left.
func (s semaphore) acquireEarly(ctx context.Context, limit time.Duration) (release func()) {
	if deadline, ok := ctx.Deadline(); ok && (limit == 0 || time.Until(deadline) < limit) {
		limit = time.Until(deadline)
	}
	ctx, cancel := withLimit(ctx, limit/waitShare)
	defer cancel()
	return s.acquire(ctx)
}

// acquireInLine is like acquireEarly, but gives up immediately if most others are waiting.
func (s semaphore) acquireInLine(ctx context.Context, limit time.Duration, waiting *atomic.Int64, most int64) (release func()) {
	defer waiting.Add(-1)
	if waiting.Add(1) > most {
		return func() {}
	}
	return s.acquireEarly(ctx, limit)
}
