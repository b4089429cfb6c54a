package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file redrives and deletes dead letters. A redrive is one transaction, so a message is always
// in exactly one queue.

// build compiles the statements that change a dead letter. They match a row only while it is still
// the dead letter that was read, and not in flight.
func (at *deadStore) build(isTable bool) (err error) {
	l := at.l
	free := fmt.Sprintf("%s = %s AND %s", l.Q(schema.RoleID), l.In(schema.RoleID, ":id"), l.Mine("")) + at.unheld("") + at.notFailedAgain("")
	texts := []string{fmt.Sprintf("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(at.fresh(), ", "), free)}
	at.moves = isTable
	if isTable {
		into, from := at.copied()
		texts = []string{
			schema.TouchSQL(l, free), // prevents a concurrent redrive
			fmt.Sprintf("INSERT INTO %s (%s)%s SELECT %s FROM %s AS t WHERE %s", at.home.Ref(), strings.Join(into, ", "), schema.DialectOf(l).WithIDs(), strings.Join(from, ", "), l.Ref(), free),
			fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), free),
		}
	}
	all, err := schema.CompileAll(l, append(texts, fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), free)))
	if err == nil && !isTable {
		which := l.Among("t") + " AND " + schema.ListedRows(l) + at.unheld("t.") + at.notFailedAgain("t")
		at.together, err = schema.CompileAll(l, []string{
			schema.DialectOf(l).Latest(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Out(schema.RoleID, "t"), l.Ref(), which)),
			fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s", l.Ref(), strings.Join(at.fresh(), ", "), which),
		})
	}
	if err != nil {
		return at.failed("preparing", err)
	}
	last := len(all) - 1
	at.back = all[:last]
	at.remove = all[last]
	return nil
}

// unheld returns the condition that a row is not in flight. prefix qualifies its columns.
func (at *deadStore) unheld(prefix string) string {
	if !at.l.Has(schema.RoleLockedUntil) {
		return ""
	}
	return fmt.Sprintf(" AND (%s IS NULL OR %[1]s <= %s)", prefix+at.l.Q(schema.RoleLockedUntil), schema.DialectOf(at.l).Now(at.l.Column(schema.RoleLockedUntil)))
}

// notFailedAgain returns the condition that a row was last dead-lettered no later than :until. A row
// keeps its id when it is redriven and fails again. alias qualifies the column and may be empty.
func (at *deadStore) notFailedAgain(alias string) string {
	if !at.l.Has(schema.RoleRetryAfter) {
		return ""
	}
	return " AND " + at.l.Out(schema.RoleRetryAfter, alias) + " <= :until"
}

// renewed returns the value of the role's column after a redrive, or false if it is unchanged.
func (at *deadStore) renewed(r schema.Role) (expr string, ok bool) {
	l := at.home
	switch r {
	case schema.RoleGroup:
		return l.In(schema.RoleGroup, ":dead"), true
	case schema.RoleAttempt:
		return "1", true
	case schema.RoleSnoozes:
		return "0", true
	case schema.RoleRetryAfter:
		return schema.DialectOf(l).Now(l.Column(r)), true
	case schema.RolePayload:
		if at.body != nil {
			return l.In(r, ":payload"), true
		}
	case schema.RoleHeaders:
		if schema.WritesOrigin(l) {
			return schema.WithoutOrigin(l), true
		}
	case schema.RoleCause:
		return l.Value(r, schema.State{}), true
	case schema.RoleLockedUntil, schema.RoleProcessedAt, schema.RoleUnique, schema.RoleExpiresAt, schema.RoleFinalState, schema.RoleResult:
		return "NULL", true
	}
	return "", false
}

// fresh returns the assignments that reset a row to its first attempt.
func (at *deadStore) fresh() []string {
	var all []string
	for _, r := range schema.Roles() {
		if expr, ok := at.renewed(r); ok && at.home.Has(r) {
			all = append(all, at.home.Q(r)+" = "+expr)
		}
	}
	return all
}

// copied returns the queue table's columns that a redrive fills, and their values.
func (at *deadStore) copied() (into, from []string) {
	var roles []string
	for _, r := range schema.Roles() {
		roles = append(roles, at.home.ColumnName(r))
	}
	for _, name := range slices.Sorted(maps.Keys(schema.ColumnsOf(at.home))) {
		c := schema.ColumnsOf(at.home)[name]
		if _, both := schema.ColumnsOf(at.l)[name]; c.ReadOnly || !both {
			continue
		}
		quoted := schema.DialectOf(at.l).Quote(name)
		expr := quoted
		if r := slices.Index(roles, name); r == int(schema.RoleID) {
			expr = schema.DialectOf(at.l).DeadID(c, at.home.Ref(), quoted)
		} else if r >= 0 {
			if new, ok := at.renewed(schema.Role(r)); ok {
				expr = new
			}
		}
		into = append(into, quoted)
		from = append(from, expr)
	}
	return into, from
}

// change redrives or deletes dead letters in a batch, and bisects it if the database rejects it. It
// returns an error if the database does not respond.
func (at *deadStore) change(ctx context.Context, todo []*deadRow, query *deadletter.Query) error {
	var fit []*deadRow
	for _, b := range todo {
		if err := at.misfit(b); err != nil {
			query.Tell(b.letter, err)
		} else {
			fit = append(fit, b)
		}
	}
	if len(fit) == 0 {
		return nil
	}
	if err := at.prepareForOrigins(ctx, fit); err != nil {
		return err
	}
	if err := at.extendBatches(ctx, fit); err != nil {
		return err
	}
	db := at.q.db
	defer database.ClearCounts(ctx, db)
	errs := at.q.operation(ctx, "change dead letters").Apart(len(fit), func(from, to int) error {
		return database.Paced(ctx, db, func() error {
			return ctxtime.Finish(ctx, func(ctx context.Context) error { return at.apply(ctx, fit[from:to]) })
		})
	})
	var away error
	for i, b := range fit {
		switch err := errs[i]; {
		case err != nil && !db.Answered(err):
			away = err
		case err != nil:
			query.Tell(b.letter, db.Dialect.Explain(at.Name(), err))
		case !b.gone:
			query.Tell(b.letter, fmt.Errorf("%s: dead letter %q is in flight or already redriven: %w", at.Name(), b.letter.ID, deadletter.ErrNotFound))
		default:
			query.Tell(b.letter, nil)
			if b.action == deadletter.ActionRedrive {
				at.wake(b.letter.To)
			}
		}
	}
	return away
}

// prepareForOrigins makes a redrive remove [schema.OriginHeader], once a dead letter has it. A consumer that
// records no origin could otherwise leave an outdated one.
func (at *deadStore) prepareForOrigins(ctx context.Context, todo []*deadRow) error {
	needed := func(b *deadRow) bool { return b.hasOrigin && b.action == deadletter.ActionRedrive }
	if schema.WritesOrigin(at.home) || !slices.ContainsFunc(todo, needed) {
		return nil
	}
	if err := schema.ReadOriginSupport(ctx, at.q.db.DB, at.home); err != nil {
		return err
	}
	return at.build(at.moves)
}

// apply applies the actions in one transaction.
func (at *deadStore) apply(ctx context.Context, todo []*deadRow) error {
	db := at.q.db
	if !at.moves {
		return db.Batch(ctx, db.Durable, func() []driver.Step { return at.steps(todo) })
	}
	return database.CommitLimited(ctx, db, func(ex driver.Execer) error {
		if err := ex.Batch(database.StatementContext(ctx, db), at.steps(todo)); err != nil {
			return err
		}
		for _, b := range todo {
			if b.action == deadletter.ActionRedrive && b.copied != b.gone { // the message would be lost or duplicated
				keeps := at.home
				if b.copied {
					keeps = at.l
				}
				return &settle.RefusedError{Reason: schema.SuppressorReason(keeps), Err: consume.ErrSuppressed}
			}
		}
		return nil
	})
}

// misfit returns why a dead letter cannot be stored at its destination.
func (at *deadStore) misfit(b *deadRow) error {
	to := b.letter.To
	switch unfit := at.home.Misfit(schema.RolePayload, at.body); {
	case b.action != deadletter.ActionRedrive:
		return nil
	case unfit != nil:
		return fmt.Errorf("%s: cannot store the new body of dead letter %q: %w", at.Name(), b.letter.ID, unfit)
	case !at.home.Has(schema.RoleGroup) && to != at.home.Name:
		return fmt.Errorf("%s: cannot redrive dead letter %q to %q: the table has no Group column, so its only queue is %q", at.Name(), b.letter.ID, to, at.home.Name)
	case !at.home.Has(schema.RoleGroup):
		return nil
	}
	if err := at.home.Misfit(schema.RoleGroup, to); err != nil || to == "" {
		return errors.Join(fmt.Errorf("%s: cannot redrive dead letter %q to %q", at.Name(), b.letter.ID, to), err)
	}
	return nil
}

// steps returns the statements that apply the actions. They set gone.
func (at *deadStore) steps(todo []*deadRow) []driver.Step {
	alike := func(b *deadRow) bool {
		return b.action == deadletter.ActionRedrive && b.letter.To == todo[0].letter.To
	}
	var all []driver.Step
	if at.together != nil && len(todo) > 1 && !slices.ContainsFunc(todo, func(b *deadRow) bool { return !alike(b) }) {
		for part := range slices.Chunk(todo, schema.RowsPerStatement(at.q.db.Dialect, len(todo))) {
			all = append(all, at.stepsTogether(part)...)
		}
		return all
	}
	for _, b := range todo {
		vs := schema.Values{ID: b.id, Until: b.due, Group: at.l.GroupValue, Dead: b.letter.To, Payload: at.body, Now: time.Now().UnixMicro()}
		b.copied = false
		b.gone = false
		texts := at.back
		if b.action == deadletter.ActionDelete {
			texts = []*schema.Statement{at.remove}
		}
		for i, st := range texts {
			step := driver.Step{SQL: st.SQL, Args: st.Args(&vs)}
			switch i {
			case len(texts) - 1:
				step.Touched = func(n int64) { b.gone = n > 0 }
			case len(texts) - 2:
				step.Touched = func(n int64) { b.copied = n > 0 }
			}
			all = append(all, step)
		}
	}
	return all
}

// stepsTogether returns the steps that redrive dead letters to one destination.
func (at *deadStore) stepsTogether(todo []*deadRow) []driver.Step {
	ids := make([]any, len(todo))
	byID := make(map[any]*deadRow, len(todo))
	latest := todo[0].due
	for i, b := range todo {
		latest = max(latest, b.due)
		b.gone = false
		ids[i] = b.id
		byID[schema.MapKey(b.id)] = b
	}
	vs := schema.Values{Among: schema.DialectOf(at.l).List(ids), Until: latest, Group: at.l.GroupValue, Dead: todo[0].letter.To, Payload: at.body, Now: time.Now().UnixMicro()}
	here := func(gone bool) driver.Step {
		return driver.Step{SQL: at.together[0].SQL, Args: at.together[0].Args(&vs), Rows: func(rows driver.Rows) error {
			for rows.Next() {
				var id any
				if err := rows.Scan(&id); err != nil {
					return err
				}
				if b := byID[schema.MapKey(id)]; b != nil {
					b.gone = gone
				}
			}
			return rows.Err()
		}}
	}
	return []driver.Step{here(true), {SQL: at.together[1].SQL, Args: at.together[1].Args(&vs)}, here(false)} // a row that remains was kept by a trigger or rule
}

// wake wakes the group's consumers.
func (at *deadStore) wake(group string) {
	if shared, err := at.q.db.Shared(context.Background()); err == nil {
		key := at.q.key
		if at.home.Has(schema.RoleGroup) {
			key.Group = group
		}
		database.WakeQueue(shared, key, 0)
	}
}
