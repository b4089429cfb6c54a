package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file ends the waits of jobs in any queue of the table, for a signal or for their children.
//
// Nothing is delivered to a job while a worker may hold it. That worker could have decided to wait already, and its
// snooze would then undo the wake-up. It is also the only writer of the job's steps.

// waiter is a locked job that no worker holds.
type waiter struct {
	id           any
	queue        string
	isDelayed    bool // it is unfinished, and not due
	waitsInPlace bool // it heads its key in a FIFO queue, so its lease hides it
	hasEnded     bool // it never runs again
	isCancelled  bool // set even if a worker may still hold it
	next         steplog.Run
	log          steplog.Log
	created      time.Time
	ahead        time.Duration // how far this process's clock is ahead of the database's
	err          error         // why the job cannot be changed; the other fields are then invalid
	isClaimed    bool          // a worker may hold it
	heldSteps    string        // its Steps column then

	// What save writes.
	steps string // the new Steps column, or empty
	wakes bool
}

// waiters holds the results of lockWaiters by their ids.
type waiters map[string]*waiter

// lockWaiters locks jobs. The error of one is sqlq.ErrInFlight if a worker may hold it, or if another transaction
// has locked it.
func (j *jobs) lockWaiters(ctx context.Context, tx driver.Execer, ids []string) (waiters, error) {
	l := j.l
	d := j.q.db.Dialect
	column := func(r schema.Role) string { return "t." + l.Q(r) }
	flag := func(condition string) string { return "CASE WHEN " + condition + " THEN 1 ELSE 0 END" }
	marked := "1 = 0"
	if schema.CanMark(l) {
		marked = schema.Marked(l, "t.")
	}
	// A worker whose lease has expired can still settle its job until another one claims it. A worker of a cancelled
	// job can still store its step.
	claimed := fmt.Sprintf("%s IS NULL AND %s > 0 AND NOT (%s)", column(schema.RoleProcessedAt),
		d.Out(schema.RoleRetryAfter, l.Column(schema.RoleLockedUntil), column(schema.RoleLockedUntil)), marked)
	justCancelled := fmt.Sprintf("%s = '%s' AND %s > %s", column(schema.RoleFinalState), sqlq.FinalCancelled, column(schema.RoleProcessedAt),
		d.Later(l.Column(schema.RoleProcessedAt), ":delay"))
	fields := []string{
		l.Out(schema.RoleID, "t"), flag(claimed + " OR " + justCancelled), flag(marked), stateExpression(l, false), l.Out(schema.RoleGroup, "t"),
		column(schema.RoleFinalState), column(schema.RoleAttempt), column(schema.RoleSnoozes), column(schema.RoleSteps),
		createdOf(l), databaseNow(l),
	}
	asked := time.Now()
	keys := l.ParseIDs(ids)
	found := make(waiters, len(keys))
	isLocked := true
	scan := func(rows driver.Rows) error {
		w := new(waiter)
		var isHeld, isMarked int
		var state sqlq.State
		var final, steps sql.NullString
		var snoozes sql.NullInt64
		var created, now int64
		if err := rows.Scan(&w.id, &isHeld, &isMarked, &state, &w.queue, &final, &w.next.Attempt, &snoozes, &steps, &created, &now); err != nil {
			return err
		}
		found[schema.IDText(w.id)] = w
		w.isCancelled = isLocked && state == sqlq.StateCompleted && final.String == string(sqlq.FinalCancelled)
		if isHeld == 1 || !isLocked {
			w.err = sqlq.ErrInFlight
			w.isClaimed = isHeld == 1
			w.heldSteps = steps.String
			return nil
		}
		w.created = timeOf(created)
		w.ahead = asked.Sub(timeOf(now))
		w.next.Snoozes = int(snoozes.Int64)
		w.waitsInPlace = isMarked == 1
		w.isDelayed = state == sqlq.StateDelayed
		w.hasEnded = state == sqlq.StateCompleted && final.String != string(sqlq.FinalCancelled)
		w.log, w.err = steplog.Parse([]byte(steps.String))
		if errors.Is(w.err, steplog.ErrNewerFormat) { // a process of that release can do it
			w.err = fmt.Errorf("%w: %w", sqlq.ErrInFlight, w.err)
		} else {
			w.err = settle.Permanent(w.err)
		}
		return nil
	}
	// A claimed job is not locked, because its next step would have to wait for this commit.
	if err := j.readByID(ctx, tx, keys, fields, rowLock(" AND "+flag(claimed)+" = 0")+skipLocked, scan); err != nil {
		return nil, err
	}
	isLocked = false
	skipped := slices.DeleteFunc(keys, func(key any) bool { return found[schema.IDText(key)] != nil })
	return found, j.readByID(ctx, tx, skipped, fields, noLock, scan)
}

// of returns the waiter for an id that was passed to lockWaiters. The id must be spelled as the table spells
// it, because a job finds its signals by that text.
func (all waiters) of(id string) (*waiter, error) {
	if w := all[id]; w != nil {
		return w, w.err
	}
	return nil, sqlq.ErrNotFound
}

// save writes the changes of waiters in one round trip. ctx comes from [database.Database.Noting].
func (j *jobs) save(ctx context.Context, tx driver.Execer, all waiters) error {
	l := j.l
	var writes []rowWrite
	for _, w := range all {
		var set []string
		if w.steps != "" {
			set = append(set, l.Q(schema.RoleSteps)+" = "+l.In(schema.RoleSteps, ":steps"))
		}
		if w.wakes && w.isDelayed { // a new due time would move a ready job behind the backlog
			due := schema.RoleRetryAfter
			if w.waitsInPlace {
				due = schema.RoleLockedUntil
			}
			set = append(set, delayAssignment(l, due))
			key := j.q.key
			key.Group = w.queue
			database.WakeOnCommit(ctx, j.q.db, key, 0)
		}
		if len(set) > 0 {
			text := fmt.Sprintf("UPDATE %s SET %s WHERE %s = %s", l.Ref(), strings.Join(set, ", "), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
			writes = append(writes, rowWrite{text: text, args: schema.Args{"id": w.id, "steps": w.steps, "delay": int64(0)}, least: 1})
		}
	}
	return j.writeRows(ctx, tx, writes)
}

// WakeParent makes a job due if it waits for a batch of children. ctx comes from [database.Database.Noting]. The
// error is sqlq.ErrInFlight if the call must be repeated.
func (q *Queue) WakeParent(ctx context.Context, tx driver.Execer, id, batch string) error {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return err
	}
	all, err := j.lockWaiters(ctx, tx, []string{id})
	if err != nil {
		return err
	}
	w, err := all.of(id)
	switch {
	case errors.Is(err, sqlq.ErrNotFound), settle.IsPermanent(err): // a job with unreadable steps reports that itself
		return nil
	case w.isCancelled: // a resume makes it due
		return nil
	case err != nil:
		return err
	}
	w.wakes = slices.ContainsFunc(w.log.Waiting(w.next), func(e steplog.Entry) bool { return e.Batch == batch })
	return j.save(ctx, tx, all)
}

// LockParent locks a job of any queue. hasCompleted is also true if the job is gone.
func (q *Queue) LockParent(ctx context.Context, tx driver.Execer, id string) (hasCompleted, isDead bool, err error) {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return false, false, err
	}
	state := sqlq.StateCompleted
	var final sql.NullString
	fields := []string{stateExpression(j.l, false), "t." + j.l.Q(schema.RoleFinalState)}
	err = j.readByID(ctx, tx, j.l.ParseIDs([]string{id}), fields, waitForLock, func(rows driver.Rows) error { return rows.Scan(&state, &final) })
	hasCompleted = state == sqlq.StateCompleted
	return hasCompleted, !hasCompleted && final.String == string(sqlq.FinalDead), err
}
