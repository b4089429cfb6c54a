package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// commitRows inserts rows in a transaction of their own.
func (q *Queue) commitRows(ctx context.Context, in *inserts, plan *database.KeyPlan, todo []outgoing) error {
	if q.skipDuplicate(ctx, in, todo) {
		return nil
	}
	keyed := false
	for i := range todo {
		if o := &todo[i]; o.Unique != nil {
			o.probes = true
			keyed = true
		}
	}
	for sifted := false; len(todo) > 0; {
		var of []int
		var sets bool
		err := q.call(ctx, "publishing", func() error {
			return q.insertShared(ctx, in, todo, func() error {
				ctx := database.Line(q.db).As(ctx, admission.Call{Class: admission.App, Table: q.table.Name})
				return database.InsertOn(ctx, q.db, q.poolFor(in, keyed), keyed, func() (steps []Step) {
					if of != nil && plan != nil { // a repetition
						plan.Again()
						todo = q.withoutDuplicates(ctx, in, plan, todo)
					}
					steps, of, sets = in.insertions(q.db.Durable, todo)
					return steps
				})
			})
		})
		undone := err != nil && sets && database.RepeatsInParts(ctx, q.db, err)
		if undone && plan != nil && plan.Retry() {
			todo = q.withoutDuplicates(ctx, in, plan, todo)
			continue
		}
		bad, _ := errors.AsType[*driver.StepError](err)
		noRow := bad == nil || bad.Index >= len(of) // the error names no row, as when the commit fails
		if !noRow && !sifted && len(todo) > siftRows && !driver.IsUnsure(err) && q.db.Refuses(err) {
			sifted = true
			if rest := q.sift(ctx, in, todo); len(rest) < len(todo) {
				todo = rest
				continue
			}
		}
		switch {
		case err == nil:
			again := q.reportResults(ctx, q.db.DB, in, todo)
			if shared, err := q.db.Shared(ctx); err == nil {
				q.eachQueue(todo, func(key schema.QueueKey, after time.Duration) { database.WakeQueue(shared, key, after) })
			}
			todo, plan = again, nil // the plan has rows that are committed
			forgetHolders(todo)
			if err := q.freeExpiredKeys(ctx, q.db.DB, in.layout, todo); err != nil {
				for i := range todo {
					todo[i].fail(err)
				}
				return nil
			}
			continue
		case undone:
			separate(todo)
			return q.commitParts(ctx, in, err, todo)
		case noRow && !driver.IsUnsure(err) && !settle.IsRefused(err) && settle.IsPermanent(q.db.PublishError(err)): // the server blames some row
			return q.commitHalves(ctx, in, todo, err)
		case noRow || driver.IsUnsure(err) || !q.db.Refuses(err):
			if class := database.Classify(q.db, err); class.Kind == schema.SetUp && class.Reason != "" {
				q.forget() // the table may have changed
			}
			for i := range todo { // excludes rows that an earlier pass committed
				todo[i].fail(err)
			}
			return nil
		}
		// The database rejects this row. Insert the others without it.
		i := of[bad.Index]
		q.reject(ctx, q.db.DB, in, &todo[i], err)
		todo = append(todo[:i:i], todo[i+1:]...)
	}
	return nil
}

// siftRows is how many rows sift inserts at a time. A rejection repeats only those.
const siftRows = 32

var errSifted = errors.New("the rows were inserted only as a trial")

// sift fails the rows that the database rejects, and returns the others. It finds them all in one transaction that it
// rolls back, where a commit would start again after each. If the trial fails, the next commit finds the cause.
func (q *Queue) sift(ctx context.Context, in *inserts, rows []outgoing) []outgoing {
	_ = database.TransactLimited(ctx, q.db, q.db.DB, func(tx Execer) error {
		for part := range slices.Chunk(rows, siftRows) {
			if _, err := q.insertWithin(ctx, tx, in, slices.Clone(part), nil); err != nil {
				return err
			}
		}
		return errSifted
	})
	return slices.DeleteFunc(slices.Clone(rows), func(o outgoing) bool { return *o.err != nil })
}

// commitHalves finds the rows that a deferred constraint has rejected at the commit, and commits the
// others in order.
func (q *Queue) commitHalves(ctx context.Context, in *inserts, rows []outgoing, rejection error) error {
	if len(rows) == 1 {
		q.reject(ctx, q.db.DB, in, &rows[0], rejection)
		return nil
	}
	middle := len(rows) / 2
	return q.commitParts(ctx, in, rejection, rows[:middle], rows[middle:])
}

// commitParts commits, in order, the parts of a transaction that has failed with cause.
func (q *Queue) commitParts(ctx context.Context, in *inserts, cause error, parts ...[]outgoing) (err error) {
	size := 0
	for _, rows := range parts {
		size += len(rows)
	}
	q.inserting(ctx).Failed(size, cause).Repeat(func() bool {
		inserted := true
		for _, rows := range parts {
			if err = q.commitRows(ctx, in, nil, rows); err != nil {
				return false
			}
			inserted = inserted && !slices.ContainsFunc(rows, func(o outgoing) bool { return *o.err != nil })
		}
		return inserted
	})
	return err
}

// inserting returns the operation of a publish under ctx.
func (q *Queue) inserting(ctx context.Context) database.Operation {
	return database.Operation{DB: q.db, Name: "insert", Table: q.table.Name, Logger: logs.Of(ctx)}
}

// reject fails a message whose row the database has rejected.
func (q *Queue) reject(ctx context.Context, ex Execer, in *inserts, o *outgoing, err error) {
	if o.named && o.Unique == nil && q.has(ctx, ex, in.layout, &o.Values) {
		if o.receipt != nil {
			*o.receipt = sqlq.Receipt{ID: schema.IDText(o.ID), Duplicate: true}
		}
		o.fail(settle.Permanent(fmt.Errorf("%w: Message.ID is taken: %w", settle.ErrDuplicate, err)))
		return
	}
	if o.named { // no sequence has generated its id
		o.fail(q.db.PublishError(err))
		return
	}
	o.fail(database.InsertError(ctx, q.db, ex, err))
}

// has reports whether the message's group has a row with its ID.
func (q *Queue) has(ctx context.Context, ex Execer, l *schema.Layout, v *schema.Values) bool {
	text := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE t.%s = %s", l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
	if l.Has(schema.RoleGroup) {
		text += fmt.Sprintf(" AND t.%s = %s", l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":group"))
	}
	st, err := schema.CompileStatement(schema.DialectOf(l), text)
	if err != nil {
		return false
	}
	found, err := driver.QueryOne(database.StatementContext(ctx, q.db), ex, st.SQL, st.Args(v), new(int))
	return err == nil && found
}

// insertions returns the steps that insert rows on ex, in order, and the first row of each step. sets
// reports whether any step inserts several rows.
func (in *inserts) insertions(ex Execer, rows []outgoing) (steps []Step, of []int, sets bool) {
	in.stamp(rows)
	replies := in.readsReplies(ex)
	for i, n := 0, 0; i < len(rows); i += n {
		o := &rows[i]
		n = in.nextSet(rows[i:])
		if o.probes {
			steps = o.guard(in, steps, o.key.Guard(in.guards.KeyGuards, database.IsImpatient(ex)))
		}
		o.written = 0
		steps = o.countWritten(in, steps, -1)
		switch _, fitsSet := in.shapeOf(o); {
		case n > 1, fitsSet && o.key != nil && o.key.Late:
			steps = in.setSteps(steps, rows[i:i+n], ex)
			sets = true
		case o.Unique != nil && o.Unique.Waiting:
			steps = o.whileWaiting(in, steps)
		case o.receipt != nil && (o.Unique != nil || !replies):
			steps = o.returned(in, steps)
		case o.Unique != nil:
			steps = o.keyed(in, steps)
		case o.receipt != nil && o.ID == nil:
			steps = in.setSteps(steps, rows[i:i+1], ex)
		default:
			st := in.plain[index(o.ID != nil)][index(o.Expires != nil)]
			steps = append(steps, o.noted(Step{SQL: st.SQL, Args: st.Args(&o.Values)}, in.lacks))
		}
		steps = o.countWritten(in, steps, 1)
		if o.pins == 1 && n == 1 {
			steps = append(steps, schema.ReleasingLocks(o.guard(in, nil, in.guards.Pin)[0])...)
		}
		for len(of) < len(steps) {
			of = append(of, i)
		}
	}
	return steps, of, sets
}

func index(second bool) int {
	if second {
		return 1
	}
	return 0
}

// eachQueue visits each queue that got a row, with the delay of its earliest row.
func (q *Queue) eachQueue(rows []outgoing, wake func(l schema.QueueKey, after time.Duration)) {
	soonest := make(map[string]time.Duration, 1)
	for i := range rows {
		after := time.Duration(rows[i].Delay) * time.Microsecond
		if known, ok := soonest[rows[i].Group]; !ok || after < known {
			soonest[rows[i].Group] = after
		}
	}
	for group, after := range soonest {
		line := q.key
		line.Group = group
		wake(line, after)
	}
}

// insertWithin inserts rows in the caller's transaction and returns those that were inserted.
// Rejected rows get their own errors. The steps in besides run with the inserts.
func (q *Queue) insertWithin(ctx context.Context, tx Execer, in *inserts, rows []outgoing, besides []Step) (there []outgoing, err error) {
	var insert func(from, to int) error
	insert = func(from, to int) error {
		if err != nil {
			return err
		}
		steps, _, sets := in.insertions(tx, rows[from:to])
		failed := q.db.Within(ctx, tx, append(steps, besides...), in.fragility, slices.ContainsFunc(rows[from:to], in.risky))
		if failed != nil && !q.db.Refuses(failed) {
			err = failed // stop trying
		} else if failed != nil && sets && forgetHolders(rows[from:to]) {
			return insert(from, to)
		}
		return failed
	}
	errs := make([]error, len(rows))
	if in.fragility == schema.Sturdy { // single statements need no savepoint
		for i := 0; i < len(rows); {
			n := in.nextSet(rows[i:])
			if errs[i] = insert(i, i+n); errs[i] != nil && n > 1 {
				set := q.inserting(ctx).Failed(n, errs[i])
				separate(rows[i : i+n])
				for at := i; at < i+n; at++ {
					set.RepeatPart(func() bool {
						errs[at] = insert(at, at+1)
						return errs[at] == nil
					})
				}
			}
			i += n
		}
	} else {
		errs = q.inserting(ctx).Apart(len(rows), insert)
	}
	if err != nil {
		if !database.Blocked(q.db, err) {
			q.forget() // the table's constraints may have changed
		}
		return nil, database.InsertError(ctx, q.db, tx, err)
	}
	if cmp.Or(errs...) == nil {
		return rows, nil
	}
	for i, err := range errs {
		if err == nil {
			there = append(there, rows[i])
		} else {
			q.reject(ctx, tx, in, &rows[i], fmt.Errorf("%s: publishing: %w", q.name, err))
		}
	}
	return there, nil
}

// risky reports whether a row may be rejected for its values, or needs several statements.
func (in *inserts) risky(o outgoing) bool {
	key, _ := o.Key.(string)
	return o.Unique != nil || in.fragility != schema.Sturdy && (o.named || len(o.Group)+len(key) > longTexts)
}

// longTexts is the total size of text, in bytes, that fits into any index entry.
const longTexts = 2000

// An INSERT can succeed without inserting: the unique key may be taken, or a trigger, rule or
// conflict clause may silently suppress the row.

var (
	errNewTrigger = fmt.Errorf("%w: a newly created trigger or rule has either discarded the row or stored it elsewhere; "+
		"roll back if possible, and retry", settle.ErrUnconfirmed)
	errMaybeRolledBack = fmt.Errorf("%w: the exception handler of a trigger may have discarded the row; "+
		"publish one message per transaction, or set Table.Reroutes", settle.ErrUnconfirmed)
)

// reportResults sets the results of messages that were not inserted although nothing failed. It
// returns those that must be inserted again.
func (q *Queue) reportResults(ctx context.Context, ex Execer, in *inserts, rows []outgoing) (again []outgoing) {
	var asked, reroutes, discarded bool
	hasNewTrigger := func() bool {
		if !asked && in.rules.ChildInserts == "" {
			asked = true
			reroutes = q.warnIfReroutes(ctx, ex, in.layout)
		}
		return reroutes
	}
	for i := range rows {
		o := &rows[i]
		o.runs++
		switch {
		case o.found == schema.OnceDone:
			o.acknowledge()
		case o.found == schema.SetSkipped: // the table has a new trigger or rule
			q.forget()
			o.single = true
			again = append(again, *o)
		case o.found == schema.SetMissed:
			o.single = true
			again = append(again, *o)
		case o.found == schema.SetPartial:
			q.forget()
			o.fail(fmt.Errorf("%s: publishing: %w", q.name, schema.ErrSetPartial))
		case o.found == schema.OnceExpired && o.runs < schema.MaxOnce:
			again = append(again, *o)
		case o.found == schema.OnceExpired: // a trigger or a policy may have discarded the update
			o.fail(fmt.Errorf("%s: key %q cannot be taken from its expired message; allow updates of the Unique column", q.name, o.Unique.Key))
		case o.found == schema.OnceTaken:
			o.fail(settle.Permanent(fmt.Errorf("%s: %w", q.name, schema.KeyConflict(o.Unique.Key, o.named))))
		case o.found == schema.OnceKeptOut && o.Unique != nil && o.Unique.Waiting: // a trigger may have discarded the update
			o.fail(settle.Permanent(fmt.Errorf("%s: publishing: %w", q.name, schema.KeptOut(in.layout.Name))))
		case o.found == schema.OnceThere || !in.lacks || in.uncounted || o.written > 0 && !o.unsure:
			if o.Unique == nil {
				o.found = schema.OnceDone
			}
			o.acknowledge()
			if o.Unique != nil && !o.Unique.Replace {
				schema.NoteSkip(ctx, o.message)
			}
			if o.tell {
				o.fail(fmt.Errorf("%s: key %q: %w", q.name, o.Unique.Key, settle.ErrDuplicate))
			}
		case o.unsure:
			o.fail(fmt.Errorf("%s: publishing: %w", q.name, errMaybeRolledBack))
		case hasNewTrigger():
			q.forget()
			o.fail(fmt.Errorf("%s: publishing: %w", q.name, errNewTrigger))
		case o.found == schema.OnceUnseen && o.runs < schema.MaxOnce:
			again = append(again, *o)
		default:
			discarded = true
			o.fail(settle.Permanent(fmt.Errorf("%s: publishing: %w; if it stores the row elsewhere, set Table.Reroutes", q.name, schema.KeptOut(in.layout.Name))))
		}
	}
	if discarded && (in.rules.Rows > 0 || in.layout.Old()) { // the table may have gained a trigger or child tables
		q.forget()
	}
	return again
}

// warnIfReroutes reports whether a trigger or rule may store new rows elsewhere, and logs that once. It
// returns false after an error, so that no message counts as published without a reason.
func (q *Queue) warnIfReroutes(ctx context.Context, ex Execer, l *schema.Layout) bool {
	if lacks, err := l.Lacks(database.StatementContext(ctx, q.db), ex); lacks || err != nil {
		return false
	}
	database.WarnOnce(q.db, l.Ref(), "a trigger or rule may store new rows in another table",
		"hint", "a message counts as published if it writes any row; set Table.Reroutes if it stores every message")
	return true
}

// noted makes an INSERT step record in o whether it inserted a row.
func (o *outgoing) noted(s Step, lacks bool) Step {
	o.found = schema.OnceDone
	if lacks {
		s.Touched = func(n int64) {
			if n == 0 {
				o.found = schema.OnceKeptOut
			}
		}
	}
	return s
}

// countWritten adds a step that adds the counter of [schema.SetRules].ChildInserts, times sign, to
// o.written. It runs before the INSERT with the sign -1, and after it with 1.
func (o *outgoing) countWritten(in *inserts, steps []Step, sign int64) []Step {
	if in.rules.ChildInserts == "" || !in.lacks {
		return steps
	}
	steps = append(steps, Step{SQL: in.rules.ChildInserts, Rows: func(rows Rows) error {
		var n int64
		err := driver.ScanOne(rows, &n)
		o.written += sign * n
		return err
	}})
	switch {
	case in.rules.ChildLocks == "":
		return steps
	case sign < 0:
		return append(steps, Step{SQL: in.rules.ChildLocks, Rows: func(rows Rows) error { return driver.ScanOne(rows, &o.locks) }})
	}
	return append(steps, Step{SQL: in.rules.ChildLocks, Rows: o.checkRollback})
}

// checkRollback reads [schema.SetRules].ChildLocks after the INSERT, and finds out whether its writes were kept.
func (o *outgoing) checkRollback(rows Rows) error {
	var locks int64
	err := driver.ScanOne(rows, &locks)
	if locks == 0 {
		o.written = 0
	}
	o.unsure = o.written > 0 && locks == o.locks
	return err
}
