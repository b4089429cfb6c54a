package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file cancels and changes single messages. The row is locked first, so a settlement either
// precedes the change or sees it. The wait for the lock is short, because a row lock lasts as long
// as its handler runs.

// Cancel cancels a message, through its consumer if only that can end it.
func (q *Queue) Cancel(ctx context.Context, id string) error {
	err := q.alter(ctx, q.cancel(id), q.notifyCancelled)
	if errors.Is(err, sqlq.ErrInFlight) {
		return q.cancelRunning(ctx, id, err)
	}
	return err
}

// cancelNow cancels a message without involving its consumer or its outbox.
func (q *Queue) cancelNow(ctx context.Context, id string) error {
	return q.alter(ctx, q.cancelRow(id), q.notifyCancelled)
}

func (q *Queue) notifyCancelled(s *database.Shared, row any) {
	consume.NotifyCancelled(s, q.key, row)
	workflow.AnnounceEnd(workflow.JobRef{DB: q.db, Table: q.table.Name, ID: schema.IDText(row)})
}

// CancelIn cancels a message in the caller's transaction. It never waits for a handler.
func (q *Queue) CancelIn(ctx context.Context, tx driver.Execer, id string) error {
	_, err := q.alterIn(ctx, tx, q.cancel(id))
	return err
}

// Reschedule changes a message's due time.
func (q *Queue) Reschedule(ctx context.Context, id string, after time.Duration) error {
	return q.alter(ctx, q.reschedule(id, after), func(s *database.Shared, _ any) { database.WakeQueue(s, q.key, max(0, after)) })
}

// RescheduleIn is like [Queue.Reschedule], but runs in the caller's transaction.
func (q *Queue) RescheduleIn(ctx context.Context, tx driver.Execer, id string, after time.Duration) error {
	if _, err := q.alterIn(ctx, tx, q.reschedule(id, after)); err != nil {
		return err
	}
	if besides := database.WakeOnCommit(ctx, q.db, q.key, max(0, after)); len(besides) > 0 {
		return tx.Batch(ctx, besides)
	}
	return nil
}

// SetPriority changes a message's priority.
func (q *Queue) SetPriority(ctx context.Context, id string, priority int) error {
	return q.alter(ctx, q.prioritize(id, priority), func(*database.Shared, any) {})
}

// SetPriorityIn is like [Queue.SetPriority], but runs in the caller's transaction.
func (q *Queue) SetPriorityIn(ctx context.Context, tx driver.Execer, id string, priority int) error {
	_, err := q.alterIn(ctx, tx, q.prioritize(id, priority))
	return err
}

// changes holds the statements that change one row. All except hold require the row to be locked.
type changes struct {
	hold            *schema.Statement
	cancel          []*schema.Statement
	take, taken     *schema.Statement // claim the row for Statements.Drop, which needs a fence
	later, priority *setting          // nil if the table lacks the column
	laterInPlace    *setting          // reschedules a FIFO row that waits in place; nil if the table cannot mark one
	ends            *schema.Statement // finds a row that expires within :delay; nil without expiry

	// uniqueKey selects a row's id, its unique key and whether it may be running; nil if no row has a predecessor.
	uniqueKey *schema.Statement
	// The statements of [messages.holdRunningKey]; nil if the table needs or stores no hold.
	hasHold, addHold, extendHold *schema.Statement
}

// setting sets one column of a locked row.
type setting struct{ has, write *schema.Statement }

// exec returns 0 if the write did not take effect. It reads the value first, because a caller's
// pool may count only changed rows.
func (s *setting) exec(ctx context.Context, ex driver.Execer, vs *schema.Values) (n int64, err error) {
	if _, err = driver.QueryOne(ctx, ex, s.has.SQL, s.has.Args(vs), &n); err != nil || n > 0 {
		return n, err
	}
	return s.write.Exec(ctx, ex, vs)
}

// prepare compiles the statements for a table with the given form. The comments show them for a standard table
// "jobs", without casts. Words in angle brackets stand for longer expressions.
func (c *changes) prepare(l *schema.Layout, form sqlq.Form) (err error) {
	this := fmt.Sprintf("%s = %s", l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
	text := func(format string, args ...any) *schema.Statement {
		st, failed := schema.CompileStatement(schema.DialectOf(l), fmt.Sprintf(format, args...))
		err = errors.Join(err, failed)
		return st
	}

	// SELECT t.id, <state> FROM jobs AS t WHERE t.id = :id AND <unprocessed, in this queue> FOR UPDATE NOWAIT
	c.hold = text("%s", schema.DialectOf(l).NoWait(fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE t.%s AND %s", l.Out(schema.RoleID, "t"), stateCondition(l), l.Ref(), this, l.Mine("t"))))

	end := cancelAssignments(l, form)
	switch own := l.Statements.Drop; {
	case len(own) > 0:
		// A custom Statements.Drop needs a fence, so two statements claim the row before it:
		//   UPDATE jobs SET attempt = attempt + 1, locked_until = <now + :lease> WHERE id = :id
		//   SELECT <the columns of a claim> FROM jobs AS t WHERE t.id = :id
		var set []string
		if l.Has(schema.RoleAttempt) {
			set = append(set, schema.NextAttempt(l).Set...)
		}
		if l.Has(schema.RoleLockedUntil) {
			set = append(set, l.Q(schema.RoleLockedUntil)+" = "+schema.DialectOf(l).Later(l.Column(schema.RoleLockedUntil), ":lease"))
		}
		if len(set) > 0 {
			c.take = text("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(set, ", "), this)
		}
		c.taken = text("SELECT %s FROM %s AS t WHERE t.%s", l.Fields("t"), l.Ref(), this)
		for _, one := range own {
			c.cancel = append(c.cancel, text("%s", one))
		}
	case len(end) > 0:
		// UPDATE jobs SET processed_at = <now>, <the other assignments of a drop> WHERE id = :id
		c.cancel = append(c.cancel, text("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(end, ", "), this))
	default:
		// DELETE FROM jobs WHERE id = :id
		c.cancel = append(c.cancel, text("DELETE FROM %s WHERE %s", l.Ref(), this))
	}
	if _, locked := form.(sqlq.RowLock); !locked && schema.MarksPredecessors(l) && l.Has(schema.RoleRetryAfter) {
		// SELECT id, unique_key, CASE WHEN locked_until > <now> THEN 1 ELSE 0 END FROM jobs WHERE id = :id
		c.uniqueKey = text("%s", schema.DialectOf(l).Latest(fmt.Sprintf("SELECT %s, %s, CASE WHEN %s THEN 1 ELSE 0 END FROM %s WHERE %s",
			l.Out(schema.RoleID, ""), l.Out(schema.RoleUnique, ""), schema.MayRun(l, isLease(form)), l.Ref(), this)))
	}
	if c.uniqueKey != nil && schema.StoresHolds(l) {
		// SELECT 1 FROM jobs AS t WHERE t.unique_key = :unique AND t.queue = :hold_group
		c.hasHold = text("SELECT 1 FROM %s AS t WHERE %s", l.Ref(), l.HasKey(":hold_group"))
		// INSERT INTO jobs (queue, retry_after, unique_key, ...) VALUES (:hold_group, <now + :hold_for>, :unique, ...)
		c.addHold = text("%s", schema.HoldRow(l).Row())
		// UPDATE jobs AS t SET retry_after = <now + :hold_for> WHERE t.unique_key = :unique AND t.queue = :hold_group
		c.extendHold = text("%s", schema.ExtendHold(l))
	}

	// An assignment such as "priority = :priority" is also a valid condition, so it serves both statements:
	//   SELECT 1 FROM jobs WHERE id = :id AND priority = :priority
	//   UPDATE jobs SET priority = :priority WHERE id = :id
	set := func(to string) *setting {
		return &setting{has: text("SELECT 1 FROM %s WHERE %s AND %s", l.Ref(), this, to), write: text("UPDATE %s SET %s WHERE %s", l.Ref(), to, this)}
	}
	if l.Has(schema.RoleRetryAfter) {
		// UPDATE jobs SET retry_after = <now + :delay> WHERE id = :id
		c.later = set(delayAssignment(l, schema.RoleRetryAfter))
		if l.Has(schema.RoleExpiresAt) {
			// SELECT 1 FROM jobs AS t WHERE t.id = :id AND t.expires_at <= <now + :delay> AND NOT <has finished a step>
			c.ends = text("SELECT 1 FROM %s AS t WHERE t.%s AND %s", l.Ref(), this, schema.ExpiresWithin(l))
		}
	}
	if schema.CanMark(l) {
		// UPDATE jobs SET locked_until = <now + :delay> WHERE id = :id AND <waits in place>
		to := delayAssignment(l, schema.RoleLockedUntil)
		marked := this + " AND " + schema.Marked(l, "")
		c.laterInPlace = &setting{has: text("SELECT 1 FROM %s WHERE %s AND %s", l.Ref(), marked, to), write: text("UPDATE %s SET %s WHERE %s", l.Ref(), to, marked)}
	}
	if l.Has(schema.RolePriority) {
		c.priority = set(priorityAssignment(l))
	}
	return err
}

func isLease(form sqlq.Form) bool {
	_, ok := form.(sqlq.Lease)
	return ok
}

// cancelAssignments returns the assignments that cancel a row. Without any, the row is deleted.
func cancelAssignments(l *schema.Layout, form sqlq.Form) []string {
	set := schema.CancelChange(l).Set
	if _, ok := form.(sqlq.AdvisoryLock); ok && len(set) > 0 { // the attempt is the whole fence
		set = append(set, schema.NextAttempt(l).Set...)
	}
	return set
}

// delayAssignment sets a time column to :delay from now.
func delayAssignment(l *schema.Layout, r schema.Role) string {
	return l.Q(r) + " = " + schema.DialectOf(l).Later(l.Column(r), ":delay")
}

func priorityAssignment(l *schema.Layout) string {
	return l.Q(schema.RolePriority) + " = " + l.In(schema.RolePriority, ":priority")
}

// alteration describes a change to one message.
type alteration struct {
	id, doing string
	refused   func(*messages) error                                                                      // validates the change against the table; may be nil
	busy      func(sqlq.State) bool                                                                      // the states in which the change is not allowed
	make      func(ctx context.Context, ex driver.Execer, m *messages, vs *schema.Values) (int64, error) // changes the locked row
}

// cancel is like cancelRow, but first marks the message's outbox record.
func (q *Queue) cancel(id string) *alteration {
	a := q.cancelRow(id)
	end := a.make
	a.make = func(ctx context.Context, ex driver.Execer, m *messages, vs *schema.Values) (int64, error) {
		if err := m.endResends(ctx, ex, vs.ID); err != nil {
			return 0, err
		}
		return end(ctx, ex, m, vs)
	}
	return a
}

func (q *Queue) cancelRow(id string) *alteration {
	return &alteration{
		id: id, doing: "cancelling",
		busy: func(s sqlq.State) bool { return s == sqlq.StateInFlight && q.table.FIFO },
		make: func(ctx context.Context, ex driver.Execer, m *messages, vs *schema.Values) (int64, error) {
			m.setCancelled(vs)
			key, err := m.holdRunningKey(ctx, ex, *vs)
			if err != nil {
				return 0, err
			}
			if err := m.passCancelOn(ctx, ex, vs.ID); err != nil {
				return 0, err
			}
			n, err := m.end(ctx, ex, vs)
			if err != nil || n == 0 {
				return n, err
			}
			return n, m.l.ReturnKeys(ctx, ex, m.l.GroupValue, key)
		},
	}
}

// setCancelled adds the values that a cancellation stores.
func (m *messages) setCancelled(vs *schema.Values) {
	if m.l.Has(schema.RoleCause) {
		column := m.l.Column(schema.RoleCause)
		vs.Cause = schema.TruncateText(settle.ErrCancelled.Error(), column.Length, column.Bytes, func(r rune) int { return schema.DialectOf(m.l).Width(column, r) })
	}
	ending := record.Ending{End: vs.Now, Outcome: string(sqlq.FinalCancelled)}
	vs.Record = &schema.RecordValues{schema.RecordEnding: ending.Encode(), schema.RecordState: ending.Outcome}
}

// cancelNoticeTime is how long a consumer without a lease may take to notice a cancellation and to
// extend the hold.
const cancelNoticeTime = 5 * time.Second

// holdRunningKey keeps the next message with a row's unique key from starting while the row's
// handler runs. The key itself becomes free, so that such a message is not lost as a duplicate.
// It returns the key, even if the row is not running.
func (m *messages) holdRunningKey(ctx context.Context, ex driver.Execer, vs schema.Values) (string, error) {
	if m.uniqueKey == nil {
		return "", nil
	}
	var key sql.NullString
	var mayRun int64
	_, err := driver.QueryOne(ctx, ex, m.uniqueKey.SQL, m.uniqueKey.Args(&vs), &vs.ID, &key, &mayRun)
	if err != nil || key.String == "" || mayRun == 0 || m.addHold == nil {
		return key.String, err
	}
	vs.Unique = schema.CancelHold(&m.q.table, key.String, vs.ID, cancelNoticeTime)
	return key.String, m.writeCancelHold(ctx, ex, vs)
}

// writeCancelHold adds or extends the hold vs.Unique.
func (m *messages) writeCancelHold(ctx context.Context, ex driver.Execer, vs schema.Values) error {
	// An earlier message with the same id may have left a hold. MySQL would lock the gap of an absent one.
	found, err := driver.QueryOne(ctx, ex, m.hasHold.SQL, m.hasHold.Args(&vs), new(int))
	if err != nil {
		return err
	}
	write := m.extendHold
	if !found {
		write = m.addHold
		vs.Unique.ID = schema.GenerateID(m.l.Column(schema.RoleID))
	}
	db := m.q.db
	err = db.Within(ctx, ex, []driver.Step{{SQL: write.SQL, Args: write.Args(&vs)}}, schema.Fragile, true)
	if class := database.Classify(db, err); class.Kind == schema.Away || !class.Answered {
		return err
	}
	// err is not wrapped, so that a bulk change continues with the other jobs.
	return settle.Permanent(fmt.Errorf("the job is running, and the row that holds back the next job of its unique key was rejected (%v); "+
		"grant the INSERT privilege, and allow rows in the group %q", err, vs.Unique.Group))
}

var errExpiresFirst = settle.Permanent(errors.New("the message would expire before it is due"))

func inFlightError(s sqlq.State) bool { return s == sqlq.StateInFlight }

func (q *Queue) reschedule(id string, after time.Duration) *alteration {
	return &alteration{
		id: id, doing: "rescheduling", busy: inFlightError,
		refused: func(m *messages) error {
			switch {
			case m.later == nil:
				return schema.ConfigError(q.name, "RetryAfter", "the table has no such column, so messages cannot be delayed", "add the column and set Table.RetryAfter")
			case after < 0:
				return schema.ConfigError(q.name, "after", fmt.Sprintf("%v is negative", after), "use zero to make the message due now")
			}
			return nil
		},
		make: func(ctx context.Context, ex driver.Execer, m *messages, vs *schema.Values) (int64, error) {
			vs.Delay = schema.Micros(after)
			if m.ends != nil {
				switch over, err := driver.QueryOne(ctx, ex, m.ends.SQL, m.ends.Args(vs), new(int)); {
				case err != nil:
					return 0, err
				case over:
					return 0, errExpiresFirst
				}
			}
			if m.laterInPlace != nil {
				if n, err := m.laterInPlace.exec(ctx, ex, vs); err != nil || n > 0 {
					return n, err
				}
			}
			return m.later.exec(ctx, ex, vs)
		},
	}
}

func (q *Queue) prioritize(id string, priority int) *alteration {
	return &alteration{
		id: id, doing: "changing the priority of", busy: inFlightError,
		refused: func(m *messages) error {
			if m.priority == nil {
				return schema.ConfigError(q.name, "Priority", "the table has no such column", "add the column and set Table.Priority")
			}
			if err := m.l.Misfit(schema.RolePriority, int64(priority)); err != nil {
				return schema.ConfigError(q.name, "priority", fmt.Sprintf("cannot store %d: %v", priority, err), "use a priority in that range")
			}
			return nil
		},
		make: func(ctx context.Context, ex driver.Execer, m *messages, vs *schema.Values) (int64, error) {
			vs.Priority = int64(priority)
			return m.priority.exec(ctx, ex, vs)
		},
	}
}

// end applies a drop to a row.
func (m *messages) end(ctx context.Context, ex driver.Execer, vs *schema.Values) (n int64, err error) {
	if m.taken != nil {
		vs.Lease = schema.Micros(time.Minute)
		if m.take != nil {
			if _, err := m.take.Exec(ctx, ex, vs); err != nil {
				return 0, err
			}
		}
		scan := schema.NewScanner(m.l)
		if found, err := driver.QueryOne(ctx, ex, m.taken.SQL, m.taken.Args(vs), scan.Dest...); err != nil || !found {
			return 0, err
		}
		vs.Attempt = scan.Attempt
		vs.Token = scan.Token
	}
	for i, st := range m.cancel {
		touched, err := st.Exec(ctx, ex, vs)
		if i == 0 {
			n = touched
		}
		if err != nil || n == 0 {
			return n, err
		}
	}
	return n, nil
}

// alter applies an alteration in a new transaction and then notifies consumers.
func (q *Queue) alter(ctx context.Context, a *alteration, tell func(s *database.Shared, row any)) error {
	if q.invalid != nil {
		return q.invalid
	}
	row, err := q.commitAlteration(ctx, a)
	switch stopped := ctx.Err(); {
	case err == nil:
	case stopped != nil && errors.Is(err, database.ErrTxAborted): // that error mentions a transaction that the caller does not have
		return fmt.Errorf("%s: %s message %s: %w", q.name, a.doing, a.id, stopped)
	case stopped == nil, errors.Is(err, stopped), errors.Is(err, sqlq.ErrNotFound), errors.Is(err, sqlq.ErrInFlight):
		return err
	default:
		return fmt.Errorf("%w: %w", stopped, err)
	}
	if shared, err := q.db.Shared(ctx); err == nil {
		tell(shared, row)
	}
	return nil
}

// commitAlteration commits an alteration and returns the row's id. It retries lock timeouts for up
// to cancelWait: even with the row locked, the write may wait for another lock, such as that of an
// index entry which a row-lock claim passed over.
func (q *Queue) commitAlteration(ctx context.Context, a *alteration) (row any, err error) {
	for until := time.Now().Add(cancelWait); ; {
		err = database.CommitLimited(ctx, q.db, func(ex driver.Execer) (err error) {
			row, err = q.alterIn(ctx, ex, a)
			return err
		})
		if err == nil || !database.Classify(q.db, err).Locked || time.Now().After(until) || !ctxtime.Sleep(ctx, lockPause) {
			return row, err
		}
	}
}

// alterIn applies an alteration in a transaction and returns the row's id.
func (q *Queue) alterIn(ctx context.Context, ex driver.Execer, a *alteration) (any, error) {
	m, err := q.messages(ctx, ex, "")
	if err != nil {
		return nil, err
	}
	if a.refused != nil {
		if err := a.refused(m); err != nil {
			return nil, err
		}
	}
	key, err := m.key(a.id)
	if err != nil {
		return nil, m.failed("message "+a.id, err)
	}
	vs := m.values(schema.Values{ID: key})
	row, state, err := m.lock(ctx, ex, vs)
	if errors.Is(err, sqlq.ErrNotFound) {
		err = m.notFound(ctx, ex, a.id)
	}
	if err == nil && a.busy(state) {
		err = sqlq.ErrInFlight
	}
	if err == nil {
		var n int64
		if n, err = a.make(database.StatementContext(ctx, q.db), ex, m, vs); err == nil && n == 0 {
			err = &settle.RefusedError{Reason: schema.SuppressorReason(m.l), Err: consume.ErrSuppressed}
		}
	}
	return row, m.failed(a.doing+" message "+a.id, err)
}

const (
	lockPatience = time.Second // the longest wait for a locked row
	lockPause    = 10 * time.Millisecond
)

// lock locks a row against settlements and changes, and returns its id and state.
func (m *messages) lock(ctx context.Context, ex driver.Execer, vs *schema.Values) (row any, state sqlq.State, err error) {
	for until := time.Now().Add(lockPatience); ; {
		err = m.q.db.Within(ctx, ex, []driver.Step{{SQL: m.hold.SQL, Args: m.hold.Args(vs), Rows: func(rows driver.Rows) error {
			if !rows.Next() {
				return nil
			}
			return rows.Scan(&row, &state)
		}}}, schema.Fragile, true)
		switch {
		case err == nil && row == nil:
			return nil, 0, sqlq.ErrNotFound
		case err == nil:
			return row, state, nil
		case errors.Is(err, database.ErrTxAborted) || !schema.DialectOf(m.l).Taken(err):
			return nil, 0, err
		}
		if time.Now().After(until) {
			return nil, 0, sqlq.ErrInFlight
		}
		if !ctxtime.Sleep(ctx, lockPause) {
			return nil, 0, context.Cause(ctx)
		}
	}
}
