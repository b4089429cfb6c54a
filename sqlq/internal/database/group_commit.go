package database

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// groupPatience is the longest time that a group waits for earlier commits. Those may be waiting
// for a lock that the group does not need.
const groupPatience = 50 * time.Millisecond

// GroupCommit lets concurrent calls with the same key share a transaction. A call runs alone and
// immediately unless several transactions are already running. Calls that arrive in the meantime
// form a group, which starts as those transactions end. The zero value is ready to use.
type GroupCommit[K comparable, T any] struct {
	mu    sync.Mutex // guards lanes, and the mutable fields of each lane, group and member
	lanes map[K]*commitLane[T]
}

// GroupCall is one call of [CommitInGroup]. Calls with the same key must agree on Parallel,
// MaxSize and Commit.
type GroupCall[T any] struct {
	Parallel      int    // the most transactions that run before calls form a group
	Size, MaxSize int    // a group starts when the sizes of its calls reach MaxSize
	Hint          string // is appended to the error of a caller that gives up before its part is sent
	// Alone runs the call in its own transaction, on the caller's goroutine.
	Alone func() error
	// Join returns the call's part of a shared transaction. The part must not refer to memory that
	// the caller may change after its context has ended.
	Join func() T
	// Commit runs a shared transaction on another goroutine. It calls parts as late as it can, to
	// get those of the callers that still wait. Its context has no values, and ends when no caller
	// waits any more.
	Commit func(ctx context.Context, parts func() []T) error
}

// commitLane counts the running transactions of one key.
type commitLane[T any] struct {
	running int
	waiting *commitGroup[T] // nil: none
	last    int             // the number of calls in the latest group
}

// full reports whether the lane runs as many transactions as it may. Under a heavy load it runs half
// as many, because larger groups then save more time than parallel commits do.
func (l *commitLane[T]) full(parallel int) bool {
	if l.last > parallel {
		parallel = (parallel + 1) / 2
	}
	return l.running >= parallel
}

type commitGroup[T any] struct {
	members  []*commitMember[T] // the callers that still wait
	size     int
	parallel int
	commit   func(context.Context, func() []T) error
	timer    *time.Timer
	cancel   context.CancelFunc // nil until the group starts
	done     chan struct{}
	err      error // valid when done is closed
}

type commitMember[T any] struct {
	part T
	sent bool // a transaction may contain the part
}

// CommitInGroup runs a call and returns the result of its transaction. shared reports that the transaction
// was shared and has ended, so that the caller may read its part. If ctx ends first, it returns
// immediately, with an error that is marked by [driver.Unsure] if the part may still be committed.
func CommitInGroup[K comparable, T any](ctx context.Context, c *GroupCommit[K, T], key K, call GroupCall[T]) (shared bool, err error) {
	if ctx.Err() != nil {
		return false, call.Alone()
	}
	var m *commitMember[T]
	c.mu.Lock()
	l := c.lane(key)
	if l.waiting != nil || l.full(call.Parallel) {
		c.mu.Unlock() // Join copies bodies
		m = &commitMember[T]{part: call.Join()}
		c.mu.Lock()
		l = c.lane(key)
	}
	if l.waiting == nil && !l.full(call.Parallel) {
		l.running++
		c.mu.Unlock()
		defer c.finish(key, l)
		return false, call.Alone()
	}
	g := l.waiting
	if g == nil {
		g = &commitGroup[T]{parallel: call.Parallel, commit: call.Commit, done: make(chan struct{})}
		g.timer = time.AfterFunc(groupPatience, func() { c.overtake(key, l, g) })
		l.waiting = g
	}
	g.members = append(g.members, m)
	if g.size += call.Size; g.size >= call.MaxSize {
		c.start(key, l)
	}
	c.mu.Unlock()

	select {
	case <-g.done:
		return true, g.err
	case <-ctx.Done():
	}
	select {
	case <-g.done:
		return true, g.err
	default:
		return false, c.leave(ctx, l, g, m, call.Hint)
	}
}

// lane returns the lane of a key. The caller holds mu.
func (c *GroupCommit[K, T]) lane(key K) *commitLane[T] {
	l := c.lanes[key]
	if l == nil {
		if c.lanes == nil {
			c.lanes = make(map[K]*commitLane[T])
		}
		l = &commitLane[T]{}
		c.lanes[key] = l
	}
	return l
}

// start runs the lane's waiting group. The caller holds mu.
func (c *GroupCommit[K, T]) start(key K, l *commitLane[T]) {
	g := l.waiting
	l.waiting = nil
	l.last = len(g.members)
	l.running++
	g.timer.Stop()
	ctx, cancel := context.WithCancel(context.Background())
	g.cancel = cancel
	go func() {
		defer cancel()
		g.err = g.commit(ctx, func() []T { return c.parts(g) })
		c.finish(key, l)
		close(g.done)
	}()
}

func (c *GroupCommit[K, T]) parts(g *commitGroup[T]) []T {
	c.mu.Lock()
	defer c.mu.Unlock()
	parts := make([]T, len(g.members))
	for i, m := range g.members {
		parts[i] = m.part
		m.sent = true
	}
	return parts
}

// finish records the end of a transaction, and starts the waiting group in its place.
func (c *GroupCommit[K, T]) finish(key K, l *commitLane[T]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.running--
	if l.waiting != nil && !l.full(l.waiting.parallel) {
		c.start(key, l)
	} else if l.running == 0 && c.lanes[key] == l {
		delete(c.lanes, key)
	}
}

// overtake starts a group that has waited too long. Later calls get a new lane, in which the slow
// transactions do not count.
func (c *GroupCommit[K, T]) overtake(key K, l *commitLane[T], g *commitGroup[T]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if l.waiting == g {
		delete(c.lanes, key)
		c.start(key, l)
	}
}

// leave removes a caller whose context has ended from its group, and returns the caller's error.
func (c *GroupCommit[K, T]) leave(ctx context.Context, l *commitLane[T], g *commitGroup[T], m *commitMember[T], hint string) error {
	why := ctx.Err()
	if cause := context.Cause(ctx); !errors.Is(cause, why) {
		why = fmt.Errorf("%w: %w", why, cause)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	g.members = slices.DeleteFunc(g.members, func(other *commitMember[T]) bool { return other == m })
	switch {
	case len(g.members) > 0:
	case g.cancel != nil:
		g.cancel()
	default:
		g.timer.Stop()
		l.waiting = nil
	}
	if m.sent {
		return driver.Unsure(fmt.Errorf("%w: waiting for the commit: %w", settle.ErrUnconfirmed, why))
	}
	return fmt.Errorf("waiting for another writer in this process: %w%s", why, hint)
}
