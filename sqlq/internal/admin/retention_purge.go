package admin

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes old rows in batches. It finds their ids in an index without taking locks, and
// then deletes by id those that still qualify and are not locked. A locking scan could also lock a
// live row at the end of its range.

const (
	purgeRows    = 500              // rows per search, and the most per transaction
	purgeTimeout = 30 * time.Second // for one query or transaction
)

// errDeleteSkipped reports a deletion that left rows behind without an error.
var errDeleteSkipped = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that skips the deletion"}

// purge is one round over the rows of one kind.
type purge struct {
	q       *Queue
	db      *database.Database
	l, jobs *schema.Layout // the table to purge, and the job table
	kind    string         // for logs and errors
	age     time.Duration  // of the youngest row to delete
	time    schema.Role    // the column that the age is counted from
	index   string         // the suffix of the index on that column
	from    string         // the table as t
	where   string         // the condition that a row t is to be deleted
	spare   string         // a further condition for finding rows, which starts with AND; see [Queue.spareBatches]
	isChild string         // see [isChild]; empty if the table has no batches, and once spare covers children
	parents map[any]bool   // the rows of the last search that have children, by [schema.MapKey]
	own     string         // the group of the queue whose dead letters these are
	start   *purgePosition // run advances it

	background bool          // run by the service, so it yields to other calls
	skipped    int64         // deletions that left their row behind without an error
	pace       database.Pace // on every database, so that a backlog does not crowd out other writers
}

// purgePosition is where the next purge of one kind starts.
type purgePosition struct {
	purgepass.Pass
	size   purgepass.Sizer
	time   any          // like purgeCursor.time
	ranges []indexRange // together they contain the rows to delete
	walk   *purgeWalk   // nil unless the last purge was interrupted
}

// purgeWalk is the progress through the ranges, from the time of a purgePosition to a cutoff.
type purgeWalk struct {
	ranges []indexRange // the unfinished ones
	at     purgeCursor  // in the first of them
	cutoff any
}

// Purge deletes the rows that were processed more than olderThan ago.
func (q *Queue) Purge(ctx context.Context, olderThan time.Duration) (int64, error) {
	switch {
	case q.invalid != nil:
		return 0, q.invalid
	case q.table.ProcessedAt == "":
		return 0, schema.ConfigError(q.name, "ProcessedAt", "the table has no such column, so processed rows are already deleted", "do not call Purge, or set Table.ProcessedAt")
	case olderThan < 0:
		return 0, schema.ConfigError(q.name, "Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the rows to delete")
	}
	p, err := q.processedPurge(ctx, q.db.DB, olderThan, &purgePosition{Pass: purgepass.Pass{OneRound: true}})
	if err != nil {
		return 0, err
	}
	defer database.ClearCounts(ctx, q.db)
	deleted, err := p.run(ctx)
	switch {
	case err == nil && p.start.Rejection != nil:
		return deleted, q.db.Dialect.Explain(q.name, p.start.Rejection)
	case err != nil, p.skipped >= purgeRows:
		return deleted, q.db.Dialect.Explain(q.name, fmt.Errorf("purging processed rows: %w", cmp.Or[error](err, errDeleteSkipped)))
	case p.skipped > 0: // a trigger may protect a few rows on purpose
		database.Logger(q.db).Warn("purge skipped rows that the database would not delete", "table", p.l.Ref(), "rows", p.skipped, "error", errDeleteSkipped)
	}
	return deleted, nil
}

// processedPurge returns the purge of the queue's processed rows.
func (q *Queue) processedPurge(ctx context.Context, db driver.DB, age time.Duration, start *purgePosition) (*purge, error) {
	l, err := schema.LoadLayout(ctx, db, q.db.Dialect, q.table, q.name)
	if err != nil {
		return nil, err
	}
	start.ranges = []indexRange{{}}
	p := &purge{q: q, db: q.db, l: l, kind: "processed rows", age: age, time: schema.RoleProcessedAt, index: "processed", from: l.Ref() + " AS t", start: start}
	p.where = p.old()
	if l.Has(schema.RoleGroup) {
		p.where += fmt.Sprintf(" AND t.%s = %s", l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":group"))
	}
	return q.spareBatches(ctx, db, l, p)
}

// deadPurge returns the purge of the dead-letter queue with the given name.
func (q *Queue) deadPurge(ctx context.Context, db driver.DB, name string, age time.Duration, start *purgePosition) (*purge, error) {
	at, err := (&deadLetters{q: q, at: name}).openOn(ctx, db, nil)
	if err != nil {
		return nil, err
	}
	l := at.l
	if err := l.Misfit(schema.RoleGroup, l.GroupValue); err != nil {
		return nil, schema.ConfigError(q.name, "DeadLetter", fmt.Sprintf("%q is not a valid group: %v", name, err), "use the name in Options.DeadLetter")
	}
	if l.Index, err = q.db.Dialect.Index(ctx, db, l); err != nil {
		return nil, at.failed("reading the table's indexes", err)
	}
	p := &purge{q: q, db: q.db, l: l, kind: "dead letters", age: age, time: schema.RoleRetryAfter, index: "claim", from: q.db.Dialect.Walked(l), start: start}
	// A time that is not after the epoch is a column's default, so the age is unknown.
	p.where = fmt.Sprintf("%s AND %s AND %s > 0%s", l.Mine("t"), p.old(), l.Out(schema.RoleRetryAfter, "t"), at.unheld("t."))
	p.own = q.table.GroupValue
	if signs := liveConditions(l); len(signs) > 0 {
		p.where += " AND (" + strings.Join(signs, " OR ") + ") IS NOT TRUE"
	}
	if !at.moves { // a collation may equate the two groups
		p.where += fmt.Sprintf(" AND (t.%s = %s) IS NOT TRUE", l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":own"))
	}
	return q.spareBatches(ctx, db, at.home, p)
}

// sqlClock matches an expression for the current time in any dialect.
const sqlClock = `(:now\b|'now'|\b(now|sysdate|unixepoch)\s*\(|\b(current_|utc_|local|clock_|statement_|transaction_)timestamp\b)`

// recordsDeadTime reports whether dead-lettering writes its time to the RetryAfter column. A custom
// statement must assign the clock to the column, or be an INSERT that reads the clock and lists the
// column without copying it. A copied due time would make a new dead letter look old.
func recordsDeadTime(t *schema.Table) bool {
	if t.RetryAfter == "" || len(t.Statements.DeadLetter) == 0 {
		return t.RetryAfter != ""
	}
	column := `(?is)(^|[^\pL\pN_])` + regexp.QuoteMeta(t.RetryAfter)
	named := regexp.MustCompile(column + `[^\pL\pN_]`)
	assigned := regexp.MustCompile(column + "[\"`]?\\s*=[^,=]*" + sqlClock)
	inserted := regexp.MustCompile(`(?is)\binsert\b.*` + sqlClock)
	return slices.ContainsFunc(t.Statements.DeadLetter, func(text string) bool {
		return assigned.MatchString(text) || inserted.MatchString(text) && len(named.FindAllStringIndex(text+" ", 2)) == 1
	})
}

// old returns the condition that a row t is older than the age, which :delay holds negated.
func (p *purge) old() string {
	return fmt.Sprintf("t.%s < %s", p.l.Q(p.time), p.cutoff())
}

// cutoff returns the expression for the time before which rows are old.
func (p *purge) cutoff() string { return p.db.Dialect.Later(p.l.Column(p.time), ":delay") }

// begin returns the context for one query or transaction.
func (p *purge) begin(ctx context.Context) (_ context.Context, end func()) {
	if p.background {
		return database.Admit(ctx, p.db, admission.Purge, p.l.Name, purgeTimeout)
	}
	return context.WithTimeout(ctx, purgeTimeout)
}

// readCutoff returns the current value of [purge.cutoff], in the form of a LockedUntil column.
func (p *purge) readCutoff(ctx context.Context) (cutoff any, err error) {
	d := p.db.Dialect
	query, args, err := schema.Bind(d, "SELECT "+d.Out(schema.RoleLockedUntil, p.l.Column(p.time), p.cutoff()), p.args(schema.Args{}))
	if err != nil {
		return nil, err
	}
	ctx, end := p.begin(ctx)
	defer end()
	_, err = driver.QueryOne(database.StatementContext(ctx, p.db), p.db.DB, query, args, &cutoff)
	return cutoff, err
}

// indexed reports false if the table is known to lack the index that the purge needs.
func (p *purge) indexed(ctx context.Context) bool {
	all := p.l.Indexes()
	index := &all[slices.IndexFunc(all, func(i schema.Index) bool { return i.Suffix == p.index })]
	there, err := replay.Value(ctx, fmt.Sprint("index of ", p.l.Ref(), index), nil, func() (bool, error) {
		there, _, err := p.db.Dialect.Indexed(ctx, p.db.DB, p.l, index)
		return there, err
	})
	return there || err != nil
}

// needsRanges reports whether the purge is one of dead letters, and must list their priorities. That reads
// the deleted rows too, so later rounds of a pass reuse the list.
func (p *purge) needsRanges() bool {
	return p.time == schema.RoleRetryAfter && (p.start.time == nil || len(p.start.ranges) == 0)
}

// readRanges lists the priorities of the dead letters.
func (p *purge) readRanges(ctx context.Context) error {
	ctx, end := p.begin(ctx)
	defer end()
	counter := &depthCounter{db: p.db.DB, l: p.l}
	if ranges := counter.levels(database.StatementContext(ctx, p.db)); counter.err == nil && len(ranges) > 0 {
		p.start.ranges = ranges
	}
	return counter.err
}

func (p *purge) args(more schema.Args) schema.Args {
	more["group"] = p.l.GroupValue
	more["delay"] = -schema.Micros(p.age)
	more["now"] = time.Now().UnixMicro()
	more["own"] = p.own
	return more
}

// run deletes the rows and returns their number. It rests between transactions. After a failure, the
// next purge starts at the beginning, unless it would have to pass protected rows again.
func (p *purge) run(ctx context.Context) (deleted int64, err error) {
	start := p.start
	defer func() {
		if err != nil && start.Rejected == 0 {
			start.time = nil
			start.walk = nil
		}
	}()
	if start.walk == nil && p.needsRanges() {
		if err := p.readRanges(ctx); err != nil {
			return 0, err
		}
	}
	if start.walk == nil {
		cutoff, err := p.readCutoff(ctx) // other processes may delete the rows up to here
		if err != nil {
			return 0, err
		}
		start.walk = &purgeWalk{ranges: start.ranges, at: purgeCursor{time: start.time}, cutoff: cutoff}
	}
	for w := start.walk; len(w.ranges) > 0; {
		if start.Interrupted() {
			return deleted, nil
		}
		var ids []any
		var last any
		err := p.pace.Step(ctx, func() (err error) {
			ids, last, err = p.find(ctx, w.ranges[0], w.at)
			return err
		})
		if err != nil {
			return deleted, err
		}
		n, err := p.deleteEach(ctx, ids)
		deleted += n
		if err != nil {
			return deleted, err
		}
		if len(ids) < purgeRows {
			w.ranges = w.ranges[1:]
			w.at = purgeCursor{time: start.time}
			continue
		}
		w.at.advance(last, len(ids)-int(n))
	}
	start.time = start.walk.cutoff
	start.walk = nil
	return deleted, nil
}

// purgeCursor is a position after the rows that a purge has deleted, or could not delete.
type purgeCursor struct {
	time any  // in the form of a LockedUntil column; nil is the beginning
	byID bool // rows of one time are sorted by id, so that skip always counts the same ones
	skip int  // rows that remain at this time
}

// advance moves the cursor past a batch that ends at the time last, and of which left rows remain.
func (at *purgeCursor) advance(last any, left int) {
	if at.byID && reflect.DeepEqual(last, at.time) {
		at.skip += left
		return
	}
	*at = purgeCursor{time: last, byID: left > 0} // an index may not serve that order
}

// search returns the query for the rows to delete in a range, oldest first. Unless from is nil, it starts
// at the time :from.
func (p *purge) search(fields string, r indexRange, from any) string {
	ref := "t." + p.l.Q(p.time)
	if from != nil {
		r.where += fmt.Sprintf(" AND %s >= %s", ref, p.db.Dialect.In(schema.RoleLockedUntil, p.l.Column(p.time), ":from"))
	}
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s%s ORDER BY %s", fields, p.from, p.where, r.where+p.spare, ref)
}

// find returns the ids of the oldest rows in a range from a position on, and the time of the last.
func (p *purge) find(ctx context.Context, r indexRange, at purgeCursor) (ids []any, last any, err error) {
	d := p.db.Dialect
	fields := p.l.Out(schema.RoleID, "t") + ", " + d.Out(schema.RoleLockedUntil, p.l.Column(p.time), "t."+p.l.Q(p.time))
	hasChildren := "0"
	if p.jobs != nil && p.jobs.Name == p.l.Name { // a job with children never moves to a dead-letter table
		hasChildren = isParent(p.l)
	}
	fields += ", " + cmp.Or(p.isChild, "0") + ", " + hasChildren
	text := p.search(fields, r, at.time)
	if at.byID {
		text += ", t." + p.l.Q(schema.RoleID)
	}
	query, args, err := schema.Bind(d, d.First(text, at.skip+purgeRows), p.args(schema.Args{"level": r.level, "from": at.time}))
	if err != nil {
		return nil, nil, err
	}
	call, end := p.begin(ctx)
	children := 0
	p.parents = make(map[any]bool)
	st := driver.Step{SQL: query, Args: args, Rows: func(rows driver.Rows) (err error) {
		for err == nil && rows.Next() {
			var id any
			var child, parent int
			err = rows.Scan(&id, &last, &child, &parent)
			ids = append(ids, id)
			children += child
			if parent == 1 {
				p.parents[schema.MapKey(id)] = true
			}
		}
		return err
	}}
	err = driver.Sequence(database.StatementContext(call, p.db), p.db.DB, []driver.Step{st})
	if err == nil && children > 0 {
		err = p.spareChildren(call, p.db.DB)
	}
	end()
	if err == nil && children > 0 {
		return p.find(ctx, r, at)
	}
	return ids[min(at.skip, len(ids)):], last, err
}

// deleteEach deletes rows, except those that a constraint or trigger protects, and those whose
// deletion has to wait for another transaction.
func (p *purge) deleteEach(ctx context.Context, ids []any) (deleted int64, err error) {
	if len(ids) == 0 {
		return 0, nil
	}
	op := database.Operation{DB: p.db, Name: "purge", Table: p.l.Name, Logger: logs.Of(ctx)}
	deleteRange := p.start.size.Split(func(from, to int) error {
		return p.pace.Step(ctx, func() error {
			isParent := func(id any) bool { return p.parents[schema.MapKey(id)] }
			n, err := p.delete(ctx, slices.DeleteFunc(slices.Clone(ids[from:to]), isParent))
			if err == nil {
				deleted += n
				n, err = p.deleteParents(ctx, slices.DeleteFunc(slices.Clone(ids[from:to]), func(id any) bool { return !isParent(id) }))
				deleted += n
			}
			return err
		})
	})
	for _, failed := range op.Apart(len(ids), func(from, to int) error {
		err := deleteRange(from, to)
		if err != nil && !p.db.OneWriter && database.Classify(p.db, err).Locked {
			return nil // a later purge tries again
		}
		return err
	}) {
		switch {
		case failed == nil:
		case p.db.Refuses(failed):
			p.start.Reject(fmt.Errorf("deleting %s: %w", p.kind, failed))
		default:
			err = failed
		}
	}
	return deleted, err
}

// deleteParents is like delete for jobs that have children. It deletes their descendants too, and keeps a job while one
// of those is unfinished or dead.
func (p *purge) deleteParents(ctx context.Context, ids []any) (int64, error) {
	if len(ids) == 0 {
		return 0, nil
	}
	ctx, end := p.begin(ctx)
	defer end()
	return p.start.size.Measure(func() (int64, error) {
		n, _, err := p.q.deleteTrees(ctx, treeDeletion{ids: ids, condition: p.where, args: p.args(schema.Args{}), keepsUnfinished: true})
		return n, err
	})
}

// delete deletes the rows that still qualify, in one transaction.
func (p *purge) delete(ctx context.Context, ids []any) (n int64, err error) {
	if len(ids) == 0 {
		return 0, nil
	}
	l := p.l
	condition := "(" + p.where + ") IS TRUE" // which no index serves, so the rows are found by id
	rows := fmt.Sprintf("FROM %s AS t WHERE %s AND %s", l.Ref(), l.Among("t"), condition)
	texts := []string{"SELECT 1 " + rows, "DELETE " + rows} // the query counts the rows that should go
	if d, ok := p.db.Dialect.(schema.LockSkipper); ok {
		texts = []string{d.DeleteUnlocked(l, condition)}
		if d, ok := d.(schema.UnlockedSelector); ok {
			texts = slices.Insert(texts, 0, d.SelectUnlocked(l, condition))
		}
	}
	steps := make([]driver.Step, len(texts))
	args := p.args(schema.Args{"among": p.db.Dialect.List(ids)})
	for i, text := range texts {
		steps[i].ByID = true
		if steps[i].SQL, steps[i].Args, err = schema.Bind(p.db.Dialect, text, args); err != nil {
			return 0, err
		}
	}
	var due int64
	if len(steps) > 1 {
		steps[0].Rows = func(rows driver.Rows) error {
			for due = 0; rows.Next(); due++ {
			}
			return nil
		}
	}
	steps[len(steps)-1].Touched = func(rows int64) { n = rows }
	ctx, end := p.begin(ctx)
	defer end()
	_, err = p.start.size.Measure(func() (int64, error) {
		err := p.db.Batch(ctx, p.db.DB, func() []driver.Step { return steps })
		return max(n, due), err
	})
	if err == nil && n < due {
		p.skipped += due - n
	}
	return n, err
}
