package schedule

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// This file has the SQL for a store's table. The column names are those of no other table of settle, and are
// not quoted, so every statement fails on a table of another kind.

// storeTable is the table of a [Store].
type storeTable struct{ table.Table }

func (t *storeTable) isMySQL() bool { return t.DB.Dialect.Name() == "mysql" }

func (t *storeTable) isPostgres() bool { return t.DB.Dialect.Name() == "postgres" }

// locate binds the table to its schema, whatever the search path of a later session.
func (t *storeTable) locate(ctx context.Context, ex driver.Execer) (err error) {
	t.Schema, err = t.DB.SchemaOf(ctx, ex, t.Schema, t.Name)
	return err
}

// explain is like Explain. It asks ex whether the table is missing or of another kind.
func (t *storeTable) explain(ctx context.Context, ex driver.Execer, doing string, err error) error {
	switch {
	case errors.Is(err, ErrNoEntry), settle.IsPermanent(err):
		return fmt.Errorf("%s: %s: %w", t.Source, doing, err)
	case t.DB.Answered(err):
		found, unread := t.DB.Dialect.Found(ctx, ex, t.Schema, t.Name)
		if invalid, ok := errors.AsType[*settle.ConfigError](t.CheckColumns(found)); ok && unread == nil {
			invalid.Fix = "call App.ScheduleStore before App.Migrate, pass the store's Migrations to Migrate, or correct the name; " + schema.IfPrefixedFix
			return invalid
		}
		const fix = "call Migrate with the store's Migrations, run settle migrate -tables stored-schedule, or apply the step with your migration tool"
		if missing := migrate.MissingColumns(t.addedColumns(), found); len(missing) > 0 && len(found) > 0 {
			return t.Reject("Table", fmt.Sprintf("the table has no column %q: it lacks migration %d", missing[0].Name, storeRunsVersion), fix)
		}
		if unread != nil && isUndefinedColumn(err) { // err has aborted the caller's transaction
			return t.Reject("Table", fmt.Sprintf("the table lacks migration %d, or is not a schedule store: %v", storeRunsVersion, err), fix)
		}
	}
	return t.Explain(doing, err)
}

// isUndefinedColumn reports whether PostgreSQL has rejected a statement for a column that does not exist.
func isUndefinedColumn(err error) bool {
	var coded interface{ SQLState() string }
	return errors.As(err, &coded) && coded.SQLState() == "42703"
}

// through returns the table for a statement that must use an index. MySQL could otherwise scan a small
// table, and lock all its rows.
func (t *storeTable) through(index string) string {
	if t.isMySQL() {
		return t.Ref() + " FORCE INDEX (" + index + ")"
	}
	return t.Ref()
}

// text returns the parameter for a column that is binary on MySQL.
func (t *storeTable) text(value string) any {
	if t.isMySQL() {
		return []byte(value)
	}
	return value
}

// named returns the condition that a row has one of the names, and adds them to args. The list is padded to
// a power of two, which bounds the number of prepared statements.
func (t *storeTable) named(names []string, args schema.Args) string {
	params := make([]string, 1<<bits.Len(uint(len(names)-1)))
	for i := range params {
		param := "name" + strconv.Itoa(i)
		args[param] = t.text(names[min(i, len(names)-1)])
		params[i] = ":" + param
	}
	return "schedule_name IN (" + strings.Join(params, ", ") + ")"
}

// byName returns the FROM, WHERE and ORDER BY of a query for the rows with these names that meet the conditions.
//
// If PostgreSQL considers the table empty, it would rather scan all of the other index, which also has the
// name. The order prevents that. A list has two items at least, or the order would be dropped as trivial.
func (t *storeTable) byName(names []string, args schema.Args, conditions ...string) string {
	if len(names) == 1 && t.isPostgres() {
		names = slices.Repeat(names, 2)
	}
	return t.through("PRIMARY") + " WHERE " + strings.Join(append(conditions, t.named(names, args)), " AND ") + " ORDER BY schedule_name"
}

// locked is like named for an UPDATE or DELETE of rows that the transaction has locked. Those statements have
// no order, so PostgreSQL gets the positions of the rows from a query.
func (t *storeTable) locked(names []string, args schema.Args) string {
	if t.isPostgres() {
		return "ctid = ANY (ARRAY(SELECT ctid FROM " + t.byName(names, args) + "))"
	}
	return t.named(names, args)
}

// under returns the condition that a name begins with prefix, and adds its parameters to args.
func (t *storeTable) under(prefix string, args schema.Args) string {
	args["prefix"] = t.text(prefix)
	end := t.prefixEnd(prefix)
	if end == "" {
		return "schedule_name >= :prefix"
	}
	args["prefix_end"] = t.text(end)
	return "schedule_name >= :prefix AND schedule_name < :prefix_end"
}

// prefixEnd returns the text that separates the names with a prefix from all later ones, or "" if none is needed.
func (t *storeTable) prefixEnd(prefix string) string {
	if !t.isPostgres() { // which accepts only valid text
		return prefix + "\xff"
	}
	runes := []rune(strings.TrimRight(prefix, string(unicode.MaxRune)))
	if last := len(runes) - 1; last >= 0 {
		for runes[last]++; !utf8.ValidRune(runes[last]); runes[last]++ {
		}
	}
	return string(runes)
}

func bit(set bool) int64 {
	if set {
		return 1
	}
	return 0
}

// selectRows returns the rows of a query that continues with from, and the database's time. The time is zero
// if there is no row.
func (t *storeTable) selectRows(ctx context.Context, ex driver.Execer, from string, args schema.Args) (all []*storedRow, now time.Time, err error) {
	err = t.scanRows(ctx, ex, storeColumns, from, args, func(r *storedRow, clock time.Time) {
		all = append(all, new(*r))
		now = clock
	})
	return all, now, err
}

// scanRows is like selectRows for some columns. visit must not retain the row.
//
// Every write copies last_instant to linked_instant. If they differ, the row was advanced without its link,
// which is then outdated.
func (t *storeTable) scanRows(ctx context.Context, ex driver.Execer, columns []storeColumn, from string, args schema.Args, visit func(*storedRow, time.Time)) error {
	var row storedRow
	var linked, clock int64
	dest := append(scanInto(columns, &row), &linked, &clock)
	query := fmt.Sprintf("SELECT %s, CASE WHEN linked_instant = last_instant THEN 1 ELSE 0 END, %s FROM %s", columnNames(columns), t.Clock(), from)
	return t.Query(ctx, ex, query, args, func(rows driver.Rows) error {
		if err := rows.Scan(dest...); err != nil {
			return err
		}
		if linked == 0 {
			row.unlink()
		}
		visit(&row, time.UnixMicro(clock))
		return nil
	})
}

// reserve locks a name, and inserts a placeholder if it has no row. A locking read of a missing row would
// lock nothing, or a gap at MySQL's REPEATABLE READ, in which concurrent inserts then deadlock.
func (t *storeTable) reserve(ctx context.Context, tx driver.Execer, name string) error {
	onConflict := "ON CONFLICT (schedule_name) DO UPDATE SET paused = 0 WHERE 1 = 0"
	if t.isMySQL() {
		onConflict = "ON DUPLICATE KEY UPDATE paused = paused"
	}
	_, err := t.Exec(ctx, tx, fmt.Sprintf("INSERT INTO %s (%s) VALUES (:name, '', '', '', 0, '', '', 0, '', '', '', NULL, 0, '', 0) %s",
		t.Ref(), strings.Join(firstStoreColumns, ", "), onConflict), schema.Args{"name": t.text(name)})
	return err
}

// lock returns the latest version of a row, or nil, and locks it.
func (t *storeTable) lock(ctx context.Context, tx driver.Execer, name string) (*storedRow, time.Time, error) {
	rows, now, err := t.lockAll(ctx, tx, []string{name})
	if err != nil || len(rows) == 0 {
		return nil, now, err
	}
	return rows[0], now, nil
}

// lockAll is like lock for up to maxNamed names, and omits those without a row.
func (t *storeTable) lockAll(ctx context.Context, tx driver.Execer, names []string) ([]*storedRow, time.Time, error) {
	args := schema.Args{}
	return t.selectRows(ctx, tx, t.DB.Dialect.Latest(t.byName(names, args)), args)
}

var errStoreSuppressed = errors.New("a trigger, rule or policy suppresses the change; allow writes to this table")

// execAll runs a statement that must change that many rows.
func (t *storeTable) execAll(ctx context.Context, tx driver.Execer, rows int, text string, args schema.Args) error {
	n, err := t.Exec(ctx, tx, text, args)
	if err == nil && n != int64(rows) {
		return errStoreSuppressed
	}
	return err
}

// update writes a locked row that has changed.
func (t *storeTable) update(ctx context.Context, tx driver.Execer, r *storedRow) error {
	args := schema.Args{}
	set := t.assign(storeColumns[1:], r, args)
	return t.execAll(ctx, tx, 1, fmt.Sprintf("UPDATE %s SET %s WHERE %s", t.Ref(), set, t.locked([]string{r.name}, args)), args)
}

// remove deletes locked rows.
func (t *storeTable) remove(ctx context.Context, tx driver.Execer, names ...string) error {
	head := "DELETE"
	if t.isMySQL() { // only this form accepts an index hint
		head += " " + t.Ref()
	}
	for part := range slices.Chunk(names, maxNamed) {
		args := schema.Args{}
		if err := t.execAll(ctx, tx, len(part), fmt.Sprintf("%s FROM %s WHERE %s", head, t.through("PRIMARY"), t.locked(part, args)), args); err != nil {
			return err
		}
	}
	return nil
}

// storeClaim selects the rows of a batch.
type storeClaim struct {
	failing bool      // the rows that wait for a retry, instead of the others
	from    time.Time // if set, the rows must not have been due before then
	due     time.Time // the rows must be due by then
	names   []string  // if set, only these rows
}

// claim locks up to limit due rows, oldest first unless they are named. It skips locked rows.
func (t *storeTable) claim(ctx context.Context, tx driver.Execer, c storeClaim, limit int) ([]*storedRow, time.Time, error) {
	args := schema.Args{"failing": bit(c.failing), "from": c.from.UnixMicro(), "due": c.due.UnixMicro()}
	const isDue = "failing = :failing AND due_at BETWEEN :from AND :due"
	from := t.through("due") + " WHERE " + isDue + " ORDER BY due_at"
	if c.names != nil {
		from = t.byName(c.names, args, isDue)
	}
	from = t.DB.Dialect.First(from, limit)
	if !t.DB.OneWriter {
		from += " FOR UPDATE SKIP LOCKED"
	}
	return t.selectRows(ctx, tx, from, args)
}

// maxSavedOneWriter is the most rows of one statement of saveStates on SQLite, whose drivers take quadratic
// time to bind parameters.
const maxSavedOneWriter = 32

var (
	jobIDColumns       = columnsNamed("last_job_id key_holder")
	sharedStateColumns = slices.DeleteFunc(slices.Clone(stateColumns), func(c storeColumn) bool {
		return slices.ContainsFunc(jobIDColumns, func(id storeColumn) bool { return id.name == c.name })
	})
)

// saveStates writes the changed states of locked rows. Rows whose states differ only in job ids share a statement.
func (t *storeTable) saveStates(ctx context.Context, tx driver.Execer, rows []*storedRow) error {
	groups := make(map[storedState][]*storedRow)
	for _, r := range rows {
		shared := r.storedState
		shared.lastJob.id = ""
		shared.skips.holder = ""
		groups[shared] = append(groups[shared], r)
	}
	size := maxNamed
	if t.DB.OneWriter {
		size = maxSavedOneWriter
	}
	var steps []driver.Step
	var changed int64
	for _, group := range groups {
		for part := range slices.Chunk(group, size) {
			step, err := t.Step(t.saveShared(part))
			if err != nil {
				return err
			}
			step.Touched = func(n int64) { changed += n }
			steps = append(steps, step)
		}
	}
	if err := tx.Batch(ctx, steps); err != nil || changed == int64(len(rows)) {
		return err
	}
	return errStoreSuppressed // the instants would be enqueued again
}

// saveShared returns the statement of saveStates for rows that share one.
func (t *storeTable) saveShared(rows []*storedRow) (string, schema.Args) {
	slices.SortFunc(rows, func(a, b *storedRow) int { return strings.Compare(a.name, b.name) })
	padded := 1 << bits.Len(uint(len(rows)-1)) // like the parameters of named
	args := make(schema.Args, 2*padded)
	names := make([]string, len(rows))
	for i, r := range rows {
		names[i] = r.name
	}
	var set strings.Builder
	set.WriteString(t.assign(sharedStateColumns, rows[0], args))
	for _, c := range jobIDColumns {
		if !slices.ContainsFunc(rows, func(r *storedRow) bool { return *c.field(r).(*string) != *c.field(rows[0]).(*string) }) {
			set.WriteString(", " + t.assign([]storeColumn{c}, rows[0], args))
			continue
		}
		for i := range padded {
			args[c.name+strconv.Itoa(i)] = t.value(c, rows[min(i, len(rows)-1)])
		}
		set.WriteString(", " + c.name + " = ")
		writeSearch(&set, c.name, 0, padded)
	}
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s", t.through("PRIMARY"), &set, t.locked(names, args)), args
}

// writeSearch writes an expression that finds a row's name among the sorted parameters of named, from first
// until before end, and selects the parameter with that number after prefix. It is a binary search, because the
// server would try the branches of one long CASE in turn for each row.
func writeSearch(sql *strings.Builder, prefix string, first, end int) {
	if end-first == 1 {
		sql.WriteString(":" + prefix + strconv.Itoa(first))
		return
	}
	middle := (first + end) / 2
	sql.WriteString("CASE WHEN schedule_name < :name" + strconv.Itoa(middle) + " THEN ")
	writeSearch(sql, prefix, first, middle)
	sql.WriteString(" ELSE ")
	writeSearch(sql, prefix, middle, end)
	sql.WriteString(" END")
}

// storeOutlook is the result of a poll.
type storeOutlook struct {
	now   time.Time
	due   time.Time // of the first row that has not failed, or zero
	retry time.Time // of the first row that has failed, or zero
}

// poll reads the first row of each half of the index. Unless they have failed, it ignores the rows that were
// due before from.
func (t *storeTable) poll(ctx context.Context, ex driver.Execer, from time.Time) (storeOutlook, error) {
	first := func(which string) string {
		return t.DB.Dialect.First(fmt.Sprintf("SELECT due_at FROM %s WHERE %s ORDER BY due_at", t.through("due"), which), 1)
	}
	var now, due, retry sql.NullInt64
	query := fmt.Sprintf("SELECT %s, (%s), (%s)", t.Clock(), first("failing = 0 AND due_at >= :from"), first("failing = 1 AND due_at IS NOT NULL"))
	_, err := t.QueryRow(ctx, ex, query, schema.Args{"from": from.UnixMicro()}, &now, &due, &retry)
	return storeOutlook{timeOrZero(now), timeOrZero(due), timeOrZero(retry)}, err
}

func timeOrZero(micros sql.NullInt64) time.Time {
	if !micros.Valid {
		return time.Time{}
	}
	return time.UnixMicro(micros.Int64)
}

// late counts the rows that are failing or overdue, and returns the name of one. It prefers a failing row.
func (t *storeTable) late(ctx context.Context, ex driver.Execer) (count int, name string, err error) {
	o, err := t.poll(ctx, ex, time.Time{})
	if err != nil {
		return 0, "", err
	}
	before := o.now.Add(-missedAfter)
	var conditions []string // with stale statistics, even an empty count could scan the table
	if !o.retry.IsZero() {
		conditions = append(conditions, "failing = 1 AND due_at IS NOT NULL")
	}
	if !o.due.IsZero() && o.due.Before(before) {
		conditions = append(conditions, "failing = 0 AND due_at < :before")
	}
	for _, which := range conditions {
		var n int
		var first sql.NullString
		query := fmt.Sprintf("SELECT count(*), min(schedule_name) FROM %s WHERE %s", t.through("due"), which)
		if _, err := t.QueryRow(ctx, ex, query, schema.Args{"before": before.UnixMicro()}, &n, &first); err != nil {
			return 0, "", err
		}
		count += n
		name = cmp.Or(name, first.String)
	}
	return count, name, nil
}
