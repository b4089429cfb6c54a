package admin

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes jobs by their row ids. Each step locks the rows that are free, keeps the counts of their
// batches, erases their outbox records, and deletes them. erase_select.go finds the rows of a filter.

// eraseStep is the number of jobs per transaction.
const eraseStep = 1000

// errLocked is the outcome of a row that another transaction has locked.
var errLocked = fmt.Errorf("%w: another transaction has locked it", sqlq.ErrInFlight)

var errRecordUnknown = settle.Permanent(errors.New("its outbox would send it again, and no outbox of this database handle has its record; " +
	"call outbox.New with the queue's database, or pass -outbox to settle jobs delete"))

// erasure deletes rows of one table: the queue's own, or a dead-letter table.
type erasure struct {
	*bulkChange
	home *schema.Layout // the queue's own table
	// groups has the groups whose rows may be deleted. Without any, all may.
	groups []string
	// deadGroups has groups whose unfinished rows are dead letters.
	deadGroups []string
	// byOrigin reports that the dead letters of other groups may be deleted too, if they came from the queue.
	byOrigin bool
	// oneQueue reports that the dead letters of other queues are spared in a shared group.
	oneQueue bool
	// byFilter reports that a job which is gone, or has left IfState, is not counted.
	byFilter bool
	// keepsSignals leaves the signals of a deleted job to their own queue, where the unread ones become dead letters.
	keepsSignals bool
	// parents has the parents of the batches whose completion jobs were deleted.
	parents map[string]bool

	// See erase_children.go.
	needed       []any          // the children whose parents may yet be deleted
	isConcluding bool           // those children get their last try
	parentJobs   map[string]any // the ids of the parents of deleted children, by their text

	rejected int // how many rows the database has refused to delete
}

// erasedRow is a locked row.
type erasedRow struct {
	candidate
	inBatch         bool
	hasChildren     bool
	tableHasSignals bool
	parentJob       any // nil unless it is a child

	// See erase_dependents.go.
	dependents             []any
	hasUnfinishedDependent bool
	obstacle               error // why the row or one of them cannot be deleted now
}

// eraseByID applies [sqlq.JobDelete].
func (q *Queue) eraseByID(ctx context.Context, ids []string, c sqlq.JobChange) (sqlq.JobResult, error) {
	none := sqlq.JobResult{Total: len(ids)}
	if err := q.checkStateName("IfState", c.IfState); err != nil && c.IfState != "" {
		return none, err
	}
	if c.IfState == sqlq.JobDead && c.DeadLetter == "" {
		return none, schema.ConfigError(q.name, "DeadLetter", "it is empty, but IfState is JobDead", "name the dead-letter queue")
	}
	e, err := q.newErasure(ctx, c)
	if err != nil {
		return none, err
	}
	e.result = none
	var keys []any
	for _, id := range ids {
		if key, err := e.key(id); err == nil {
			keys = append(keys, key)
		} else {
			e.record(id, err)
		}
	}
	if err = e.eraseAll(ctx, keys); err == nil {
		err = e.concludeChildren(ctx)
	}
	return e.result, err
}

// newErasure returns the erasure of the queue's rows that a change covers. A dead-letter table has its own
// ids, so it is covered only if IfState is JobDead.
func (q *Queue) newErasure(ctx context.Context, c sqlq.JobChange) (*erasure, error) {
	j, err := q.jobs(ctx, "")
	if err != nil {
		return nil, err
	}
	e := &erasure{bulkChange: &bulkChange{jobs: j, JobChange: c}, home: j.l, groups: []string{q.table.GroupValue}}
	switch name, isTable := schema.DeadTarget(&q.table, c.DeadLetter); {
	case c.DeadLetter == "":
	case isTable && c.IfState == sqlq.JobDead:
		e.jobs, err = q.jobs(ctx, c.DeadLetter)
	case !isTable && c.IfState == sqlq.JobDead:
		e.groups = []string{name}
		e.deadGroups = e.groups
	case !isTable && c.IfState == "":
		e.groups = append(e.groups, name)
		e.deadGroups = []string{name}
	}
	return e, err
}

// eraseAll deletes rows. It tries the locked ones again for a short time, because only a lock that lasts is
// that of a running job.
func (e *erasure) eraseAll(ctx context.Context, ids []any) error {
	if e.q.tx == nil { // it may need a connection, and the caller's transaction may have the last
		defer database.ClearCounts(ctx, e.q.db)
	}
	var until time.Time
	for len(ids) > 0 {
		var locked []any
		for step := range slices.Chunk(ids, eraseStep) {
			more, err := e.erase(ctx, step)
			if e.Progress != nil {
				e.Progress(e.result)
			}
			if err != nil {
				return err
			}
			locked = append(locked, more...)
		}
		if until.IsZero() {
			until = time.Now().Add(lockPatience)
		}
		if ids = locked; time.Now().After(until) {
			break
		}
		if len(ids) > 0 && !ctxtime.Sleep(ctx, lockPause) {
			return context.Cause(ctx)
		}
	}
	for _, id := range ids {
		e.record(schema.IDText(id), errLocked)
	}
	return e.nameOpenParents(ctx)
}

// erase deletes rows in one transaction, and counts their outcomes except for the locked ones, which it
// returns. If the database rejects a transaction of its own, it repeats each half.
func (e *erasure) erase(ctx context.Context, ids []any) (locked []any, err error) {
	db := e.q.db
	var outcomes []error
	if e.q.tx != nil {
		outcomes, err = e.eraseIn(ctx, e.q.tx, ids)
	} else {
		err = database.Paced(ctx, db, func() error {
			return ctxtime.Finish(ctx, func(ctx context.Context) error {
				return database.CommitLimited(ctx, db, func(tx driver.Execer) (err error) {
					outcomes, err = e.eraseIn(ctx, tx, ids)
					return err
				})
			})
		})
	}
	switch err = e.failed("deleting jobs", err); {
	case err == nil:
	case e.q.tx != nil, e.fatal(ctx, err):
		return nil, err
	case len(ids) == 1:
		outcomes = []error{err}
		e.rejected++
	default:
		failures := e.rejected
		e.q.operation(ctx, "erase").Failed(len(ids), err).Repeat(func() bool {
			var more []any
			if locked, err = e.erase(ctx, ids[:len(ids)/2]); err == nil {
				more, err = e.erase(ctx, ids[len(ids)/2:])
			}
			locked = append(locked, more...)
			return err == nil && e.rejected == failures
		})
		return locked, err
	}
	for i, outcome := range outcomes {
		switch {
		case errors.Is(outcome, errLocked):
			locked = append(locked, ids[i])
		case errors.As(outcome, new(neededError)) && !e.isConcluding:
			e.needed = append(e.needed, ids[i])
		case errors.Is(outcome, sqlq.ErrNotFound) && e.isConcluding: // it was deleted with its parent
			e.result.Done++
		case e.byFilter && isSkip(outcome) && !errors.Is(outcome, sqlq.ErrInFlight):
			e.result.Total--
		default:
			e.record(schema.IDText(ids[i]), outcome)
		}
	}
	return locked, nil
}

// eraseIn deletes rows in a transaction, and returns the outcome for each id.
func (e *erasure) eraseIn(ctx context.Context, tx driver.Execer, ids []any) (outcomes []error, err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ctx = database.StatementContext(ctx, e.q.db)
	rows, err := e.read(ctx, tx, ids, true)
	if err != nil {
		return nil, err
	}
	existing := rows
	if len(rows) < len(ids) && !e.q.db.OneWriter {
		if existing, err = e.read(ctx, tx, ids, false); err != nil {
			return nil, err
		}
	}
	if err := e.lockDependents(ctx, tx, rows); err != nil {
		return nil, err
	}
	if err := e.findParents(ctx, tx, rows); err != nil {
		return nil, err
	}
	var doomed, members []any
	outcomes = make([]error, len(ids))
	for i, id := range ids {
		row := rows.find(id)
		switch {
		case row != nil:
			outcomes[i] = cmp.Or(e.spares(row), row.obstacle)
		case existing.find(id) != nil:
			outcomes[i] = errLocked
		default:
			outcomes[i] = sqlq.ErrNotFound
		}
		if outcomes[i] != nil {
			continue
		}
		switch err := e.eraseRecord(ctx, tx, row); {
		case errors.Is(err, sqlq.ErrInFlight):
			outcomes[i] = errLocked
		case errors.Is(err, errResent):
			outcomes[i] = errRecordUnknown
		case err != nil:
			return nil, err
		case row.inBatch:
			members = append(members, row.ID)
			fallthrough
		default:
			doomed = append(doomed, row.ID)
			e.noteParent(parentOf(row))
			e.noteParentJob(row)
		}
	}
	if err := e.keepCounts(ctx, tx, members); err != nil {
		return nil, err
	}
	if err := e.delete(ctx, tx, withDependents(rows, doomed)); err != nil {
		return nil, err
	}
	return outcomes, e.freeKeys(ctx, tx, rows, doomed)
}

// erasedRows holds rows by the text of their ids.
type erasedRows map[string]*erasedRow

// find returns the row with an id, or nil. A caller may have spelled a UUID in capitals.
func (rows erasedRows) find(id any) *erasedRow {
	text := schema.IDText(id)
	if row := rows[text]; row != nil {
		return row
	}
	return rows[strings.ToLower(text)]
}

// inGroups returns the condition that a row t may be deleted, and its parameters. It may be empty.
func (e *erasure) inGroups() (string, schema.Args) {
	s := newTableSQL(e.l, action.Filter{})
	if len(e.groups) == 0 || !e.l.Has(schema.RoleGroup) {
		return "", s.args
	}
	condition := s.inGroups(e.groups...)
	if e.byOrigin && e.l.Has(schema.RoleHeaders) {
		isDead := s.flat.Mine("t")
		if e.l.Has(schema.RoleFinalState) {
			isDead = fmt.Sprintf("%s = '%s'", s.column(schema.RoleFinalState), sqlq.FinalDead)
		}
		s.args["origin"] = e.q.table.GroupValue
		origin := s.d.Header(e.l.Column(schema.RoleHeaders), s.column(schema.RoleHeaders), schema.OriginHeader)
		condition = fmt.Sprintf("(%s OR %s AND %s = :origin)", condition, isDead, origin)
	}
	return condition, s.args
}

// read returns the rows among the ids. If lock is true, it locks them, and omits those that are locked.
func (e *erasure) read(ctx context.Context, tx driver.Execer, ids []any, lock bool) (erasedRows, error) {
	l := e.l
	db := e.q.db
	var row erasedRow
	fields := []string{l.Out(schema.RoleID, "t"), stateExpression(l, false)}
	dest := []any{&row.ID, &row.state}
	for _, c := range []struct {
		role schema.Role
		into any
	}{
		{schema.RoleAttempt, &row.Attempt},
		{schema.RoleGroup, &row.group},
		{schema.RoleHeaders, &row.Headers},
		{schema.RoleUnique, &row.unique},
		{schema.RoleFinalState, &row.final},
	} {
		if l.Has(c.role) {
			fields = append(fields, l.Out(c.role, "t"))
			dest = append(dest, c.into)
		}
	}
	var batch sql.NullInt64
	if column := e.q.batchColumn(l); column != "" {
		fields = append(fields, "CASE WHEN "+column+" IS NOT NULL THEN 1 END")
		dest = append(dest, &batch)
	}
	var hasChildren, hasSignals sql.NullInt64
	if e.mayHaveDependents() {
		fields = append(fields, "CASE WHEN "+schema.HasChildren("t."+l.Q(schema.RoleSteps))+" THEN 1 END",
			"CASE WHEN "+anySignal(l)+" THEN 1 END")
		dest = append(dest, &hasChildren, &hasSignals)
	}
	inGroups, args := e.inGroups()
	args["among"] = db.Dialect.List(ids)
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", strings.Join(fields, ", "), l.Ref(), allOf(l.Among("t"), unindexed(inGroups)))
	if lock && !db.OneWriter {
		text += " FOR UPDATE SKIP LOCKED"
	}
	all := make(erasedRows, len(ids))
	err := e.runOn(ctx, tx, driver.Step{ByID: true}, text, args, func(rows driver.Rows) error {
		row = erasedRow{}
		err := rows.Scan(dest...)
		all[schema.IDText(row.ID)] = &erasedRow{candidate: row.candidate, inBatch: batch.Valid, hasChildren: hasChildren.Valid, tableHasSignals: hasSignals.Valid}
		return err
	})
	return all, err
}

// stateOf returns the state of a row's job.
func (e *erasure) stateOf(row *erasedRow) sqlq.JobState {
	state := liveStatus(sqlq.State(row.state), row.Attempt)
	_, isAdvisory := e.q.table.Form.(sqlq.AdvisoryLock)
	switch {
	case !sqlq.JobWaiting.Includes(state):
	case e.dead || slices.Contains(e.deadGroups, row.group.String) || e.byOrigin && !slices.Contains(e.groups, row.group.String):
		return sqlq.JobDead
	case isAdvisory && state == sqlq.JobReady && row.Attempt > 1: // its row does not tell it from a retry that is due
		return sqlq.JobRunning
	}
	return state
}

// spares returns why a row is not deleted, or nil.
func (e *erasure) spares(row *erasedRow) error {
	state := e.stateOf(row)
	if state == sqlq.JobRunning {
		return sqlq.ErrInFlight
	}
	if e.oneQueue && !e.dead && state == sqlq.JobDead {
		if origin := string(schema.HeaderValue(row.Headers, schema.OriginHeader)); origin != "" && origin != e.q.table.GroupValue {
			return skipError("it is a dead letter of another queue")
		}
	}
	return e.skip(state)
}

// eraseRecord erases the outbox record of a row, if it has one. The record of a finished job may have been
// purged, so only a waiting job needs one.
func (e *erasure) eraseRecord(ctx context.Context, tx driver.Execer, row *erasedRow) error {
	msg := row.Message(e.l)
	if msg.ID == "" { // a relay sets it
		return nil
	}
	queue := e.q.table
	if len(e.groups) == 0 {
		queue.GroupValue = row.group.String
	}
	record, err := e.outboxRecord(ctx, tx, &queue, msg)
	switch {
	case record != nil:
		return record.Erase(ctx, tx)
	case errors.Is(err, errResent) && !sqlq.JobWaiting.Includes(e.stateOf(row)):
		return nil
	}
	return err
}

// delete deletes locked rows.
func (e *erasure) delete(ctx context.Context, tx driver.Execer, ids []any) error {
	d := e.q.db.Dialect
	st, err := schema.CompileStatement(d, writeByID(e.l, nil, e.l.Among("")))
	if err != nil || len(ids) == 0 {
		return err
	}
	if err := e.eraseStepRows(ctx, tx, ids); err != nil {
		return err
	}
	var deleted int64
	var steps []driver.Step
	for part := range slices.Chunk(ids, schema.RowsPerStatement(d, eraseStep)) {
		steps = append(steps, driver.Step{SQL: st.SQL, Args: st.Args(&schema.Values{Among: d.List(part)}), ByID: true, Touched: func(n int64) { deleted += n }})
	}
	if err := tx.Batch(ctx, steps); err != nil || deleted == int64(len(ids)) {
		return err
	}
	return &settle.RefusedError{Reason: schema.SuppressorReason(e.l), Err: consume.ErrSuppressed}
}
