package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file cancels running messages that only their consumer can end: the handler's transaction
// has locked the row, or the row heads a FIFO key whose next message must not start early.
//
// The caller inserts a request into a group that is never consumed. The consumer finds it and
// cancels the handler's context. If the handler then fails, the consumer accepts the request by
// renaming it, and drops the message. A withdrawn request cannot be accepted.
//
// The drop fails if the consumer has lost its claim, and another consumer may finish the message.
// The consumer therefore deletes the request only after the drop, and otherwise restores its name.
// A request that a consumer has deleted also counts as accepted.

const (
	cancelWait   = 10 * time.Second // how long Cancel waits for the handler to return
	requestPause = 50 * time.Millisecond
)

// requests holds the statements for cancellation requests. A request stores the row's id and its
// own name in the unique key column.
type requests struct{ expire, add, remove, list, rename, find *schema.Statement }

// requestGroup returns the group that holds the requests for a group's messages.
func requestGroup(group string) string { return group + "/cancel" }

// acceptedName returns the name of a request after a consumer has accepted it. The name lacks the
// row's id, so no other consumer acts on it.
func acceptedName(request string) string { return request[strings.LastIndexByte(request, ' ')+1:] }

// newRequests compiles the statements. It returns nil if the table cannot store requests.
func newRequests(l *schema.Layout) (*requests, error) {
	if !schema.SupportsHolds(l) || l.Misfit(schema.RoleGroup, requestGroup(l.GroupValue)) != nil {
		return nil, nil
	}
	// This condition matches the unique key index.
	group := fmt.Sprintf("%s = %s AND %s IS NOT NULL", l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":hold_group"), l.Q(schema.RoleUnique))
	until := l.Q(schema.RoleRetryAfter)
	now := schema.DialectOf(l).Now(l.Column(schema.RoleRetryAfter))
	column := l.Q(schema.RoleUnique)
	name := l.In(schema.RoleUnique, ":unique")
	otherName := l.In(schema.RoleUnique, ":key")
	all, err := schema.CompileAll(l, []string{
		fmt.Sprintf("DELETE FROM %s WHERE %s AND %s <= %s", l.Ref(), group, until, now),
		schema.HoldRow(l).Row(),
		fmt.Sprintf("DELETE FROM %s WHERE %s AND %s = %s", l.Ref(), group, column, name),
		fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s > %s", column, l.Ref(), group, until, now),
		fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s AND %s = %s", l.Ref(), column, otherName, group, column, name),
		fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s IN (%s, %s)", column, l.Ref(), group, column, name, otherName),
	})
	if err != nil {
		return nil, err
	}
	return &requests{all[0], all[1], all[2], all[3], all[4], all[5]}, nil
}

// about returns the parameters of a request.
func (m *messages) about(request string) *schema.Values {
	return m.values(schema.Values{Unique: &schema.UniqueKey{Key: request, Group: requestGroup(m.l.GroupValue), HoldFor: schema.Micros(6 * cancelWait), ID: schema.GenerateID(m.l.Column(schema.RoleID))}})
}

// removeRequest deletes a request and reports whether it existed.
func (m *messages) removeRequest(ctx context.Context, request string) (there bool, err error) {
	return m.changeRequest(ctx, m.requests.remove, m.about(request))
}

// renameRequest renames a request and reports whether it existed.
func (m *messages) renameRequest(ctx context.Context, from, to string) (there bool, err error) {
	vs := m.about(from)
	vs.Key = to
	return m.changeRequest(ctx, m.requests.rename, vs)
}

func (m *messages) changeRequest(ctx context.Context, change *schema.Statement, vs *schema.Values) (there bool, err error) {
	err = database.TransactLimited(ctx, m.q.db, m.q.db.DB, func(ex driver.Execer) error {
		n, err := change.Exec(database.StatementContext(ctx, m.q.db), ex, vs)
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
	info, err := q.GetIn(ctx, database.Primary(q.db), id) // for the ID as the consumer formats it
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		return err
	case err != nil:
		return errors.Join(busy, err)
	}
	request := info.ID + " " + schema.NewID()
	err = database.TransactLimited(ctx, q.db, q.db.DB, func(ex driver.Execer) error {
		vs := m.about(request)
		if _, err := m.requests.expire.Exec(database.StatementContext(ctx, q.db), ex, vs); err != nil {
			return err
		}
		_, err := m.requests.add.Exec(database.StatementContext(ctx, q.db), ex, vs)
		return err
	})
	if err != nil {
		return errors.Join(busy, m.failed("requesting cancellation of message "+id, err))
	}
	if shared, err := q.db.Shared(ctx); err == nil {
		consume.NotifyCancelRequested(shared, q.key)
	}
	err = q.cancelWhenFree(ctx, id, busy)
	pending, failed := m.takeBack(ctx, request)
	switch {
	case err == nil && (pending || failed != nil):
		return nil
	case pending, failed != nil:
		return errors.Join(err, failed)
	}
	// A consumer has accepted the request, so the caller can no longer give up.
	ctx = context.WithoutCancel(ctx)
	if errors.Is(err, sqlq.ErrInFlight) { // the consumer is about to drop the message; a crash now would free it
		err = q.cancelWhenFree(ctx, id, busy)
	}
	if errors.Is(err, sqlq.ErrNotFound) && m.dropConfirmed(ctx, request) {
		return nil
	}
	unconfirmed, failed := m.takeBack(ctx, acceptedName(request))
	if !unconfirmed && failed == nil {
		_, failed = m.takeBack(ctx, request)
	}
	switch {
	case err == nil: // a request that remains has no message, and expires
		return nil
	case errors.Is(err, sqlq.ErrNotFound) && (unconfirmed || failed != nil):
		err = fmt.Errorf("%w; its consumer did not confirm the cancellation, so check whether the job has finished", err)
	case unconfirmed, failed != nil:
		err = fmt.Errorf("%w; its consumer did not confirm the cancellation, but may still apply it", err)
	}
	return errors.Join(err, failed)
}

// cancelWhenFree repeats cancelNow for up to cancelWait, while the message is in flight.
func (q *Queue) cancelWhenFree(ctx context.Context, id string, busy error) error {
	until := time.Now().Add(cancelWait)
	for {
		err := q.cancelNow(ctx, id)
		if err != nil && ctx.Err() != nil && !errors.Is(err, sqlq.ErrNotFound) {
			return errors.Join(busy, context.Cause(ctx))
		}
		if !errors.Is(err, sqlq.ErrInFlight) || !time.Now().Before(until) {
			return err
		}
		time.Sleep(requestPause)
	}
}

// dropConfirmed waits up to cancelWait for the consumer that has accepted a request, and reports
// whether it has dropped the message.
func (m *messages) dropConfirmed(ctx context.Context, request string) bool {
	ctx, cancel := context.WithTimeout(ctx, cancelWait)
	defer cancel()
	vs := m.about(request)
	vs.Key = acceptedName(request)
	find := m.requests.find
	for {
		var name string
		found, err := driver.QueryOne(database.StatementContext(ctx, m.q.db), database.Primary(m.q.db), find.SQL, find.Args(vs), &name)
		if err == nil && (!found || name == request) {
			return !found
		}
		if !ctxtime.Sleep(ctx, requestPause) {
			return false
		}
	}
}

// takeBack withdraws the caller's request, even if the caller's context has ended.
func (m *messages) takeBack(ctx context.Context, request string) (there bool, err error) {
	ctx, cancel := database.Line(m.q.db).Limit(context.WithoutCancel(ctx), database.PingTimeout)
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

// Accept accepts a request and reports whether it was still pending. If the database does not let
// this account rename the request, Accept deletes it, and Cancel assumes that the drop succeeds.
func (c CancelRequests) Accept(ctx context.Context, request string) (bool, error) {
	m, err := c.Queue.messages(ctx, c.Queue.db.DB, "")
	if err != nil {
		return false, err
	}
	renamed, err := m.renameRequest(ctx, request, acceptedName(request))
	class := database.Classify(c.Queue.db, err)
	rejected := err != nil && class.Answered && class.Kind != schema.Away
	if rejected || err == nil && !renamed { // a trigger or a policy may skip the update
		return m.removeRequest(ctx, request)
	}
	return renamed, err
}

// Answer records whether the message of an accepted request was dropped. If not, the request is
// pending again.
func (c CancelRequests) Answer(ctx context.Context, request string, dropped bool) error {
	m, err := c.Queue.messages(ctx, c.Queue.db.DB, "")
	if err != nil {
		return err
	}
	if dropped {
		_, err = m.removeRequest(ctx, acceptedName(request))
	} else {
		_, err = m.renameRequest(ctx, acceptedName(request), request)
	}
	return err
}
