package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file publishes messages that hold their unique key only while they wait.
//
// The publisher locks the row that has the key. If that row waits, the message is a duplicate or
// replaces it, and no consumer can claim the row until the publisher's transaction ends. If the row
// may be running, the publisher takes its key and inserts a successor. This needs no column and
// works with consumers of every release. A replacement also marks the running row as superseded; see
// [schema.PredecessorKey].

// waitingInserts holds the statements of [schema.Dialect.OnceWaiting].
type waitingInserts struct {
	statements  [2][2][]*schema.Statement // indexed by explicit ID and by Unique.Replace
	holders     [2]schema.HolderForm      // the set form for holders that wait, indexed by Unique.Replace
	look        []*schema.Statement       // see [Queue.skipDuplicate]; nil for a database with one writer
	unsupported error                     // why there are none
}

// mayClearSteps reports whether a replacement can set the Steps column to NULL. A publisher with grants
// on single columns may lack that privilege. It then supersedes a row with steps instead.
func mayClearSteps(ctx context.Context, db Execer, l *schema.Layout) (bool, error) {
	if !l.Has(schema.RoleSteps) {
		return false, nil
	}
	restricts, err := schema.DialectOf(l).RestrictsUpdate(ctx, db, l, l.ColumnName(schema.RoleSteps))
	return !restricts, err
}

// newWaitingInserts compiles the statements for a table with a Unique column.
func newWaitingInserts(l *schema.Layout, clearsSteps bool) (all waitingInserts, err error) {
	d := schema.DialectOf(l)
	_, advisory := l.Form.(sqlq.AdvisoryLock)
	switch {
	case l.Locked():
		all.unsupported = errors.New("with the RowLock form a running message cannot give up its key; set Table.Form to Lease or AdvisoryLock")
	case advisory && !l.Has(schema.RoleAttempt):
		all.unsupported = errors.New("with the AdvisoryLock form only an Attempt column shows that a message has started; set Table.Attempt, or use Lease")
	}
	if all.unsupported != nil {
		return all, nil
	}
	waits := func(prefix string) string { return waitingCondition(l, prefix, false) }
	replaceable := func(prefix string) string { return waitingCondition(l, prefix, clearsSteps) }
	all.holders = [2]schema.HolderForm{{Lock: true, Condition: waits("t.")}, {Lock: true, Condition: replaceable("t."), Replace: replacement(l, clearsSteps)}}
	for i, withID := range []bool{false, true} {
		row := newInsertion(l, withID, true).WithKey(l)
		for j, texts := range [][]string{d.OnceWaiting(l, row, waits, ""), d.OnceWaiting(l, row, replaceable, all.holders[1].Replace)} {
			if all.statements[i][j], err = schema.CompileAll(l, texts); err != nil {
				return all, err
			}
		}
	}
	if pin := l.KeyGuards(waits("t.")).Pin; pin != "" {
		all.look, err = schema.CompileAll(l, []string{pin, fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND %s",
			l.Out(schema.RoleID, "t"), l.Out(schema.RoleUnique, "t"), l.Ref(), l.HasKey(":group"), waits("t."))})
	}
	return all, err
}

// waitingCondition returns the condition that no handler can be running a row. It is never NULL.
// A row that fails it needlessly costs an extra job; a row that meets it wrongly loses a change.
//
// An expired lease does not meet it, because its handler may still ack. A row that has had an
// attempt meets it only during a retry delay: once due, it may be running under an advisory lock,
// which a consumer can use even if this publisher's form is Lease.
//
// A row with steps has begun, even while it sleeps or waits for a retry. For a replacement that
// clears the steps, only a finished step or a sleep counts.
func waitingCondition(l *schema.Layout, prefix string, clearsSteps bool) string {
	var all []string
	switch {
	case !l.Has(schema.RoleSteps):
	case clearsSteps:
		all = append(all, "NOT "+schema.HasFinishedStep(l, prefix))
	default:
		all = append(all, prefix+l.Q(schema.RoleSteps)+" IS NULL")
	}
	inPlace := "" // a FIFO row that waits for its retry
	if schema.CanMark(l) {
		inPlace = " OR " + schema.Marked(l, prefix)
	}
	if lease := schema.LeaseColumn(l); lease != "" {
		all = append(all, "("+prefix+lease+" IS NULL"+inPlace+")")
	}
	if l.Has(schema.RoleExpiresAt) {
		all = append(all, "NOT "+schema.Expired(l, prefix))
	}
	if l.Has(schema.RoleProcessedAt) {
		all = append(all, prefix+l.Q(schema.RoleProcessedAt)+" IS NULL")
	}
	if l.Has(schema.RoleAttempt) {
		idle := fmt.Sprintf("COALESCE(%s%s, 1) <= 1", prefix, l.Q(schema.RoleAttempt))
		if l.Has(schema.RoleLockedUntil) && l.Has(schema.RoleRetryAfter) { // without a lease, Reschedule can delay a running row
			idle += fmt.Sprintf(" OR %s%s > %s", prefix, l.Q(schema.RoleRetryAfter), schema.DialectOf(l).Now(l.Column(schema.RoleRetryAfter)))
		}
		all = append(all, "("+idle+inPlace+")")
	}
	return "((" + strings.Join(all, " AND ") + ") IS TRUE)"
}

// replacement returns the assignments that make a waiting row a new message with the same row id.
// A row that is due keeps its due time. With Unique.MaxWait, a row keeps its creation time, and is
// not postponed if it was created before :cutoff from now. A row that has begun a step gets a new
// creation time even then, because its idempotency keys derive from that.
func replacement(l *schema.Layout, clearsSteps bool) string {
	d := schema.DialectOf(l)
	row := newInsertion(l, false, true)
	if i := slices.Index(row.Columns, l.Q(schema.RoleBatch)); i >= 0 { // the row stays in its batch
		row.Columns = slices.Delete(row.Columns, i, i+1)
		row.Values = slices.Delete(row.Values, i, i+1)
	}
	created := l.Column(schema.RoleCreatedAt)
	due := l.Column(schema.RoleRetryAfter)
	if l.Has(schema.RoleCreatedAt) && created.Default && !created.ReadOnly {
		row.Add(l.Q(schema.RoleCreatedAt), d.Now(created))
	}
	keep := func(r schema.Role, condition string) {
		if i := slices.Index(row.Columns, l.Q(r)); i >= 0 {
			row.Values[i] = fmt.Sprintf("CASE WHEN %s THEN t.%s ELSE %s END", condition, l.Q(r), row.Values[i])
		}
	}
	if l.Has(schema.RoleRetryAfter) {
		stays := fmt.Sprintf("t.%s <= %s", l.Q(schema.RoleRetryAfter), d.Now(due))
		if l.Has(schema.RoleCreatedAt) {
			cutoff := d.Later(created, ":cutoff")
			stays += fmt.Sprintf(" OR t.%s < %s AND t.%s <= %s", l.Q(schema.RoleCreatedAt), cutoff, l.Q(schema.RoleRetryAfter), d.Later(due, ":delay"))
			sameBurst := "(" + cutoff + ") IS NOT NULL"
			if clearsSteps {
				sameBurst += " AND t." + l.Q(schema.RoleSteps) + " IS NULL"
			}
			keep(schema.RoleCreatedAt, sameBurst)
		}
		keep(schema.RoleRetryAfter, stays)
	}
	if l.Has(schema.RoleCause) && (!l.Column(schema.RoleCause).NotNull || schema.CanMark(l)) && !slices.Contains(row.Columns, l.Q(schema.RoleCause)) {
		row.Add(l.Q(schema.RoleCause), l.Value(schema.RoleCause, schema.State{}))
	}
	if schema.CanMark(l) { // the row may have waited in place
		row.Add(l.Q(schema.RoleLockedUntil), "NULL")
	}
	if l.Has(schema.RoleSnoozes) {
		row.Add(l.Q(schema.RoleSnoozes), "0")
	}
	if l.Has(schema.RoleProgress) { // it belongs to the replaced arguments
		row.Add(l.Q(schema.RoleProgress), "NULL")
	}
	if clearsSteps { // last, because MySQL applies assignments from left to right
		row.Add(l.Q(schema.RoleSteps), "NULL")
	}
	set := make([]string, len(row.Columns))
	for i, column := range row.Columns {
		set[i] = column + " = " + row.Values[i]
	}
	return strings.Join(set, ", ")
}

// scope copies Unique.Scope, Unique.Replace and Unique.MaxWait into a row's values.
func (in *inserts) scope(v *schema.Values, u *settle.Unique) error {
	switch unsupported := in.waiting.unsupported; {
	case unsupported != nil && u.Replace:
		return fmt.Errorf("Unique.Replace is set, but %w", unsupported)
	case unsupported != nil:
		return fmt.Errorf("Unique.Scope is UniqueWhileWaiting, but %w", unsupported)
	case u.MaxWait > 0 && !in.layout.Has(schema.RoleCreatedAt):
		return errors.New("Unique.MaxWait is set, but the table has no CreatedAt column to measure the wait; add the column and set Table.CreatedAt")
	case u.MaxWait > 0:
		v.Unique.Cutoff = v.Delay - schema.Micros(u.MaxWait)
	}
	v.Unique.Waiting = true
	v.Unique.Replace = u.Replace
	if u.Replace && schema.MarksPredecessors(in.layout) {
		v.Unique.Superseded = schema.PredecessorKey(u.Key, schema.NewID())
	}
	return nil
}

// whileWaiting adds the steps that publish a message which holds its key only while it waits.
func (o *outgoing) whileWaiting(in *inserts, steps []Step) []Step {
	o.found = schema.OnceKeptOut // unless a statement reports another result
	o.rowID = nil
	read := func(rows Rows) error {
		if o.found != schema.OnceKeptOut {
			return nil
		}
		return o.readID(rows)
	}
	for _, st := range in.waiting.statements[index(o.ID != nil)][index(o.Unique.Replace)] {
		steps = append(steps, Step{SQL: st.SQL, Args: st.Args(&o.Values), Rows: read})
	}
	return steps
}

// skipDuplicate reports whether rows is a single duplicate of a waiting message, and then sets its
// result. It takes only a brief shared lock. The usual statements hold an exclusive one until their
// commit is durable, so the publishers of a hot key would keep consumers from claiming its job.
func (q *Queue) skipDuplicate(ctx context.Context, in *inserts, rows []outgoing) bool {
	if len(rows) != 1 || rows[0].Unique == nil || !rows[0].Unique.Waiting || rows[0].Unique.Replace || in.waiting.look == nil {
		return false
	}
	o := &rows[0]
	pin := in.waiting.look[0]
	holder := in.waiting.look[1]
	for range maxLooks {
		var pinned bool
		var key string // of the waiting row; a collation may match another key
		err := q.db.DB.Batch(ctx, []Step{
			{SQL: pin.SQL, Args: pin.Args(&o.Values), Rows: func(r Rows) error { pinned = r.Next(); return nil }},
			{SQL: holder.SQL, Args: holder.Args(&o.Values), Rows: func(r Rows) error { return driver.ScanOne(r, &o.rowID, &key) }},
		})
		switch {
		case err != nil, key != o.Unique.Key: // the usual statements report a lasting error
			return false
		case pinned:
			o.found = schema.OnceThere
			q.reportResults(ctx, q.db.DB, in, rows)
			return true
		case !ctxtime.Sleep(ctx, lookPause):
			return false
		}
	}
	return false
}

// maxLooks is how often skipDuplicate tries a waiting row that is locked. Queueing for the lock
// immediately would make the next publisher find it locked too.
const maxLooks = 20

// lookPause is the pause between those tries.
const lookPause = 10 * time.Millisecond
