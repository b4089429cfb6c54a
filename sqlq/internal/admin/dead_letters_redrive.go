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
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file redrives and deletes dead letters. A redrive is one transaction, so a message is always
// in exactly one queue.

// deadChanges are the statements that change dead letters. They match a row only while it is still
// the dead letter that was read, and not in flight.
type deadChanges map[deadletter.Action][]*schema.Statement

// build compiles the statements for one dead letter, and those for a set.
func (at *deadStore) build(isTable bool) (err error) {
	l := at.l
	at.moves = isTable
	free := l.Mine("") + at.unheld("") + at.notFailedAgain()
	listed := allOf(l.Among(""), unindexed(free))
	if at.one, err = at.compile(allOf(l.Q(schema.RoleID)+" = "+l.In(schema.RoleID, ":id"), free)); err == nil {
		at.set, err = at.compile(listed)
	}
	if d := schema.DialectOf(l); err == nil && l.Has(schema.RoleRetryAfter) {
		at.lock, err = schema.CompileStatement(d, d.NoWait(fmt.Sprintf("SELECT %s, %s FROM %s WHERE %s", l.Out(schema.RoleID, ""), l.Out(schema.RoleRetryAfter, ""), l.Ref(), listed)))
	}
	if err != nil {
		return at.failed("preparing", err)
	}
	return nil
}

// compile returns the statements for the rows that a condition selects by id.
func (at *deadStore) compile(which string) (deadChanges, error) {
	l := at.l
	remove := writeByID(l, nil, which)
	texts := []string{writeByID(l, at.fresh(), which)}
	if at.moves {
		into, from := at.copied()
		texts = []string{
			schema.TouchSQL(l, which), // prevents a concurrent redrive
			fmt.Sprintf("INSERT INTO %s (%s)%s SELECT %s FROM %s AS t WHERE %s", at.home.Ref(), strings.Join(into, ", "), schema.DialectOf(l).WithIDs(), strings.Join(from, ", "), l.Ref(), which),
			remove,
		}
	}
	all, err := schema.CompileAll(l, append(texts, remove))
	if err != nil {
		return nil, err
	}
	return deadChanges{deadletter.ActionRedrive: all[:len(texts)], deadletter.ActionDelete: all[len(texts):]}, nil
}

// unheld returns the condition that a row is not in flight. prefix qualifies its columns.
func (at *deadStore) unheld(prefix string) string {
	if !at.l.Has(schema.RoleLockedUntil) {
		return ""
	}
	return fmt.Sprintf(" AND (%s IS NULL OR %[1]s <= %s)", prefix+at.l.Q(schema.RoleLockedUntil), schema.DialectOf(at.l).Now(at.l.Column(schema.RoleLockedUntil)))
}

// notFailedAgain returns the condition that a row was last dead-lettered no later than :until. A row
// keeps its id when it is redriven and fails again.
func (at *deadStore) notFailedAgain() string {
	if !at.l.Has(schema.RoleRetryAfter) {
		return ""
	}
	return " AND " + at.l.Out(schema.RoleRetryAfter, "") + " <= :until"
}

// renewed returns the value of the role's column after a redrive, or false if it is unchanged.
func (at *deadStore) renewed(r schema.Role) (expr string, ok bool) {
	if expr, ok := at.instead[r]; ok {
		return expr, true
	}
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
	case schema.RoleSteps:
		if l.Has(r) {
			return schema.ResumedSteps(l), true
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
		switch err := at.misfit(b); {
		case err != nil:
			query.Tell(b.letter, err)
		case b.hasChildren && b.action == deadletter.ActionDelete:
			if err := at.deleteParent(ctx, b, query); err != nil {
				return err
			}
		default:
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
		case driver.IsUnsure(err):
			away = err
			if b.action == deadletter.ActionRedrive {
				query.Tell(b.letter, backend.UnconfirmedRedrive(err))
			} else {
				query.Tell(b.letter, backend.UnconfirmedRemoval(false, err))
			}
		case err != nil && !db.Answered(err):
			away = err
		case err != nil:
			query.Tell(b.letter, db.Dialect.Explain(at.Name(), err))
		case !b.gone:
			query.Tell(b.letter, at.notFound(b))
		default:
			query.Tell(b.letter, nil)
			if b.action == deadletter.ActionRedrive {
				at.wake(b.letter.To)
			}
		}
	}
	return away
}

func (at *deadStore) notFound(b *deadRow) error {
	return fmt.Errorf("%s: dead letter %q is in flight or already redriven: %w", at.Name(), b.letter.ID, deadletter.ErrNotFound)
}

// deleteParent deletes a dead letter with its descendants. Like change, it returns an error if the database
// does not respond.
func (at *deadStore) deleteParent(ctx context.Context, b *deadRow, query *deadletter.Query) error {
	db := at.q.db
	defer database.ClearCounts(ctx, db)
	tree := treeDeletion{ids: []any{b.id}, condition: at.l.Mine("") + at.notFailedAgain(), args: schema.Args{"group": at.l.GroupValue, "until": b.due}}
	var deleted int64
	var obstacle error
	err := database.Paced(ctx, db, func() error {
		return ctxtime.Finish(ctx, func(ctx context.Context) (err error) {
			deleted, obstacle, err = at.q.deleteTrees(ctx, tree)
			return err
		})
	})
	switch {
	case driver.IsUnsure(err):
		query.Tell(b.letter, backend.UnconfirmedRemoval(false, err))
		return err
	case err != nil && !db.Answered(err):
		return err
	case err != nil:
		query.Tell(b.letter, db.Dialect.Explain(at.Name(), err))
	case obstacle != nil:
		query.Tell(b.letter, fmt.Errorf("%s: cannot delete dead letter %q: %w; repeat the deletion later", at.Name(), b.letter.ID, obstacle))
	case deleted == 0:
		query.Tell(b.letter, at.notFound(b))
	default:
		query.Tell(b.letter, nil)
	}
	return nil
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

// apply applies the actions in one transaction. The count of a set does not show which of its rows was
// left out, so such a transaction is rolled back and repeated with statements for single rows.
func (at *deadStore) apply(ctx context.Context, todo []*deadRow) error {
	db := at.q.db
	sets := at.sets(todo)
	err := at.applySets(ctx, sets)
	// A moved row whose id is taken gets a new one, which another row of its set may have.
	mayCollide := err != nil && at.moves && len(sets) < len(todo) && db.Answered(err) && !database.Classify(db, err).Locked
	if mayCollide || errors.Is(err, errOneByOne) {
		err = at.applySets(ctx, slices.Collect(slices.Chunk(todo, 1)))
	}
	return err
}

// sets groups the dead letters that one statement can change.
func (at *deadStore) sets(todo []*deadRow) (all [][]*deadRow) {
	type effect struct {
		action deadletter.Action
		to     string
	}
	most := schema.RowsPerStatement(at.q.db.Dialect, len(todo))
	last := make(map[effect]int) // indexes all
	for _, b := range todo {
		e := effect{action: b.action}
		if b.action == deadletter.ActionRedrive {
			e.to = b.letter.To
		}
		if i, found := last[e]; !found || len(all[i]) == most {
			last[e] = len(all)
			all = append(all, nil)
		}
		all[last[e]] = append(all[last[e]], b)
	}
	return all
}

// applySets changes sets of dead letters in one transaction, and sets gone. It returns errOneByOne if a set
// of several was not changed as a whole.
func (at *deadStore) applySets(ctx context.Context, sets [][]*deadRow) error {
	return database.CommitLimited(ctx, at.q.db, func(ex driver.Execer) error {
		return at.withStepRows(ctx, ex, sets, func() error { return at.applySetsIn(ctx, ex, sets) })
	})
}

func (at *deadStore) applySetsIn(ctx context.Context, ex driver.Execer, sets [][]*deadRow) error {
	if err := at.lockSets(ctx, ex, sets); err != nil {
		return err
	}
	var steps []driver.Step
	counts := make([]setCounts, len(sets))
	for i, set := range sets {
		steps = append(steps, at.steps(set, &counts[i])...)
	}
	if err := ex.Batch(database.StatementContext(ctx, at.q.db), steps); err != nil {
		return err
	}
	for i, set := range sets {
		n := counts[i]
		copies := at.moves && set[0].action == deadletter.ActionRedrive
		switch {
		case len(set) > 1 && (n.gone != int64(len(set)) || copies && n.copied != n.gone):
			return errOneByOne
		case copies && (n.copied > 0) != (n.gone > 0): // the message would be lost or duplicated
			keeps := at.home
			if n.copied > 0 {
				keeps = at.l
			}
			return &settle.RefusedError{Reason: schema.SuppressorReason(keeps), Err: consume.ErrSuppressed}
		}
		for _, b := range set {
			b.gone = n.gone > 0
		}
	}
	return nil
}

// lockSets locks the rows of each set of several, and compares each with its own time of failure. The statements
// of a set know only the latest of those times. It returns errOneByOne if a row has changed or cannot be locked.
func (at *deadStore) lockSets(ctx context.Context, ex driver.Execer, sets [][]*deadRow) error {
	unconfirmed := make(map[any]*deadRow)
	var steps []driver.Step
	for _, set := range sets {
		if len(set) == 1 || at.lock == nil {
			continue
		}
		for _, b := range set {
			unconfirmed[schema.MapKey(b.id)] = b
		}
		steps = append(steps, driver.Step{SQL: at.lock.SQL, Args: at.lock.Args(at.valuesOf(set)), ByID: true, Rows: func(rows driver.Rows) error {
			for rows.Next() {
				var id any
				var due int64
				if err := rows.Scan(&id, &due); err != nil {
					return err
				}
				if b := unconfirmed[schema.MapKey(id)]; b != nil && due <= b.due {
					delete(unconfirmed, schema.MapKey(id))
				}
			}
			return rows.Err()
		}})
	}
	if len(steps) == 0 {
		return nil
	}
	err := ex.Batch(database.StatementContext(ctx, at.q.db), steps)
	if err == nil && len(unconfirmed) > 0 || err != nil && at.q.db.Answered(err) { // also for an account that may only delete
		return errOneByOne
	}
	return err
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

// setCounts are the rows that the statements of a set have written.
type setCounts struct {
	copied int64 // inserted into the queue's table
	gone   int64 // removed from the dead letters
}

// valuesOf returns the parameters of a set's statements.
func (at *deadStore) valuesOf(set []*deadRow) *schema.Values {
	first := set[0]
	vs := &schema.Values{ID: first.id, Until: first.due, Group: at.l.GroupValue, Dead: first.letter.To, Payload: at.body, Now: time.Now().UnixMicro()}
	ids := make([]any, len(set))
	for i, b := range set {
		ids[i] = b.id
		vs.Until = max(vs.Until, b.due)
	}
	vs.Among = schema.DialectOf(at.l).List(ids)
	return vs
}

// steps returns the statements that change a set. They fill n.
func (at *deadStore) steps(set []*deadRow, n *setCounts) (all []driver.Step) {
	vs := at.valuesOf(set)
	statements := at.one[set[0].action]
	if len(set) > 1 {
		statements = at.set[set[0].action]
	}
	for i, st := range statements {
		step := driver.Step{SQL: st.SQL, Args: st.Args(vs), ByID: true}
		switch i {
		case len(statements) - 1:
			step.Touched = func(rows int64) { n.gone = rows }
		case len(statements) - 2:
			step.Touched = func(rows int64) { n.copied = rows }
		}
		all = append(all, step)
	}
	return all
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
