package engine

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
)

// This file sends dead letters back and deletes them.

// build makes the statements that change a letter. They touch a row only as long as it lies here and nobody is at work on it.
func (at *graveyard) build(isTable bool) (err error) {
	l := at.l
	free := fmt.Sprintf("%s = %s AND %s", l.Q(RoleID), l.In(RoleID, ":id"), l.Mine("")) + at.unheld("")
	texts := []string{fmt.Sprintf("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(at.fresh(), ", "), free)}
	if at.moves = isTable; isTable {
		into, from := at.copied()
		texts = []string{
			l.touch(free), // nobody else sends it as well
			fmt.Sprintf("INSERT INTO %s (%s)%s SELECT %s FROM %s AS t WHERE %s", at.home.Ref(), strings.Join(into, ", "), l.d.WithIDs(), strings.Join(from, ", "), l.Ref(), free),
			fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), free),
		}
	}
	all, err := l.compileAll(append(texts, fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), free)))
	if err == nil && !isTable {
		which := l.Among("t") + " AND " + l.listed() + at.unheld("t.")
		at.together, err = l.compileAll([]string{
			l.d.Latest(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Out(RoleID, "t"), l.Ref(), which)),
			fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s", l.Ref(), strings.Join(at.fresh(), ", "), which),
		})
	}
	if err != nil {
		return at.failed("preparing", err)
	}
	last := len(all) - 1
	at.back, at.remove = all[:last], all[last]
	return nil
}

// unheld is the further condition that nobody is at work on a row, whose columns have the prefix.
func (at *graveyard) unheld(prefix string) string {
	if !at.l.Has(RoleLockedUntil) {
		return ""
	}
	return fmt.Sprintf(" AND (%s IS NULL OR %[1]s <= %s)", prefix+at.l.Q(RoleLockedUntil), at.l.d.Now(at.l.Column(RoleLockedUntil)))
}

// renewed is what the column of the role has once a letter is sent back; false: what it had.
func (at *graveyard) renewed(r Role) (expr string, ok bool) {
	l := at.home
	switch r {
	case RoleGroup:
		return l.In(RoleGroup, ":dead"), true
	case RoleAttempt:
		return "1", true
	case RoleRetryAfter:
		return l.d.Now(l.Column(r)), true
	case RoleCause:
		return l.Value(r, State{}), true
	case RoleLockedUntil, RoleProcessedAt, RoleUnique, RoleExpiresAt:
		return "NULL", true
	}
	return "", false
}

// fresh are the assignments that make a first attempt of a row.
func (at *graveyard) fresh() []string {
	var all []string
	for i := range roleCount {
		if expr, ok := at.renewed(i); ok && at.home.Has(i) {
			all = append(all, at.home.Q(i)+" = "+expr)
		}
	}
	return all
}

// copied are the columns of the queue's own table that a letter's row fills, and what with.
func (at *graveyard) copied() (into, from []string) {
	roles := at.home.Columns()
	for _, name := range slices.Sorted(maps.Keys(at.home.found)) {
		c := at.home.found[name]
		if _, both := at.l.found[name]; c.ReadOnly || !both {
			continue
		}
		quoted := at.l.d.Quote(name)
		expr := quoted
		if r := slices.Index(roles[:], name); r == int(RoleID) {
			expr = at.l.d.DeadID(c, at.home.Ref(), quoted)
		} else if r >= 0 {
			if new, ok := at.renewed(Role(r)); ok {
				expr = new
			}
		}
		into, from = append(into, quoted), append(from, expr)
	}
	return into, from
}

// change sends letters back or deletes them, together, or in parts if the database refuses that. It returns an error if there is no answer.
func (at *graveyard) change(ctx context.Context, todo []*burial, query *deadletter.Query) error {
	var fit []*burial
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
	db := at.q.db
	errs := db.Apart(len(fit), func(from, to int) error { return at.apply(ctx, fit[from:to]) })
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
			if b.action == deadletter.ActionSendBack {
				at.wake(b.letter.To)
			}
		}
	}
	return away
}

// apply makes what was decided about letters true, in one transaction.
func (at *graveyard) apply(ctx context.Context, todo []*burial) error {
	db := at.q.db
	if !at.moves {
		return db.Batch(ctx, db.Durable, func() []Step { return at.steps(todo) })
	}
	return db.Commit(ctx, func(ex Execer) error {
		if err := ex.Batch(db.bound(ctx), at.steps(todo)); err != nil {
			return err
		}
		for _, b := range todo {
			if b.action == deadletter.ActionSendBack && b.copied != b.gone { // it would be nowhere, or in two places
				keeps := at.home
				if b.copied {
					keeps = at.l
				}
				return &settle.RefusedError{Reason: keeps.swallower(), Err: errSwallowed}
			}
		}
		return nil
	})
}

// misfit says why a letter cannot go where it is to go.
func (at *graveyard) misfit(b *burial) error {
	to := b.letter.To
	switch {
	case b.action != deadletter.ActionSendBack:
		return nil
	case !at.home.Has(RoleGroup) && to != at.home.Name:
		return fmt.Errorf("%s: cannot redrive dead letter %q to %q: the table has no Group column, so its only queue is %q", at.Name(), b.letter.ID, to, at.home.Name)
	case !at.home.Has(RoleGroup):
		return nil
	}
	if err := at.home.Misfit(RoleGroup, to); err != nil || to == "" {
		return errors.Join(fmt.Errorf("%s: cannot redrive dead letter %q to %q", at.Name(), b.letter.ID, to), err)
	}
	return nil
}

// steps are the statements that make what was decided about letters true. They set gone.
func (at *graveyard) steps(todo []*burial) []Step {
	alike := func(b *burial) bool { return b.action == deadletter.ActionSendBack && b.letter.To == todo[0].letter.To }
	if at.together != nil && len(todo) > 1 && !slices.ContainsFunc(todo, func(b *burial) bool { return !alike(b) }) {
		return at.stepsTogether(todo)
	}
	var all []Step
	for _, b := range todo {
		vs := values{id: b.id, group: at.l.GroupValue, dead: b.letter.To, now: time.Now().UnixMicro()}
		b.copied, b.gone = false, false
		texts := at.back
		if b.action == deadletter.ActionDelete {
			texts = []*statement{at.remove}
		}
		for i, st := range texts {
			step := Step{SQL: st.sql, Args: st.args(&vs)}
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

// stepsTogether are the steps for letters that go back to one place.
func (at *graveyard) stepsTogether(todo []*burial) []Step {
	ids := make([]any, len(todo))
	byID := make(map[any]*burial, len(todo))
	for i, b := range todo {
		b.gone = false
		ids[i], byID[mapKey(b.id)] = b.id, b
	}
	vs := values{among: at.l.d.List(ids), group: at.l.GroupValue, dead: todo[0].letter.To, now: time.Now().UnixMicro()}
	here := func(gone bool) Step {
		return Step{SQL: at.together[0].sql, Args: at.together[0].args(&vs), Rows: func(rows Rows) error {
			for rows.Next() {
				var id any
				if err := rows.Scan(&id); err != nil {
					return err
				}
				if b := byID[mapKey(id)]; b != nil {
					b.gone = gone
				}
			}
			return rows.Err()
		}}
	}
	return []Step{here(true), {SQL: at.together[1].sql, Args: at.together[1].args(&vs)}, here(false)} // what is still here then something keeps
}

// wake has the consumers of the group look.
func (at *graveyard) wake(group string) {
	if shared, err := at.q.db.Shared(context.Background()); err == nil {
		key := at.q.key
		if at.home.Has(RoleGroup) {
			key.group = group
		}
		shared.wake(key, 0)
	}
}
