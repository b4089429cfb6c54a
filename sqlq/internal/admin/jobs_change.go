package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file changes many jobs. A batch locks its free rows, and changes them together (jobs_change_set.go).
// Its other jobs, or all of them after a failure, are then changed one at a time (message_changes.go). That is
// slower than a consumer, so the rows that a claim has locked must not hold up the rest of the backlog.

const (
	changeBatch  = 100 // jobs per transaction
	maxJobErrors = 100 // reasons kept for skipped jobs, and for failed jobs
)

// skipError is the reason why a job was left unchanged because of its state.
type skipError string

func (e skipError) Error() string { return string(e) }

// errDue is why a ready job is not made due.
const errDue = skipError("it is already due")

// errOneByOne ends a batch whose jobs must be changed one at a time.
var errOneByOne = errors.New("the batch needs separate transactions")

// errPassedOver is the outcome of a job that its batch has left out, because another transaction had locked it.
var errPassedOver = errors.New("its row is locked")

// bulkChange is one call of ChangeJobs.
type bulkChange struct {
	*jobs
	sqlq.JobChange
	result sqlq.JobResult
	// memberOf, if set, is a job batch. A job that is not in it counts as gone.
	memberOf string
}

// ChangeJobs applies one change to many jobs.
func (q *Queue) ChangeJobs(ctx context.Context, ids []string, c sqlq.JobChange) (sqlq.JobResult, error) {
	ids = distinct(slices.Clone(ids))
	if c.Action == sqlq.JobDelete {
		return q.eraseByID(ctx, ids, c)
	}
	return q.changeJobs(ctx, ids, c, "")
}

// CancelMembers cancels jobs if they are still members of a job batch. A resumed parent moves its
// cancelled children to a new batch, where a process that has listed them earlier must not cancel them again.
func (q *Queue) CancelMembers(ctx context.Context, batch string, ids []string) (sqlq.JobResult, error) {
	return q.changeJobs(ctx, ids, sqlq.JobChange{Action: sqlq.JobCancel}, batch)
}

func (q *Queue) changeJobs(ctx context.Context, ids []string, c sqlq.JobChange, memberOf string) (sqlq.JobResult, error) {
	j, err := q.jobs(ctx, "")
	b := &bulkChange{jobs: j, JobChange: c, result: sqlq.JobResult{Total: len(ids)}, memberOf: memberOf}
	if err == nil {
		err = b.validate()
	}
	if err != nil {
		return b.result, err
	}
	defer database.ClearCounts(ctx, q.db)
	for batch := range slices.Chunk(ids, changeBatch) {
		rest, failed, err := b.together(ctx, batch)
		for i := 0; err == nil && i < len(rest); i++ {
			failed.RepeatPart(func() bool {
				err = database.Paced(ctx, q.db, func() error { return b.alone(ctx, rest[i]) })
				return err == nil || isSkip(err)
			})
			if err == nil || !b.fatal(ctx, err) {
				b.record(rest[i], err)
				err = nil
			}
		}
		if c.Progress != nil {
			c.Progress(b.result)
		}
		if err != nil {
			return b.result, err
		}
	}
	return b.result, nil
}

func (b *bulkChange) validate() error {
	name := b.q.name
	if err := b.q.checkStateName("IfState", b.IfState); err != nil && b.IfState != "" {
		return err
	}
	switch {
	case b.alteration("") == nil:
		return schema.ConfigError(name, "Action", fmt.Sprintf("%q is not an action", b.Action), "use JobRunNow, JobRunAgain, JobCancel, JobSetPriority or JobDelete")
	case b.IfState == sqlq.JobCompleted || b.IfState == sqlq.JobDead:
		return fmt.Errorf("%s: %s jobs have finished and cannot be changed; JobRunAgain repeats completed jobs, and package deadletter redrives dead jobs: %w", name, b.IfState, errors.ErrUnsupported)
	case b.Action == sqlq.JobRunNow && b.later == nil:
		return fmt.Errorf("%s: the table has no RetryAfter column, so every job is already due: %w", name, errors.ErrUnsupported)
	case b.Action == sqlq.JobSetPriority && b.priority == nil:
		return fmt.Errorf("%s: the table has no Priority column; add it and set Table.Priority: %w", name, errors.ErrUnsupported)
	}
	if check := b.alteration("").refused; check != nil {
		return check(b.messages)
	}
	return nil
}

// alteration returns the change to one job, or nil if the action is unknown.
func (b *bulkChange) alteration(id string) *alteration {
	switch b.Action {
	case sqlq.JobRunNow:
		return b.q.reschedule(id, 0)
	case sqlq.JobCancel:
		return b.q.cancel(id)
	case sqlq.JobSetPriority:
		return b.q.prioritize(id, b.Priority)
	}
	return nil
}

// skip returns why a job in the given state is left unchanged, or nil.
func (b *bulkChange) skip(state sqlq.JobState) error {
	switch {
	case b.IfState != "" && !b.IfState.Includes(state):
		return skipError(fmt.Sprintf("it is %s, no longer %s", state, b.IfState))
	case b.Action == sqlq.JobRunNow && state == sqlq.JobReady: // a new due time would move it behind the backlog
		return errDue
	}
	return nil
}

// notify reports to consumers a committed change to a row.
func (b *bulkChange) notify(s *database.Shared, row any) {
	switch b.Action {
	case sqlq.JobRunNow:
		database.WakeQueue(s, b.q.key, 0)
	case sqlq.JobCancel:
		b.q.notifyCancelled(s, row)
	}
}

// together changes jobs in one transaction, and returns the ids that it has not dealt with. If the
// transaction has failed, it also returns their group.
func (b *bulkChange) together(ctx context.Context, ids []string) (rest []string, failed *fallback.Group, err error) {
	db := b.q.db
	keys := b.l.ParseIDs(ids)
	if len(keys) < 2 {
		return ids, nil, nil
	}
	var changed []*candidate
	var changeErr error           // of the statements that write
	var outcomes map[string]error // by id; a job without an entry is gone
	change := func(ctx context.Context, ex driver.Execer) error {
		changed = nil
		outcomes = make(map[string]error, len(ids))
		rows, err := b.unfinishedAmong(ctx, ex, keys, !db.OneWriter)
		if err == nil && len(rows) < len(keys) {
			err = b.explainMissing(ctx, ex, keys, outcomes)
		}
		if err != nil {
			return err
		}
		for _, row := range rows {
			id := schema.IDText(row.ID)
			state := sqlq.State(row.state)
			a := b.alteration(id)
			if outcomes[id] = b.skip(b.status(state, row.Attempt)); outcomes[id] == nil && a.busy(state) {
				outcomes[id] = sqlq.ErrInFlight
			}
			if outcomes[id] == nil {
				changed = append(changed, row)
			}
		}
		for id := range outcomes {
			if !slices.Contains(ids, id) { // the caller spelled it differently
				return errOneByOne
			}
		}
		if n, err := b.changeAll(database.StatementContext(ctx, db), ex, changed); err != nil || n != int64(len(changed)) {
			changeErr = err
			return errors.Join(errOneByOne, err)
		}
		return nil
	}
	err = database.Paced(ctx, db, func() error {
		return ctxtime.Finish(ctx, func(ctx context.Context) error {
			return database.CommitLimited(ctx, db, func(ex driver.Execer) error { return change(ctx, ex) })
		})
	})
	switch {
	case err == nil:
	case ctx.Err() == nil && errors.Is(err, errOneByOne), !b.fatal(ctx, err):
		failed = b.q.operation(ctx, "change jobs").Failed(len(ids), err)
		failed.Routine = failed.Routine || errors.Is(err, errOneByOne) && changeErr == nil
		return ids, failed, nil
	case errors.Is(err, context.Cause(ctx)):
		return nil, nil, b.failed("changing jobs", err)
	default:
		return nil, nil, b.failed("changing jobs", errors.Join(context.Cause(ctx), err))
	}
	if shared, err := db.Shared(ctx); err == nil {
		for _, row := range changed {
			b.notify(shared, row.ID)
		}
	}
	for _, id := range ids {
		switch err, found := outcomes[id]; {
		case !found:
			b.record(id, sqlq.ErrNotFound)
		case errors.Is(err, errPassedOver), errors.Is(err, sqlq.ErrInFlight) && b.Action == sqlq.JobCancel:
			rest = append(rest, id)
		default:
			b.record(id, err)
		}
	}
	return rest, nil, nil
}

// explainMissing sets the outcome that each job has unless the batch has locked it. Jobs that are gone get none.
func (b *bulkChange) explainMissing(ctx context.Context, ex driver.Execer, ids []any, outcomes map[string]error) error {
	reasons, err := b.elsewhere(ctx, ex, ids)
	if err != nil {
		return err
	}
	maps.Copy(outcomes, reasons)
	rows, err := b.unfinishedAmong(ctx, ex, ids, false)
	for _, row := range rows {
		outcomes[schema.IDText(row.ID)] = errPassedOver
	}
	return err
}

// unfinishedAmong returns the unfinished jobs among the ids. If lock is true, it locks them, and omits those that are
// already locked.
func (b *bulkChange) unfinishedAmong(ctx context.Context, ex driver.Execer, ids []any, lock bool) (all []*candidate, err error) {
	l := b.l
	db := b.q.db
	key := "NULL"
	if l.Has(schema.RoleUnique) {
		key = l.Out(schema.RoleUnique, "t")
	}
	text := fmt.Sprintf("SELECT %s, %s, %s FROM %s WHERE %s AND %s", l.Out(schema.RoleID, "t"), b.statusFields(), key, schema.TableByID(l), l.Among("t"), schema.ListedRows(l))
	if b.memberOf != "" {
		text += " AND " + unindexed(b.q.batchColumn(l)+" = :batch")
	}
	if lock {
		text += " FOR UPDATE SKIP LOCKED"
	}
	text, args, err := schema.Bind(db.Dialect, text, schema.Args{"among": db.Dialect.List(ids), "group": l.GroupValue, "batch": b.memberOf, "now": time.Now().UnixMicro()})
	if err != nil {
		return nil, err
	}
	err = ex.Batch(database.StatementContext(ctx, db), []driver.Step{{SQL: text, Args: args, ByID: true, Rows: func(rows driver.Rows) error {
		for rows.Next() {
			c := &candidate{}
			if err := rows.Scan(&c.ID, &c.state, &c.Attempt, &c.unique); err != nil {
				return err
			}
			all = append(all, c)
		}
		return rows.Err()
	}}})
	return all, err
}

// alone changes one job in its own transaction.
func (b *bulkChange) alone(ctx context.Context, id string) error {
	l := b.l
	a := b.alteration(id)
	status, err := schema.CompileStatement(b.q.db.Dialect, fmt.Sprintf("SELECT %s FROM %s AS t WHERE t.%s = %s", b.statusFields(), l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id")))
	if err != nil {
		return err
	}
	var skipped error
	change := a.make
	a.make = func(ctx context.Context, ex driver.Execer, m *messages, vs *schema.Values) (int64, error) {
		if b.memberOf != "" {
			if members, err := b.unfinishedAmong(ctx, ex, []any{vs.ID}, false); len(members) == 0 {
				return 0, cmp.Or(err, sqlq.ErrNotFound)
			}
		}
		var c candidate
		if _, err := driver.QueryOne(ctx, ex, status.SQL, status.Args(vs), &c.state, &c.Attempt); err != nil {
			return 0, err
		}
		if skipped = b.skip(b.status(sqlq.State(c.state), c.Attempt)); skipped != nil {
			return 0, skipped
		}
		return change(ctx, ex, m, vs)
	}
	switch err := b.q.alter(ctx, a, b.notify); {
	case err != nil && skipped != nil:
		return skipped
	case errors.Is(err, sqlq.ErrInFlight) && b.Action == sqlq.JobCancel && (b.IfState == "" || b.IfState.Includes(sqlq.JobRunning)):
		return b.q.cancelRunning(ctx, id, err)
	default:
		return err
	}
}

// isSkip reports whether err means that a job was left unchanged because of its state.
func isSkip(err error) bool {
	return errors.As(err, new(skipError)) || errors.Is(err, sqlq.ErrNotFound) || errors.Is(err, sqlq.ErrInFlight)
}

// fatal reports whether err would recur for the remaining jobs.
func (b *bulkChange) fatal(ctx context.Context, err error) bool {
	db := b.q.db
	if ctx.Err() != nil || errors.As(err, new(*settle.ConfigError)) {
		return true
	}
	return !isSkip(err) && !settle.IsPermanent(err) && !errors.As(err, new(*settle.RefusedError)) && !database.Classify(db, err).Locked && !db.Answered(err)
}

// record counts the outcome for one job.
func (b *bulkChange) record(id string, err error) {
	r := &b.result
	if err == nil || errors.Is(err, errDue) && b.IfState == sqlq.JobWaiting {
		r.Done++
		return
	}
	count := &r.Failed
	if isSkip(err) {
		count = &r.Skipped
	}
	if *count++; *count <= maxJobErrors {
		r.Errors = append(r.Errors, sqlq.JobError{ID: id, Skipped: isSkip(err), Err: err})
	}
}
