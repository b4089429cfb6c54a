package consume

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file supports the runtime's rule that an attempt limit of 1 means one start.

// HasLease implements record.Leased.
func (r *row) HasLease() bool { return r.sess.span > 0 && r.Attempt > 0 }

// HasOneAttempt implements record.Leased.
func (r *row) HasOneAttempt() bool {
	limit, _ := r.attemptLimit()
	return limit == 1
}

// attemptLimit is [settle.Registration].AttemptLimit, also outside a runtime.
func (r *row) attemptLimit() (limit int, known bool) {
	if limitOf := r.sess.reg.AttemptLimit; limitOf != nil {
		return limitOf(&r.Delivery)
	}
	return r.sess.reg.MaxAttempts, true
}

// SyncClaim implements record.Leased. Only SQLite commits its claims without waiting for the disk. A
// durable commit there syncs all earlier ones too, provided that it writes a page.
func (r *row) SyncClaim() bool {
	s := r.sess
	if !s.queue.DB.OneWriter || r.synced {
		return true
	}
	l := s.layout
	attempt := l.Q(schema.RoleAttempt)
	var steps []driver.Step
	for _, change := range []string{"+ 1", "- 1"} {
		text := fmt.Sprintf("UPDATE %s SET %s = %[2]s %s WHERE %s = %s", l.Ref(), attempt, change, l.Q(schema.RoleID), s.queue.DB.Dialect.Placeholder(1))
		steps = append(steps, driver.Step{SQL: text, Args: []any{r.id}, ByID: true})
	}
	ctx, cancel := s.callContext(s.background)
	defer cancel()
	if err := s.queue.DB.Batch(ctx, s.queue.DB.Durable, func() []driver.Step { return steps }); err != nil {
		s.reg.Logger.Warn("job delayed: its claim could not be synced", "id", r.ID, "error", err)
		return false
	}
	r.synced = true
	return true
}
