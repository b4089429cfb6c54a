package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists a queue's dead letters. dead_letters_redrive.go redrives and deletes them.

// DeadLetters returns the dead-letter group or table with the given name.
func (q *Queue) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{q: q, at: name}, name)
}

type deadLetters struct {
	q  *Queue
	at string
}

func (d *deadLetters) Name() string { return fmt.Sprintf("%s: dead letters %q", d.q.name, d.at) }

// CanEdit implements [deadletter.Editor].
func (d *deadLetters) CanEdit() bool { return d.q.table.Payload != "" }

const (
	deadPage = 100    // dead letters per read and per change
	deadStep = 10_000 // ids per snapshot when listing newest first
	// Bodies up to inlineBody bytes are read with their page, larger ones one at a time. Changes are
	// applied early if their letters hold more than maxHeld bytes.
	inlineBody = 64 << 10
	maxHeld    = 16 << 20
)

// Walk implements [deadletter.Queue]. It first takes a snapshot of the ids. When listing newest
// first it does so in steps, which is safe because a redriven message that fails again sorts before
// the remaining ones. In-flight rows are omitted.
func (d *deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	at, err := d.open(ctx, query.Body)
	if err != nil {
		return err
	}
	if err := d.q.checkScheduleFilter(at.l, query.Schedule+query.StoredSchedule); err != nil {
		return err
	}
	ids, err := at.ids(ctx, &query)
	if err != nil {
		return at.failed("listing", err)
	}
	wanted := math.MaxInt // bytes of each body
	if query.Preview > 0 {
		wanted = query.Preview
	}
	shown := 0
	more := query.Newest && len(ids) == deadStep
	for stop := false; len(ids) > 0 && !stop; {
		if err := ctx.Err(); err != nil {
			return at.failed("listing", err)
		}
		page := ids[:min(deadPage, len(ids))]
		if ids = ids[len(page):]; len(ids) == 0 && more {
			if ids, err = at.behind(ctx, query, page); err != nil {
				return at.failed("listing", err)
			}
			more = len(ids) == deadStep
		}
		letters, err := at.read(ctx, page, min(wanted, inlineBody))
		if err != nil {
			return at.failed("reading", err)
		}
		var todo []*deadRow
		held := 0
		for _, b := range letters {
			if min(b.letter.Size, wanted) > inlineBody {
				if b, err = at.readLarge(ctx, b, query.Filter, wanted); err != nil {
					return at.failed("reading", err)
				}
			}
			if b == nil || !query.Match(b.letter) {
				continue
			}
			if b.action = visit(b.letter); b.action == deadletter.ActionRedrive || b.action == deadletter.ActionDelete {
				todo = append(todo, b)
				held += len(b.letter.Message.Body)
			}
			if held > maxHeld {
				if err := at.change(ctx, todo, &query); err != nil {
					return at.failed("redriving or deleting", err)
				}
				todo = nil
				held = 0
			}
			if shown++; b.action == deadletter.ActionStop || shown == query.Limit {
				stop = true
				break
			}
		}
		if err := at.change(ctx, todo, &query); err != nil {
			return at.failed("redriving or deleting", err)
		}
	}
	return nil
}

// deadStore is a table with dead letters, and its statements. They name the redrive destination
// :dead.
type deadStore struct {
	*deadLetters
	l       *schema.Layout         // the table that holds the dead letters
	home    *schema.Layout         // the queue's table
	order   []string               // the columns that order dead letters by age
	moves   bool                   // a redrive moves the row between tables
	body    any                    // the new payload of redriven rows, or nil
	instead map[schema.Role]string // replaces the values that a redrive gives to some columns
	one     deadChanges
	set     deadChanges       // for the ids :among
	lock    *schema.Statement // see lockSets; nil without a RetryAfter column
}

// deadRow is one dead letter and the action to apply to it.
type deadRow struct {
	id     any
	due    int64 // RetryAfter when the row was read, in microseconds
	letter *deadletter.Letter
	action deadletter.Action
	gone   bool // removed from the dead letters

	hasOrigin   bool // it has [schema.OriginHeader]
	hasChildren bool
}

// open reads the tables. If body is not nil, a redrive writes it.
func (d *deadLetters) open(ctx context.Context, body []byte) (*deadStore, error) {
	return d.openOn(ctx, d.q.db.DB, body)
}

func (d *deadLetters) openOn(ctx context.Context, ex driver.Execer, body []byte) (*deadStore, error) {
	if d.q.invalid != nil {
		return nil, d.q.invalid
	}
	db := d.q.db
	t := d.q.table
	// Dead letters are never claimed.
	t.Form = nil
	t.FIFO = false
	t.Runs = false
	home, err := schema.LoadLayout(ctx, ex, db.Dialect, t, d.q.name)
	if err != nil {
		return nil, err
	}
	at := &deadStore{deadLetters: d, home: home}
	if body != nil {
		if c := home.Column(schema.RolePayload); c.Name == "" || c.ReadOnly {
			return nil, fmt.Errorf("%s: cannot edit: the table has no writable Payload column: %w", d.Name(), errors.ErrUnsupported)
		}
		at.body = db.Dialect.Body(home.Column(schema.RolePayload), body)
	}
	name, isTable := schema.DeadTarget(&d.q.table, d.at)
	switch {
	case name == "":
		return nil, schema.ConfigError(d.q.name, "DeadLetter", "must not be empty", "pass the group or table named in Options.DeadLetter")
	case isTable:
		t.Name = name
		if at.l, err = schema.LoadLayout(ctx, ex, db.Dialect, t, d.Name()); err != nil {
			return nil, err
		}
	default:
		l := *home // the same table
		l.GroupValue = name
		at.l = &l
	}
	if c := at.l.Column(schema.RoleRetryAfter); c.NotNull {
		at.order = append(at.order, at.l.Q(schema.RoleRetryAfter))
	}
	at.order = append(at.order, at.l.Q(schema.RoleID))
	return at, at.build(isTable)
}

// run runs a query on the dead letters.
func (at *deadStore) run(ctx context.Context, text string, vs *schema.Values, scan func(driver.Rows) error) error {
	return at.runOn(ctx, at.q.db.DB, text, vs, scan)
}

func (at *deadStore) runOn(ctx context.Context, ex driver.Execer, text string, vs *schema.Values, scan func(driver.Rows) error) error {
	st, err := schema.CompileStatement(schema.DialectOf(at.l), text)
	if err != nil {
		return err
	}
	vs.Group = schema.FirstOf(vs.Group, at.l.GroupValue)
	vs.Now = time.Now().UnixMicro()
	rows, err := ex.Query(ctx, st.SQL, st.Args(vs)...)
	if err != nil {
		return err
	}
	for rows.Next() && err == nil {
		err = scan(rows)
	}
	return errors.Join(err, rows.Err(), rows.Close())
}

// ids returns the ids of the dead letters that may match, in the requested order: all of them, or
// the newest deadStep.
func (at *deadStore) ids(ctx context.Context, query *deadletter.Query) ([]any, error) {
	l := *at.l
	vs := schema.Values{}
	where := l.Mine("t")
	if query.IDs != nil {
		wanted := l.ParseIDs(query.IDs)
		if len(wanted) == 0 {
			return nil, nil
		}
		schema.RestrictRows(&l, l.Among("t"))
		vs.Among = schema.DialectOf(&l).List(wanted)
		where = schema.ListedRows(&l)
	}
	if query.Cause != "" && l.Has(schema.RoleCause) {
		where += fmt.Sprintf(" AND t.%s LIKE %s ESCAPE '!'", l.Q(schema.RoleCause), l.In(schema.RoleCause, ":cause"))
		vs.Cause = "%" + strings.NewReplacer("!", "!!", "%", "!%", "_", "!_").Replace(query.Cause) + "%"
	}
	if l.Has(schema.RoleRetryAfter) && (!query.Since.IsZero() || !query.Until.IsZero()) {
		where += fmt.Sprintf(" AND %s BETWEEN :since AND :until", l.Out(schema.RoleRetryAfter, "t"))
		vs.Until = math.MaxInt64 // a time out of range imposes no bound
		if query.Since.After(time.UnixMicro(0)) && query.Since.Before(time.UnixMicro(math.MaxInt64)) {
			vs.Since = query.Since.UnixMicro()
		}
		if !query.Until.IsZero() && query.Until.Before(time.UnixMicro(math.MaxInt64)) {
			vs.Until = query.Until.UnixMicro()
		}
	}
	than := ">"
	way := ""
	if query.Newest {
		than = "<"
		way = " DESC"
	}
	if query.After != "" {
		after, err := at.after(ctx, query.After, than)
		if err != nil {
			return nil, err
		}
		where += " AND " + after
		vs.ID, _ = schema.ParseID(&l, query.After)
	}
	limit := 0
	switch {
	case query.Limit > 0 && query.IDs == nil && query.Cause == "" && query.Only == nil && query.Filter.Match(&deadletter.Letter{}):
		limit = query.Limit
	case query.Newest:
		limit = deadStep
	}
	text, err := at.sortedIDs(ctx, &l, where, way, limit, query.IDs == nil)
	if err != nil {
		return nil, err
	}
	var all []any
	err = at.run(ctx, text, &vs, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id)
		all = append(all, id)
		return err
	})
	return all, err
}

// behind returns the ids that follow a page, before the page is changed. If the page's last row is
// gone, it continues from the previous one.
func (at *deadStore) behind(ctx context.Context, query deadletter.Query, page []any) ([]any, error) {
	for i := len(page) - 1; ; i-- {
		query.After = schema.IDText(page[i])
		ids, err := at.ids(ctx, &query)
		if i == 0 || !errors.Is(err, deadletter.ErrNotFound) {
			return ids, err
		}
	}
}

// after returns the condition that a row t sorts after the dead letter :id, whose position the
// database looks up.
func (at *deadStore) after(ctx context.Context, id, than string) (string, error) {
	l := at.l
	key, err := schema.ParseID(l, id)
	found := 0
	if err == nil {
		err = at.run(ctx, fmt.Sprintf("SELECT COUNT(*) FROM %s AS t WHERE %s AND t.%s = %s", l.Ref(), l.Mine("t"), l.Q(schema.RoleID), l.In(schema.RoleID, ":id")), &schema.Values{ID: key}, func(rows driver.Rows) error { return rows.Scan(&found) })
		if err != nil {
			return "", err
		}
	}
	if found == 0 {
		return "", fmt.Errorf("id %q: %w", id, deadletter.ErrNotFound)
	}
	behind := fmt.Sprintf("t.%s %s %s", l.Q(schema.RoleID), than, l.In(schema.RoleID, ":id"))
	if len(at.order) == 1 {
		return behind, nil
	}
	due := fmt.Sprintf("(SELECT x.%s FROM %s AS x WHERE x.%s = %s)", at.order[0], l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
	return fmt.Sprintf("(t.%s %s %s OR t.%[1]s = %[3]s AND %[4]s)", at.order[0], than, due, behind), nil
}

// readLarge reads a letter again with up to limit bytes of its body. It returns nil if the letter is
// gone, or if the filter excludes it whatever its body.
func (at *deadStore) readLarge(ctx context.Context, b *deadRow, filter deadletter.Filter, limit int) (*deadRow, error) {
	filter.Only = nil
	filter.Text = ""
	filter.Argument = ""
	if !filter.Match(b.letter) {
		return nil, nil
	}
	again, err := at.read(ctx, []any{b.id}, limit)
	if len(again) == 0 {
		return nil, err
	}
	return again[0], nil
}

// read returns the letters of some ids, in their order, without those that are not there any more.
// It reads about limit bytes of each body.
func (at *deadStore) read(ctx context.Context, ids []any, limit int) ([]*deadRow, error) {
	l := *at.l
	schema.RestrictRows(&l, l.Among("t"))
	scan := schema.NewScanner(&l)
	prefix, length := l.PayloadPrefix(limit)
	fields := strings.Join(append(l.FieldsWith("t", map[schema.Role]string{schema.RolePayload: prefix}), length), ", ")
	var size int
	var cause sql.NullString
	scan.Dest = append(scan.Dest, &size)
	if l.Has(schema.RoleCause) {
		fields += ", " + l.Out(schema.RoleCause, "t")
		scan.Dest = append(scan.Dest, &cause)
	}
	var hasChildren int
	if !at.moves && l.Has(schema.RoleSteps) {
		fields += ", " + isParent(&l)
		scan.Dest = append(scan.Dest, &hasChildren)
	}
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", fields, l.Ref(), schema.ListedRows(&l))
	byID := make(map[any]*deadRow, len(ids))
	err := at.run(ctx, text, &schema.Values{Among: schema.DialectOf(&l).List(ids)}, func(rows driver.Rows) error {
		*scan = schema.Scanner{Dest: scan.Dest, Roles: scan.Roles}
		cause = sql.NullString{}
		if err := rows.Scan(scan.Dest...); err != nil {
			return err
		}
		byID[schema.MapKey(scan.ID)] = &deadRow{
			id: scan.ID, due: scan.Due, hasOrigin: at.origin(scan) != "", hasChildren: hasChildren == 1,
			letter: at.letter(scan, schema.Unmarked(cause.String), size),
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	all := make([]*deadRow, 0, len(ids))
	for _, id := range ids {
		if b := byID[schema.MapKey(id)]; b != nil {
			all = append(all, b)
		}
	}
	return all, nil
}

// letter converts a row to a dead letter.
func (at *deadStore) letter(scan *schema.Scanner, cause string, size int) *deadletter.Letter {
	t := &at.home.Table
	l := &deadletter.Letter{ID: schema.IDText(scan.ID), Size: size, Cause: cause, Snoozes: scan.SnoozeCount(), Source: at.q.name, To: schema.FirstOf(t.GroupValue, t.Name)}
	if at.l.Has(schema.RoleAttempt) {
		l.Attempts = int(max(scan.Attempt-1, 0))
	}
	custom := t.Statements.DeadLetter
	if scan.Due > 0 && (len(custom) == 0 || strings.Contains(strings.ToLower(strings.Join(custom, " ")), strings.ToLower(t.RetryAfter))) {
		l.At = time.UnixMicro(scan.Due)
	}
	if origin := at.origin(scan); origin != "" {
		l.To = origin
		l.Source = schema.QueueName(at.q.db.Dialect, t.Name, origin)
	}
	l.Message = scan.Message(at.l)
	l.Batch = scan.Batch.String
	return l
}

// origin returns the queue that a dead letter has recorded, or "". In a dead-letter table, a row keeps its group.
func (at *deadStore) origin(scan *schema.Scanner) string {
	if at.moves {
		return ""
	}
	return string(schema.HeaderValue(scan.Headers, schema.OriginHeader))
}

func (at *deadStore) failed(doing string, err error) error {
	if _, ok := errors.AsType[*settle.ConfigError](err); ok {
		return err
	}
	return at.q.db.Dialect.Explain(at.Name(), fmt.Errorf("%s: %w", doing, err))
}

var _ deadletter.LiveChecker = (*deadLetters)(nil)

// CheckLive implements [deadletter.LiveChecker]. It looks for a row that dead-lettering cannot have
// produced. A queue whose only rows are retries that are due is not recognized.
func (d *deadLetters) CheckLive(ctx context.Context) (reason string, err error) {
	at, err := d.open(ctx, nil)
	if err != nil {
		return "", err
	}
	if schema.DeadKey(d.q.table, d.q.db.Dialect, d.at) == d.q.key {
		return "it is the source queue itself", nil
	}
	l := at.l
	var id any
	if dead := l.GroupValue + ".dead"; !at.moves && l.Misfit(schema.RoleGroup, dead) == nil {
		id, err = at.anyRow(ctx, dead, "1 = 1")
		reason = fmt.Sprintf("it has the dead-letter queue %q", dead)
	}
	if signs := liveConditions(l); err == nil && id == nil && len(signs) > 0 {
		id, err = at.anyRow(ctx, l.GroupValue, strings.Join(signs, " OR "))
		reason = fmt.Sprintf("row %s is new, delayed or in flight", schema.IDText(id))
	}
	switch {
	case err != nil:
		return "", at.failed("checking for live messages", err)
	case id == nil:
		return "", nil
	}
	return reason, nil
}

// anyRow returns the id of a row t of the group that meets the condition, or nil.
func (at *deadStore) anyRow(ctx context.Context, group, condition string) (id any, err error) {
	l := at.l
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND (%s)", l.Out(schema.RoleID, "t"), l.Ref(), l.Mine("t"), condition)
	err = at.run(ctx, schema.DialectOf(l).First(text, 1), &schema.Values{Group: group}, func(rows driver.Rows) error { return rows.Scan(&id) })
	return id, err
}

// liveConditions are conditions on a row t that no dead letter meets. A custom DeadLetter statement
// may leave any values behind, so there are none then.
func liveConditions(l *schema.Layout) (signs []string) {
	if len(l.Statements.DeadLetter) > 0 {
		return nil
	}
	if l.Has(schema.RoleAttempt) {
		unattempted := fmt.Sprintf("COALESCE(t.%s, 1) <= 1", l.Q(schema.RoleAttempt))
		if l.Has(schema.RoleCause) {
			unattempted += fmt.Sprintf(" AND COALESCE(t.%s, '') = ''", l.Q(schema.RoleCause))
		}
		signs = append(signs, unattempted)
	}
	if l.Has(schema.RoleRetryAfter) { // the column may round the time of dead-lettering up to the next second
		signs = append(signs, fmt.Sprintf("t.%s > %s", l.Q(schema.RoleRetryAfter), schema.DialectOf(l).Later(l.Column(schema.RoleRetryAfter), "1000000")))
	}
	if l.Has(schema.RoleLockedUntil) {
		signs = append(signs, fmt.Sprintf("t.%s > %s", l.Q(schema.RoleLockedUntil), schema.DialectOf(l).Now(l.Column(schema.RoleLockedUntil))))
	}
	return signs
}
