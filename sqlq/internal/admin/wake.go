package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file ends the wait of a job in any queue of the table, for a signal or for its children.
//
// Nothing is delivered to a job while a worker may hold it. That worker could have decided to wait already, and its
// snooze would then undo the wake-up. It is also the only writer of the job's steps.

// waiter is a locked job that no worker holds.
type waiter struct {
	*jobs
	id        any
	queue     string
	isDelayed bool // it is unfinished, and not due
	hasEnded  bool // it never runs again
	next      steplog.Run
	log       steplog.Log
}

// lockWaiter locks a job. It returns sqlq.ErrInFlight if a worker may hold the job, or another transaction has locked it.
func (q *Queue) lockWaiter(ctx context.Context, tx driver.Execer, id string) (*waiter, error) {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return nil, err
	}
	w := &waiter{jobs: j}
	if w.id, err = j.key(id); err != nil {
		return nil, err
	}
	l := j.l
	column := func(r schema.Role) string { return "t." + l.Q(r) }
	// A worker whose lease has expired can still settle its job until another one claims it. A worker of a cancelled
	// job can still store its step.
	claimed := fmt.Sprintf("%s IS NULL AND %s > 0", column(schema.RoleProcessedAt), q.db.Dialect.Out(schema.RoleRetryAfter, l.Column(schema.RoleLockedUntil), column(schema.RoleLockedUntil)))
	if schema.CanMark(l) {
		claimed += " AND NOT " + schema.Marked(l, "t.")
	}
	justCancelled := fmt.Sprintf("%s = '%s' AND %s > %s", column(schema.RoleFinalState), sqlq.FinalCancelled, column(schema.RoleProcessedAt),
		q.db.Dialect.Later(l.Column(schema.RoleProcessedAt), ":delay"))
	byID := fmt.Sprintf(" FROM %s AS t WHERE %s = %s", l.Ref(), column(schema.RoleID), l.In(schema.RoleID, ":id"))
	text := fmt.Sprintf("SELECT CASE WHEN %s OR %s THEN 1 ELSE 0 END, %s, %s, %s, %s, %s, %s%s", claimed, justCancelled, stateExpression(l, false),
		l.Out(schema.RoleGroup, "t"), column(schema.RoleFinalState), column(schema.RoleAttempt), column(schema.RoleSnoozes), column(schema.RoleSteps), byID)
	if !q.db.OneWriter {
		text += " FOR UPDATE SKIP LOCKED"
	}
	var (
		found, held, exists bool
		state               sqlq.State
		final, steps        sql.NullString
		snoozes             sql.NullInt64
	)
	args := schema.Args{"id": w.id, "delay": -schema.Micros(schema.LeaseOf(&q.table))}
	err = j.runOn(ctx, tx, driver.Step{ByID: true}, text, args, func(rows driver.Rows) error {
		var n int
		err := rows.Scan(&n, &state, &w.queue, &final, &w.next.Attempt, &snoozes, &steps)
		found, held = true, n == 1
		return err
	})
	if err == nil && !found {
		err = j.runOn(ctx, tx, driver.Step{ByID: true}, "SELECT 1"+byID, args, func(driver.Rows) error { exists = true; return nil })
	}
	switch {
	case err != nil:
		return nil, err
	case held, exists:
		return nil, sqlq.ErrInFlight
	case !found:
		return nil, sqlq.ErrNotFound
	}
	w.next.Snoozes = int(snoozes.Int64)
	w.isDelayed = state == sqlq.StateDelayed
	w.hasEnded = state == sqlq.StateCompleted && final.String != string(sqlq.FinalCancelled)
	w.log, err = steplog.Parse([]byte(steps.String))
	return w, settle.Permanent(err)
}

// jobsOn is like [Queue.jobs], but reads the table's columns on ex. It fails unless the table can hold a waiting job.
func (q *Queue) jobsOn(ctx context.Context, ex driver.Execer) (*jobs, error) {
	m, err := q.messages(ctx, ex, "")
	if err != nil {
		return nil, err
	}
	for _, r := range []schema.Role{schema.RoleGroup, schema.RoleKey, schema.RoleSnoozes, schema.RoleFinalState, schema.RoleSteps} {
		if !m.l.Has(r) {
			return nil, fmt.Errorf("%s: the table has no %s column; describe it with sqlq.Jobs, and call Migrate: %w", q.name, r, errors.ErrUnsupported)
		}
	}
	return &jobs{messages: m, l: m.l}, nil
}

// wake makes the job due, unless it is already. ctx comes from [database.Database.Noting].
func (w *waiter) wake(ctx context.Context, tx driver.Execer) error {
	if !w.isDelayed {
		return nil
	}
	vs := w.values(schema.Values{ID: w.id})
	if _, err := w.makeDue(database.StatementContext(ctx, w.q.db), tx, vs); err != nil {
		return err
	}
	key := w.q.key
	key.Group = w.queue
	database.WakeOnCommit(ctx, w.q.db, key, 0)
	return nil
}

// DeliverSignal stores a signal in the steps of its job, and makes the job due if it waits for that signal.
func (q *Queue) DeliverSignal(ctx context.Context, signal workflow.Signal) error {
	noting, wakeConsumers := q.db.Noting(ctx)
	err := database.CommitLimited(ctx, q.db, func(tx driver.Execer) error {
		w, err := q.lockWaiter(ctx, tx, signal.Job)
		if err != nil {
			return err
		}
		if isNew, err := signal.IsNewTo(w.log, w.hasEnded); !isNew {
			return err
		}
		waited := w.log.Receive(signal.Entry(), signal.Value, w.next)
		steps, err := w.log.Encode()
		if err != nil {
			return settle.Permanent(fmt.Errorf("the job's steps and signals together: %w", err))
		}
		l := w.l
		update := fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s = %s", l.Ref(), l.Q(schema.RoleSteps), l.In(schema.RoleSteps, ":steps"), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
		if err := w.writeRows(ctx, tx, update, schema.Args{"id": w.id, "steps": steps}, 1); err != nil || !waited {
			return err
		}
		return w.wake(noting, tx)
	})
	if err == nil {
		wakeConsumers()
	}
	return err
}

// WakeParent makes a job due if it waits for a batch of children. ctx comes from [database.Database.Noting]. The
// error is sqlq.ErrInFlight if the call must be repeated.
func (q *Queue) WakeParent(ctx context.Context, tx driver.Execer, id, batch string) error {
	w, err := q.lockWaiter(ctx, tx, id)
	switch {
	case errors.Is(err, sqlq.ErrNotFound), settle.IsPermanent(err): // a job with unreadable steps reports that itself
		return nil
	case err != nil:
		return err
	case slices.ContainsFunc(w.log.Waiting(w.next), func(e steplog.Entry) bool { return e.Batch == batch }):
		return w.wake(ctx, tx)
	}
	return nil
}

// SignalPending reports whether the queue of a signal holds that signal undelivered. It reads the queue's backlog.
func (q *Queue) SignalPending(ctx context.Context, signal workflow.Signal) (pending bool, err error) {
	j, err := q.jobsOn(ctx, q.db.DB)
	if err != nil {
		return false, err
	}
	l := j.l
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND t.%s = %s", l.Out(schema.RoleHeaders, "t"), l.Ref(), l.Mine("t"), l.Q(schema.RoleKey), l.In(schema.RoleKey, ":key"))
	args := schema.Args{"group": workflow.SignalQueue(signal.Name), "key": signal.Job}
	err = j.runOn(ctx, database.Primary(q.db), driver.Step{Walk: true}, text, args, func(rows driver.Rows) error {
		var stored []byte
		if err := rows.Scan(&stored); err != nil {
			return err
		}
		headers, _ := schema.DecodeHeaders(stored) // the delivery finds no round in unreadable headers either
		pending = pending || headers.Get(workflow.RoundHeader) == signal.Round
		return nil
	})
	return pending, err
}

// LockIfEnded locks a job of any queue, and reports whether it has completed or is gone.
func (q *Queue) LockIfEnded(ctx context.Context, tx driver.Execer, id string) (hasEnded bool, err error) {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return false, err
	}
	key, err := j.key(id)
	if err != nil {
		return true, nil // no row has such an id
	}
	l := j.l
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE t.%s = %s", stateExpression(l, false), l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
	if !q.db.OneWriter {
		text += " FOR UPDATE"
	}
	state := sqlq.StateCompleted
	err = j.runOn(ctx, tx, driver.Step{ByID: true}, text, schema.Args{"id": key}, func(rows driver.Rows) error { return rows.Scan(&state) })
	return err == nil && state == sqlq.StateCompleted, err
}
