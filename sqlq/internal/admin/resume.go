package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file returns jobs that have ended to their queues, with their steps. It resets a row as a redrive does.

// Ended is a job that may be revived.
type Ended struct {
	ID    any
	Queue string // that it returns to
	// Interrupted is when the job was cancelled during a run, if it was. Its handler may not have noticed that yet, so
	// the job becomes due no earlier than one lease later.
	Interrupted time.Time
	// KeepsDue makes the job due when it was before its cancellation.
	KeepsDue bool
	// HasUsedAnAttempt makes the job continue with its second attempt, so a worker that allows one does not start it.
	HasUsedAnAttempt bool

	uniqueKey string // that Resume takes again, or empty
}

// HomeQueue returns the queue of a row in the given group. That of a dead letter is the one that it came from.
func HomeQueue(group string, final sqlq.FinalState, storedHeaders []byte) string {
	if final != sqlq.FinalDead {
		return group
	}
	return cmp.Or(string(schema.HeaderValue(storedHeaders, schema.OriginHeader)), strings.TrimSuffix(group, action.DeadSuffix))
}

// Interrupted returns when a cancellation stopped the last run in a job's stored history, or else the zero time.
func Interrupted(history string) time.Time {
	attempts := record.ParseHistory(history)
	if len(attempts) == 0 || attempts[len(attempts)-1].Outcome != string(sqlq.FinalCancelled) {
		return time.Time{}
	}
	last := attempts[len(attempts)-1]
	return last.Start.Add(last.Duration)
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
		if err := q.Revive(noting, tx, []Ended{job}); err != nil {
			return err
		}
		return j.retakeKey(ctx, tx, job)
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
	fields := []string{
		stateExpression(l, false), l.Out(schema.RoleGroup, "t"), "COALESCE(t." + l.Q(schema.RoleFinalState) + ", '')",
		l.Out(schema.RoleHeaders, "t"), "COALESCE(t." + l.Q(schema.RoleHistory) + ", '')",
	}
	var state sqlq.State
	var final sqlq.FinalState
	err = j.readByID(ctx, tx, []any{job.ID}, fields, waitForLock, func(rows driver.Rows) error {
		var group, history string
		var headers []byte
		err := rows.Scan(&state, &group, (*string)(&final), &headers, &history)
		job.Queue = HomeQueue(group, final, headers)
		job.uniqueKey = string(schema.HeaderValue(headers, schema.UniqueHeader))
		if final == sqlq.FinalCancelled {
			job.Interrupted = Interrupted(history)
		}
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

// retakeKey gives a revived job its unique key, or returns an error that names the key's holder.
func (j *jobs) retakeKey(ctx context.Context, tx driver.Execer, job Ended) error {
	l := j.l
	if job.uniqueKey == "" || !l.Has(schema.RoleUnique) {
		return nil
	}
	ctx = database.StatementContext(ctx, j.q.db)
	if err := l.FreeExpiredKeys(ctx, tx, schema.StoredKey{Group: job.Queue, Key: job.uniqueKey}); err != nil {
		return err
	}
	// The unique index decides, because a publisher may take the key at any time.
	args := schema.Args{"id": job.ID, "unique": job.uniqueKey}
	take := fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s = %s", l.Ref(), l.Q(schema.RoleUnique), l.In(schema.RoleUnique, ":unique"), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
	rejected := database.WithinStages(ctx, j.q.db, tx, func(tx driver.Execer) error {
		return j.writeRows(ctx, tx, []rowWrite{{text: take, args: args}})
	})
	if rejected == nil || errors.Is(rejected, database.ErrTxAborted) {
		return rejected
	}
	var holder any
	find := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Out(schema.RoleID, "t"), l.Ref(), l.HasKey(":group"))
	if err := j.runOn(ctx, tx, driver.Step{}, find, args, func(rows driver.Rows) error { return rows.Scan(&holder) }); err != nil || holder == nil {
		return errors.Join(rejected, err)
	}
	return settle.Permanent(fmt.Errorf("%w: job %s holds its unique key; cancel that job or let it end", settle.ErrDuplicate, schema.IDText(holder)))
}

// Revive makes jobs of any queues of the table run again. It leaves out a job that is no longer dead or cancelled.
// ctx comes from [database.Database.Noting].
func (q *Queue) Revive(ctx context.Context, tx driver.Execer, ended []Ended) error {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return err
	}
	type effect struct {
		queue                      string
		delay                      time.Duration
		keepsDue, hasUsedAnAttempt bool
	}
	sets := map[effect][]any{}
	now, lease := time.Now(), schema.LeaseOf(&q.table)
	for _, job := range ended {
		passed := max(0, now.Sub(job.Interrupted)).Truncate(time.Second) // so that jobs share a statement
		e := effect{queue: job.Queue, delay: max(0, lease-passed), keepsDue: job.KeepsDue, hasUsedAnAttempt: job.HasUsedAnAttempt}
		sets[e] = append(sets[e], job.ID)
	}
	l := j.l
	var writes []rowWrite
	for e, ids := range sets {
		redrive := &deadStore{l: l, home: l, instead: map[schema.Role]string{schema.RoleRetryAfter: q.db.Dialect.Later(l.Column(schema.RoleRetryAfter), ":delay")}}
		if e.keepsDue {
			redrive.instead[schema.RoleRetryAfter] = schema.RestoredDue(l)
		}
		if e.hasUsedAnAttempt {
			redrive.instead[schema.RoleAttempt] = "2"
		}
		failed := fmt.Sprintf("%s IN ('%s', '%s')%s", l.Q(schema.RoleFinalState), sqlq.FinalDead, sqlq.FinalCancelled, redrive.unheld(""))
		update := writeByID(l, redrive.fresh(), allOf(l.Among(""), unindexed(failed)))
		for part := range slices.Chunk(ids, schema.RowsPerStatement(q.db.Dialect, eraseStep)) {
			args := schema.Args{"among": q.db.Dialect.List(part), "dead": e.queue, "delay": schema.Micros(e.delay)}
			writes = append(writes, rowWrite{text: update, args: args})
		}
		key := q.key
		key.Group = e.queue
		database.WakeOnCommit(ctx, q.db, key, e.delay)
	}
	return j.writeRows(ctx, tx, writes)
}
