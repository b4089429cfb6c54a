package database

import (
	"context"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file announces new rows to the consumers in this process and in others.

const (
	// NotifiedPoll is the poll interval of an empty table while notifications work.
	NotifiedPoll = 5 * time.Second
	// notifyHorizon is the delay from which a row is not announced, because regular polls find it
	// in time.
	notifyHorizon = NotifiedPoll + time.Second
	// DelayedPrefix precedes the group in a second notification for a row that is not due yet.
	DelayedPrefix = "\x03"
)

// Bell sends and receives notifications about new rows between processes.
type Bell interface {
	// Ring announces that a queue has a new row that is due now or soon. It does not block.
	Ring(schema, table, group string)
	// Within returns the statements that make the announcement when a transaction commits. It
	// returns none if an announcement was just made, because listeners then poll several times; see
	// [Shared.WakeIf].
	Within(schema, table, group string) []driver.Step
	// Hears reports whether notifications are being received. Consumers then poll less often.
	Hears() bool
	// Listen calls [Shared.WakeIf] for notifications about the table, until stop is called.
	Listen(schema, table string) (stop func())
}

// WakeIf makes the consumers of the queues selected by which poll now. If more is true they poll
// several more times, to find rows of transactions that are about to commit without a notification.
// A consumer with running jobs waits up to 25 ms. One whose recent claims lost to other processes may
// defer its poll by up to 500 ms.
func (s *Shared) WakeIf(more bool, which func(schema, table, group string) bool) {
	if c, ok := s.attached(); ok {
		c.WakeIf(more, which)
	}
}

// Missed reports that notifications may have been lost. It triggers one poll per table.
func (s *Shared) Missed() {
	if c, ok := s.attached(); ok {
		c.Missed()
	}
}

// WakeQueue notifies local and remote consumers that the queue has a row that is due after the
// given time.
func WakeQueue(s *Shared, l schema.QueueKey, after time.Duration) {
	if c, ok := s.attached(); ok {
		c.Wake(l, after)
	}
	if s.Bell == nil || after >= notifyHorizon {
		return
	}
	if after > 0 {
		s.Bell.Ring(l.Schema, l.Table, DelayedPrefix+l.Group)
	}
	s.Bell.Ring(l.Schema, l.Table, l.Group)
}

// HandlerContext is the context of a handler with a transaction. It records the queues that the
// handler publishes to, so that their consumers are woken after the commit.
type HandlerContext struct {
	context.Context

	mu  sync.Mutex // guards due
	due map[schema.QueueKey]time.Duration
}

type handlerContextKey struct{}

var _ hook.CallKey = handlerContextKey{}

func (handlerContextKey) BelongsToCall() {}

// Value implements context.Context.
func (c *HandlerContext) Value(key any) any {
	if key == (handlerContextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// handlerOf returns the HandlerContext that ctx derives from, or nil.
func handlerOf(ctx context.Context) *HandlerContext {
	c, _ := ctx.Value(handlerContextKey{}).(*HandlerContext)
	return c
}

// HandlerHasTx reports whether ctx derives from the context of a handler with a transaction.
func HandlerHasTx(ctx context.Context) bool { return handlerOf(ctx) != nil }

// note records that the queue got a row that is due after the given time.
func (c *HandlerContext) note(l schema.QueueKey, after time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if known, ok := c.due[l]; ok && known <= after {
		return
	}
	if c.due == nil {
		c.due = make(map[schema.QueueKey]time.Duration)
	}
	c.due[l] = after
}

// WakeOnCommit announces a row that a transaction inserts, due after the given time. If ctx belongs
// to a handler, its commit wakes the consumers. Otherwise they poll for the row. It returns extra
// steps that notify other processes.
func WakeOnCommit(ctx context.Context, db *Database, l schema.QueueKey, after time.Duration) []driver.Step {
	if c := handlerOf(ctx); c != nil {
		c.note(l, after)
		return nil
	}
	shared, isKnown := KnownShared(db)
	if !isKnown {
		return nil
	}
	if c, ok := shared.attached(); ok && after < db.Poll {
		c.Expect(l)
	}
	if shared.Bell == nil || after >= notifyHorizon {
		return nil
	}
	steps := shared.Bell.Within(l.Schema, l.Table, l.Group)
	if after > 0 && len(steps) > 0 {
		steps = append(steps, shared.Bell.Within(l.Schema, l.Table, DelayedPrefix+l.Group)...)
	}
	return steps
}

// Committed wakes the consumers of the recorded queues.
func (c *HandlerContext) Committed(s *Shared) {
	c.mu.Lock()
	due := c.due
	c.due = nil
	c.mu.Unlock()
	for l, after := range due {
		WakeQueue(s, l, after)
	}
}

// Noting returns a context for a handler that has a transaction, and a function to call after the
// commit. That function wakes the consumers of every queue that the handler published to.
func (db *Database) Noting(ctx context.Context) (handler context.Context, committed func()) {
	h := &HandlerContext{Context: ctx}
	return h, func() {
		if shared, err := db.Shared(context.WithoutCancel(ctx)); err == nil {
			h.Committed(shared)
		}
	}
}
