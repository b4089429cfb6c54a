package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file returns jobs that have ended to their queues, with their steps. It resets a row as a redrive does.

// Ended is a job that may be revived.
type Ended struct {
	ID    any
	Queue string // that it returns to
	// WasRunning reports that the job was cancelled during a run. Its handler may not have noticed that yet, so the
	// job becomes due only after one lease.
	WasRunning bool
}

// HomeQueue returns the queue of a row in the given group. That of a dead letter is the one that it came from.
func HomeQueue(group string, final sqlq.FinalState, storedHeaders []byte) string {
	if final != sqlq.FinalDead {
		return group
	}
	return cmp.Or(string(schema.HeaderValue(storedHeaders, schema.OriginHeader)), strings.TrimSuffix(group, action.DeadSuffix))
}

// WasRunning reports whether the stored history of a cancelled job ends with the run that the cancellation stopped.
func WasRunning(history string) bool {
	attempts := record.ParseHistory(history)
	return len(attempts) > 0 && attempts[len(attempts)-1].Outcome == string(sqlq.FinalCancelled)
}

// Resume returns a dead or cancelled job of the queue to it.
func (q *Queue) Resume(ctx context.Context, id string) error {
	noting, wakeConsumers := q.db.Noting(ctx)
	j, err := q.jobsOn(ctx, q.db.DB)
	if err != nil {
		return err
	}
	err = database.CommitLimited(ctx, q.db, func(tx driver.Execer) error {
		job, err := j.lockEnded(ctx, tx, id)
		if err != nil {
			return err
		}
		return q.Revive(noting, tx, []Ended{job})
	})
	if err != nil {
		return j.failed("resuming job "+id, err)
	}
	database.ClearCounts(ctx, q.db)
	wakeConsumers()
	return nil
}

// lockEnded locks a job of the queue that can be resumed.
func (j *jobs) lockEnded(ctx context.Context, tx driver.Execer, id string) (job Ended, err error) {
	if job.ID, err = j.key(id); err != nil {
		return job, err
	}
	l := j.l
	text := fmt.Sprintf("SELECT %s, %s, COALESCE(t.%s, ''), %s, COALESCE(t.%s, '') FROM %s AS t WHERE t.%s = %s", stateExpression(l, false), l.Out(schema.RoleGroup, "t"),
		l.Q(schema.RoleFinalState), l.Out(schema.RoleHeaders, "t"), l.Q(schema.RoleHistory), l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
	if !j.q.db.OneWriter {
		text += " FOR UPDATE"
	}
	var state sqlq.State
	var final sqlq.FinalState
	err = j.runOn(ctx, tx, driver.Step{ByID: true}, text, schema.Args{"id": job.ID}, func(rows driver.Rows) error {
		var group, history string
		var headers []byte
		err := rows.Scan(&state, &group, (*string)(&final), &headers, &history)
		job.Queue = HomeQueue(group, final, headers)
		job.WasRunning = final == sqlq.FinalCancelled && WasRunning(history)
		return err
	})
	switch {
	case err != nil:
		return job, err
	case state == 0:
		return job, fmt.Errorf("%w; if it has moved to a dead-letter table, redrive it", sqlq.ErrNotFound)
	case job.Queue != l.GroupValue:
		return job, fmt.Errorf("%w: it belongs to the queue %q; use that queue", sqlq.ErrNotFound, job.Queue)
	case state == sqlq.StateInFlight:
		return job, fmt.Errorf("%w: it is running", sqlq.ErrNotResumable)
	case final == sqlq.FinalCancelled, final == sqlq.FinalDead && state != sqlq.StateCompleted:
		return job, nil
	case state == sqlq.StateCompleted:
		return job, fmt.Errorf("%w: it has completed", sqlq.ErrNotResumable)
	}
	return job, fmt.Errorf("%w: it is waiting", sqlq.ErrNotResumable)
}

// Revive makes jobs of any queues of the table run again from their first attempt. It leaves out a job that has
// succeeded or been revived since the caller read it. ctx comes from [database.Database.Noting].
func (q *Queue) Revive(ctx context.Context, tx driver.Execer, ended []Ended) error {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return err
	}
	type effect struct {
		queue string
		delay time.Duration
	}
	sets := map[effect][]any{}
	for _, job := range ended {
		e := effect{queue: job.Queue}
		if job.WasRunning {
			e.delay = schema.LeaseOf(&q.table)
		}
		sets[e] = append(sets[e], job.ID)
	}
	l := j.l
	redrive := &deadStore{l: l, home: l}
	set := slices.DeleteFunc(redrive.fresh(), func(assignment string) bool { return strings.HasPrefix(assignment, l.Q(schema.RoleRetryAfter)+" = ") })
	set = append(set, delayAssignment(l, schema.RoleRetryAfter))
	failed := fmt.Sprintf("%s <> '%s'%s", l.Q(schema.RoleFinalState), sqlq.FinalSucceeded, redrive.unheld(""))
	update := writeByID(l, set, allOf(l.Among(""), unindexed(failed)))
	for e, ids := range sets {
		for part := range slices.Chunk(ids, schema.RowsPerStatement(q.db.Dialect, eraseStep)) {
			args := schema.Args{"among": q.db.Dialect.List(part), "dead": e.queue, "delay": schema.Micros(e.delay)}
			if err := j.writeRows(ctx, tx, update, args, 0); err != nil {
				return err
			}
		}
		key := q.key
		key.Group = e.queue
		database.WakeOnCommit(ctx, q.db, key, e.delay)
	}
	return nil
}

// writeRows runs a statement that changes rows by their ids. It fails unless that changes at least the given number.
func (j *jobs) writeRows(ctx context.Context, tx driver.Execer, text string, args schema.Args, least int64) (err error) {
	var n int64
	step := driver.Step{ByID: true, Touched: func(rows int64) { n = rows }}
	args["now"] = time.Now().UnixMicro()
	if step.SQL, step.Args, err = schema.Bind(j.q.db.Dialect, text, args); err != nil {
		return err
	}
	if err := tx.Batch(database.StatementContext(ctx, j.q.db), []driver.Step{step}); err != nil || n >= least {
		return err
	}
	return &settle.RefusedError{Reason: schema.SuppressorReason(j.l), Err: consume.ErrSuppressed}
}
