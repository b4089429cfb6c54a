package schedule

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/bits"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// This file has the SQL for a store's table. The column names are those of no other table of settle, and are
// not quoted, so every statement fails on a table of another kind.

// storeTable is the table of a [Store].
type storeTable struct{ table.Table }

const (
	storeColumns = "schedule_name, times, zone, queue, missed, job_body, job_options, " +
		"paused, next_instants, last_instant, run_requested, due_at, failures, last_error, failing"
	setDefinition = "times = :times, zone = :zone, queue = :queue, missed = :missed, job_body = :body, job_options = :options"
	setState      = "paused = :paused, next_instants = :upcoming, last_instant = :last, run_requested = :requested, " +
		"due_at = :due, failures = :failures, last_error = :last_error, failing = :failing"
)

func (t *storeTable) isMySQL() bool { return t.DB.Dialect.Name() == "mysql" }

// create returns the table's definition. The UNIQUE constraint is there for its index, which no other syntax
// creates with the table. MySQL has a plain index, because it would lock gaps in a unique one.
func (t *storeTable) create() string {
	name := "text"
	text := "text"
	blob := "blob"
	index := "UNIQUE (failing, due_at, schedule_name)"
	engine := ""
	switch t.DB.Dialect.Name() {
	case "postgres":
		name = `text COLLATE "C"`
		blob = "bytea"
	case "mysql": // binary types keep trailing spaces, and do not depend on a connection's character set
		name = fmt.Sprintf("VARBINARY(%d)", maxName)
		text = "MEDIUMBLOB"
		blob = "MEDIUMBLOB"
		index = "INDEX due (failing, due_at)"
		engine = " ENGINE = InnoDB"
	}
	return fmt.Sprintf(`CREATE TABLE IF NOT EXISTS %s (
    schedule_name %[2]s NOT NULL PRIMARY KEY,
    times %[3]s NOT NULL,
    zone %[2]s NOT NULL,
    queue %[2]s NOT NULL,
    missed smallint NOT NULL,
    job_body %[4]s NOT NULL,
    job_options %[3]s NOT NULL,
    paused smallint NOT NULL,
    next_instants %[3]s NOT NULL,
    last_instant %[2]s NOT NULL,
    run_requested %[2]s NOT NULL,
    due_at bigint,
    failures bigint NOT NULL,
    last_error %[4]s NOT NULL,
    failing smallint NOT NULL,
    %[5]s
)%[6]s`, t.Ref(), name, text, blob, index, engine)
}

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
			invalid.Fix = "pass the store's Migrations to Migrate, or correct the name; " + schema.IfPrefixedFix
			return invalid
		}
	}
	return t.Explain(doing, err)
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
		param := fmt.Sprint("name", i)
		args[param] = t.text(names[min(i, len(names)-1)])
		params[i] = ":" + param
	}
	return "schedule_name IN (" + strings.Join(params, ", ") + ")"
}

func bit(set bool) int64 {
	if set {
		return 1
	}
	return 0
}

// stateArgs returns the parameters of setState.
func stateArgs(s storedState) schema.Args {
	args := schema.Args{
		"paused": bit(s.paused), "upcoming": s.upcoming, "last": string(s.last), "requested": string(s.requested), "due": nil,
		"failures": s.failures, "last_error": []byte(s.lastError), "failing": bit(s.failures > 0),
	}
	if s.due != 0 {
		args["due"] = s.due
	}
	return args
}

// rowArgs returns the parameters of setDefinition and setState, and the name.
func (t *storeTable) rowArgs(r *storedRow) schema.Args {
	args := stateArgs(r.storedState)
	args["name"] = t.text(r.name)
	args["times"] = t.text(r.times.expression)
	args["zone"] = t.text(r.times.zone)
	args["queue"] = t.text(r.queue)
	args["missed"] = r.missed
	args["body"] = []byte(r.body)
	args["options"] = t.text(r.options)
	return args
}

// selectRows returns the rows of a query that continues with from, and the database's time. The time is zero
// if there is no row.
func (t *storeTable) selectRows(ctx context.Context, ex driver.Execer, from string, args schema.Args) (all []*storedRow, now time.Time, err error) {
	err = t.Query(ctx, ex, fmt.Sprintf("SELECT %s, %s FROM %s", storeColumns, t.Clock(), from), args, func(rows driver.Rows) error {
		r := new(storedRow)
		var paused, failing, clock int64
		var due sql.NullInt64
		var body, lastError []byte
		err := rows.Scan(&r.name, &r.times.expression, &r.times.zone, &r.queue, &r.missed, &body, &r.options,
			&paused, &r.upcoming, (*string)(&r.last), (*string)(&r.requested), &due, &r.failures, &lastError, &failing, &clock)
		r.body = string(body)
		r.paused = paused != 0
		r.due = due.Int64
		r.lastError = string(lastError)
		all = append(all, r)
		now = time.UnixMicro(clock)
		return err
	})
	return all, now, err
}

// reserve locks a name, and inserts a placeholder if it has no row. A locking read of a missing row would
// lock nothing, or a gap at MySQL's REPEATABLE READ, in which concurrent inserts then deadlock.
func (t *storeTable) reserve(ctx context.Context, tx driver.Execer, name string) error {
	onConflict := "ON CONFLICT (schedule_name) DO UPDATE SET paused = 0 WHERE 1 = 0"
	if t.isMySQL() {
		onConflict = "ON DUPLICATE KEY UPDATE paused = paused"
	}
	_, err := t.Exec(ctx, tx, fmt.Sprintf("INSERT INTO %s (%s) VALUES (:name, '', '', '', 0, '', '', 0, '', '', '', NULL, 0, '', 0) %s",
		t.Ref(), storeColumns, onConflict), schema.Args{"name": t.text(name)})
	return err
}

// lock returns the latest version of a row, or nil, and locks it.
func (t *storeTable) lock(ctx context.Context, tx driver.Execer, name string) (*storedRow, time.Time, error) {
	rows, now, err := t.selectRows(ctx, tx, t.DB.Dialect.Latest(t.Ref()+" WHERE schedule_name = :name"), schema.Args{"name": t.text(name)})
	if err != nil || len(rows) == 0 {
		return nil, now, err
	}
	return rows[0], now, nil
}

var errStoreSuppressed = errors.New("a trigger, rule or policy suppresses the change; allow writes to this table")

// execOne runs a statement that must change a row.
func (t *storeTable) execOne(ctx context.Context, tx driver.Execer, text string, args schema.Args) error {
	n, err := t.Exec(ctx, tx, text, args)
	if err == nil && n == 0 {
		return errStoreSuppressed
	}
	return err
}

// update writes a locked row that has changed.
func (t *storeTable) update(ctx context.Context, tx driver.Execer, r *storedRow) error {
	return t.execOne(ctx, tx, fmt.Sprintf("UPDATE %s SET %s, %s WHERE schedule_name = :name", t.Ref(), setDefinition, setState), t.rowArgs(r))
}

// remove deletes a locked row.
func (t *storeTable) remove(ctx context.Context, tx driver.Execer, name string) error {
	return t.execOne(ctx, tx, fmt.Sprintf("DELETE FROM %s WHERE schedule_name = :name", t.Ref()), schema.Args{"name": t.text(name)})
}

// storeClaim selects the rows of a batch.
type storeClaim struct {
	failing bool      // the rows that wait for a retry, instead of the others
	due     time.Time // the rows must be due by then
	names   []string  // if set, only these rows
}

// claim locks up to limit due rows, oldest first. It skips locked rows.
func (t *storeTable) claim(ctx context.Context, tx driver.Execer, c storeClaim, limit int) ([]*storedRow, time.Time, error) {
	args := schema.Args{"failing": bit(c.failing), "due": c.due.UnixMicro()}
	from := t.through("due") + " WHERE"
	if c.names != nil {
		from = t.through("PRIMARY") + " WHERE " + t.named(c.names, args) + " AND"
	}
	from = t.DB.Dialect.First(from+" failing = :failing AND due_at <= :due ORDER BY due_at", limit)
	if !t.DB.OneWriter {
		from += " FOR UPDATE SKIP LOCKED"
	}
	return t.selectRows(ctx, tx, from, args)
}

// saveStates writes the changed states of locked rows, with one statement for each distinct state.
func (t *storeTable) saveStates(ctx context.Context, tx driver.Execer, rows []*storedRow) error {
	groups := make(map[storedState][]string)
	for _, r := range rows {
		groups[r.storedState] = append(groups[r.storedState], r.name)
	}
	var steps []driver.Step
	var changed int64
	for state, names := range groups {
		args := stateArgs(state)
		step, err := t.Step(fmt.Sprintf("UPDATE %s SET %s WHERE %s", t.through("PRIMARY"), setState, t.named(names, args)), args)
		if err != nil {
			return err
		}
		step.Touched = func(n int64) { changed += n }
		steps = append(steps, step)
	}
	if err := tx.Batch(ctx, steps); err != nil || changed == int64(len(rows)) {
		return err
	}
	return errStoreSuppressed // the instants would be enqueued again
}

// storeOutlook is the result of a poll.
type storeOutlook struct {
	now   time.Time
	due   time.Time // of the first row that has not failed, or zero
	retry time.Time // of the first row that has failed, or zero
}

// poll reads the first row of each half of the index.
func (t *storeTable) poll(ctx context.Context, ex driver.Execer) (storeOutlook, error) {
	first := func(failing int) string {
		return t.DB.Dialect.First(fmt.Sprintf("SELECT due_at FROM %s WHERE failing = %d AND due_at IS NOT NULL ORDER BY due_at", t.through("due"), failing), 1)
	}
	var now, due, retry sql.NullInt64
	_, err := t.QueryRow(ctx, ex, fmt.Sprintf("SELECT %s, (%s), (%s)", t.Clock(), first(0), first(1)), schema.Args{}, &now, &due, &retry)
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
	o, err := t.poll(ctx, ex)
	if err != nil {
		return 0, "", err
	}
	before := o.now.Add(-missedAfter)
	var conditions []string // with stale statistics, even an empty count could scan the table
	if !o.retry.IsZero() {
		conditions = append(conditions, "failing = 1")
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
