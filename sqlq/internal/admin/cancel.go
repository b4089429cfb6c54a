package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file cancels running messages that only their consumer can end: the handler's transaction
// has locked the row, or the row heads a FIFO key whose next message must not start early.
//
// The caller inserts a request into a group that is never consumed. The consumer finds it and
// cancels the handler's context. If the handler then fails, the consumer accepts the request by
// deleting it, and drops the message. A withdrawn request cannot be accepted, so both sides agree
// on the outcome.

const (
	cancelWait   = 10 * time.Second // how long Cancel waits for the handler to return
	requestPause = 50 * time.Millisecond
)

// requests holds the statements for cancellation requests. A request stores the row's id and its
// own name in the unique key column.
type requests struct{ expire, add, remove, list *schema.Statement }

// requestGroup returns the group that holds the requests for a group's messages.
func requestGroup(group string) string { return group + "/cancel" }

// newRequests compiles the statements. It returns nil if the table cannot store requests.
func newRequests(l *schema.Layout) (*requests, error) {
	if !schema.SupportsHolds(l) || l.Misfit(schema.RoleGroup, requestGroup(l.GroupValue)) != nil {
		return nil, nil
	}
	// This condition matches the unique key index.
	group := fmt.Sprintf("%s = %s AND %s IS NOT NULL", l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":hold_group"), l.Q(schema.RoleUnique))
	until := l.Q(schema.RoleRetryAfter)
	now := schema.DialectOf(l).Now(l.Column(schema.RoleRetryAfter))
	all, err := schema.CompileAll(l, []string{
		fmt.Sprintf("DELETE FROM %s WHERE %s AND %s <= %s", l.Ref(), group, until, now),
		schema.HoldRow(l).Row(),
		fmt.Sprintf("DELETE FROM %s WHERE %s AND %s = %s", l.Ref(), group, l.Q(schema.RoleUnique), l.In(schema.RoleUnique, ":unique")),
		fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s > %s", l.Q(schema.RoleUnique), l.Ref(), group, until, now),
	})
	if err != nil {
		return nil, err
	}
	return &requests{all[0], all[1], all[2], all[3]}, nil
}

// about returns the parameters of a request.
func (m *messages) about(request string) *schema.Values {
	return m.values(schema.Values{Unique: &schema.UniqueKey{Key: request, Group: requestGroup(m.l.GroupValue), HoldFor: schema.Micros(6 * cancelWait), ID: schema.GenerateID(m.l.Column(schema.RoleID))}})
}

// removeRequest deletes a request and reports whether it existed.
func (m *messages) removeRequest(ctx context.Context, request string) (there bool, err error) {
	err = m.q.db.Transact(ctx, m.q.db.DB, func(ex driver.Execer) error {
		n, err := m.requests.remove.Exec(consume.StatementContext(ctx, m.q.db), ex, m.about(request))
		there = n > 0
		return err
	})
	return there, err
}

// cancelByRequest asks the consumer that is running a message to cancel it. busy is the error of
// the direct attempt.
func (q *Queue) cancelByRequest(ctx context.Context, id string, busy error) error {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil || m.requests == nil {
		return errors.Join(busy, err)
	}
	info, err := q.GetIn(ctx, q.db.DB, id) // for the ID as the consumer formats it
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		return err
	case err != nil:
		return errors.Join(busy, err)
	}
	request := info.ID + " " + schema.NewID()
	err = q.db.Transact(ctx, q.db.DB, func(ex driver.Execer) error {
		vs := m.about(request)
		if _, err := m.requests.expire.Exec(consume.StatementContext(ctx, q.db), ex, vs); err != nil {
			return err
		}
		_, err := m.requests.add.Exec(consume.StatementContext(ctx, q.db), ex, vs)
		return err
	})
	if err != nil {
		return errors.Join(busy, m.failed("requesting cancellation of message "+id, err))
	}
	if shared, err := q.db.Shared(ctx); err == nil {
		consume.NotifyCancelRequested(shared, q.key)
	}
	until := time.Now().Add(cancelWait)
	accepted := false
	for {
		err := q.cancelNow(ctx, id)
		if err != nil && ctx.Err() != nil && !errors.Is(err, sqlq.ErrNotFound) {
			err = errors.Join(busy, context.Cause(ctx))
		}
		if errors.Is(err, sqlq.ErrInFlight) && ctx.Err() == nil && time.Now().Before(until) {
			time.Sleep(requestPause)
			continue
		}
		if !accepted {
			there, failed := m.takeBack(ctx, request)
			switch {
			case err == nil:
				return nil
			case there || failed != nil:
				return errors.Join(err, failed)
			}
			accepted = true
			if errors.Is(err, sqlq.ErrInFlight) { // its consumer is about to drop it; a crash now would free it
				ctx = context.WithoutCancel(ctx)
				until = time.Now().Add(cancelWait)
				continue
			}
		}
		if errors.Is(err, sqlq.ErrNotFound) { // its consumer dropped it
			return nil
		}
		return err
	}
}

// takeBack withdraws the caller's request, even if the caller's context has ended.
func (m *messages) takeBack(ctx context.Context, request string) (there bool, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), consume.PingTimeout)
	defer cancel()
	return m.removeRequest(ctx, request)
}

// CancelRequests gives a consumer access to the cancel requests of its queue.
type CancelRequests struct{ Queue *Queue }

// List returns the pending requests.
func (c CancelRequests) List(ctx context.Context) ([]any, error) {
	m, err := c.Queue.messages(ctx, c.Queue.db.DB, "")
	if err != nil || m.requests == nil {
		return nil, err
	}
	return m.requests.list.Column(ctx, c.Queue.db.DB, m.about(""))
}

// Remove deletes a request and reports whether it was still pending.
func (c CancelRequests) Remove(ctx context.Context, request string) (bool, error) {
	m, err := c.Queue.messages(ctx, c.Queue.db.DB, "")
	if err != nil {
		return false, err
	}
	return m.removeRequest(ctx, request)
}
