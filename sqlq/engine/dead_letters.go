package engine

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
)

// This file shows the dead letters of a queue. How they are sent back and deleted stands in dead_changes.go: each goes back in one
// transaction, so that it is in one place at any time.

// DeadLetters returns the dead-letter queue that name denotes as a [settle.Options].DeadLetter: a
// group of this table, or another table ("table:NAME").
//
// The time of dead-lettering is kept in the RetryAfter column. It is unknown if the table has no
// such column, or if a custom Statements.DeadLetter does not name it.
//
// A row that changed its group does not record its origin, and is redriven to this queue. Give
// each queue its own dead-letter group. A dead-letter table keeps the original groups.
func (q *Queue) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{q: q, at: name}, name)
}

var _ deadletter.Source = (*Queue)(nil)

type deadLetters struct {
	q  *Queue
	at string
}

func (d *deadLetters) Name() string { return fmt.Sprintf("%s: dead letters %q", d.q.name, d.at) }

const (
	deadPage = 100    // letters that are read, and changed, together
	deadStep = 10_000 // ids that are noted together, the newest first
	// Bodies up to inlineBody bytes are read with their page, larger ones one at a time. Changes are
	// applied early if their letters hold more than maxHeld bytes.
	inlineBody = 64 << 10
	maxHeld    = 16 << 20
)

// Walk implements [deadletter.Queue]. It notes the ids of what is there first. The newest first it notes them in steps: what is sent back and
// dies again is newer than those that follow. A row that somebody is at work on is not shown.
func (d *deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	at, err := d.open(ctx)
	if err != nil {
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
	shown, more := 0, query.Newest && len(ids) == deadStep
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
		var todo []*burial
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
			if b.action = visit(b.letter); b.action == deadletter.ActionSendBack || b.action == deadletter.ActionDelete {
				todo, held = append(todo, b), held+len(b.letter.Message.Body)
			}
			if held > maxHeld {
				if err := at.change(ctx, todo, &query); err != nil {
					return at.failed("redriving or deleting", err)
				}
				todo, held = nil, 0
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

// graveyard is a table with dead letters, and the statements about them. Those name the place where a letter is to go :dead.
type graveyard struct {
	*deadLetters
	l      *Layout  // the table they lie in
	home   *Layout  // the queue's own
	order  []string // the columns that say which died first
	moves  bool     // a letter that is sent back goes from one table to another
	back   []*statement
	remove *statement
	// together are the statements that send several back to one place: the first returns the ids of those that it concerns. Nil: there are none.
	together []*statement
}

// burial is one dead letter and what becomes of it.
type burial struct {
	id     any
	letter *deadletter.Letter
	action deadletter.Action
	copied bool // it has a row in the queue's own table
	gone   bool // and none here
}

func (d *deadLetters) open(ctx context.Context) (*graveyard, error) {
	if d.q.invalid != nil {
		return nil, d.q.invalid
	}
	db := d.q.db
	t := d.q.table
	t.Form, t.FIFO, t.Runs = nil, false, false // nobody claims them here
	home, err := load(ctx, db.DB, db.Dialect, t, d.q.name)
	if err != nil {
		return nil, err
	}
	at := &graveyard{deadLetters: d, home: home}
	name, isTable := d.q.dead(d.at)
	switch {
	case name == "":
		return nil, refuse(d.q.name, "DeadLetter", "must not be empty", "pass the group or table named in Options.DeadLetter")
	case isTable:
		t.Name = name
		if at.l, err = load(ctx, db.DB, db.Dialect, t, d.Name()); err != nil {
			return nil, err
		}
	default:
		l := *home // the same table
		l.GroupValue = name
		at.l = &l
	}
	if c := at.l.Column(RoleRetryAfter); c.NotNull {
		at.order = append(at.order, at.l.Q(RoleRetryAfter))
	}
	at.order = append(at.order, at.l.Q(RoleID))
	return at, at.build(isTable)
}

// run runs a query about the letters.
func (at *graveyard) run(ctx context.Context, text string, vs *values, scan func(Rows) error) error {
	st, err := compile(at.l.d, text)
	if err != nil {
		return err
	}
	vs.group, vs.now = firstOf(vs.group, at.l.GroupValue), time.Now().UnixMicro()
	rows, err := at.q.db.DB.Query(ctx, st.sql, st.args(vs)...)
	if err != nil {
		return err
	}
	for rows.Next() && err == nil {
		err = scan(rows)
	}
	return errors.Join(err, rows.Err(), rows.Close())
}

// ids returns those of the letters that may match, in the order that is asked for: of all, or the first deadStep of the newest.
func (at *graveyard) ids(ctx context.Context, query *deadletter.Query) ([]any, error) {
	l, vs := *at.l, values{}
	where := l.Mine("t")
	if query.IDs != nil {
		wanted := l.ParseIDs(query.IDs)
		if len(wanted) == 0 {
			return nil, nil
		}
		l.among, vs.among = l.Among("t"), l.d.List(wanted)
		where = l.listed()
	}
	if query.Cause != "" && l.Has(RoleCause) {
		where += fmt.Sprintf(" AND t.%s LIKE %s ESCAPE '!'", l.Q(RoleCause), l.In(RoleCause, ":cause"))
		vs.cause = "%" + strings.NewReplacer("!", "!!", "%", "!%", "_", "!_").Replace(query.Cause) + "%"
	}
	if l.Has(RoleRetryAfter) && (!query.Since.IsZero() || !query.Until.IsZero()) {
		where += fmt.Sprintf(" AND %s BETWEEN :since AND :until", l.Out(RoleRetryAfter, "t"))
		vs.until = math.MaxInt64 // a time that has no such number bounds nothing here
		if query.Since.After(time.UnixMicro(0)) && query.Since.Before(time.UnixMicro(math.MaxInt64)) {
			vs.since = query.Since.UnixMicro()
		}
		if !query.Until.IsZero() && query.Until.Before(time.UnixMicro(math.MaxInt64)) {
			vs.until = query.Until.UnixMicro()
		}
	}
	than, way := ">", ""
	if query.Newest {
		than, way = "<", " DESC"
	}
	if query.After != "" {
		after, err := at.after(ctx, query.After, than)
		if err != nil {
			return nil, err
		}
		where += " AND " + after
		vs.id, _ = l.parseID(query.After)
	}
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY t.%s%s", l.Out(RoleID, "t"), l.Ref(), where, strings.Join(at.order, way+", t."), way)
	switch {
	case query.Limit > 0 && query.IDs == nil && query.Cause == "" && query.Only == nil && query.Filter.Match(&deadletter.Letter{}):
		text = l.d.First(text, query.Limit)
	case query.Newest:
		text = l.d.First(text, deadStep)
	}
	var all []any
	err := at.run(ctx, text, &vs, func(rows Rows) error {
		var id any
		err := rows.Scan(&id)
		all = append(all, id)
		return err
	})
	return all, err
}

// behind returns the ids that follow those of a page, before that is changed. If its last letter has gone meanwhile, it begins after the one before.
func (at *graveyard) behind(ctx context.Context, query deadletter.Query, page []any) ([]any, error) {
	for i := len(page) - 1; ; i-- {
		query.After = idText(page[i])
		ids, err := at.ids(ctx, &query)
		if i == 0 || !errors.Is(err, deadletter.ErrNotFound) {
			return ids, err
		}
	}
}

// after is the condition that a row t comes behind the letter of the id :id. The order of that one is read by the database.
func (at *graveyard) after(ctx context.Context, id, than string) (string, error) {
	l := at.l
	key, err := l.parseID(id)
	found := 0
	if err == nil {
		err = at.run(ctx, fmt.Sprintf("SELECT COUNT(*) FROM %s AS t WHERE %s AND t.%s = %s", l.Ref(), l.Mine("t"), l.Q(RoleID), l.In(RoleID, ":id")), &values{id: key}, func(rows Rows) error { return rows.Scan(&found) })
		if err != nil {
			return "", err
		}
	}
	if found == 0 {
		return "", fmt.Errorf("id %q: %w", id, deadletter.ErrNotFound)
	}
	behind := fmt.Sprintf("t.%s %s %s", l.Q(RoleID), than, l.In(RoleID, ":id"))
	if len(at.order) == 1 {
		return behind, nil
	}
	due := fmt.Sprintf("(SELECT x.%s FROM %s AS x WHERE x.%s = %s)", at.order[0], l.Ref(), l.Q(RoleID), l.In(RoleID, ":id"))
	return fmt.Sprintf("(t.%s %s %s OR t.%[1]s = %[3]s AND %[4]s)", at.order[0], than, due, behind), nil
}

// readLarge reads a letter again with up to limit bytes of its body. It returns nil if the letter is
// gone, or if the filter excludes it whatever its body.
func (at *graveyard) readLarge(ctx context.Context, b *burial, filter deadletter.Filter, limit int) (*burial, error) {
	if filter.Only = nil; !filter.Match(b.letter) {
		return nil, nil
	}
	again, err := at.read(ctx, []any{b.id}, limit)
	if len(again) == 0 {
		return nil, err
	}
	return again[0], nil
}

// PayloadPrefix returns two expressions over a row t: at least the first limit bytes of its payload,
// and the payload's size in bytes. A text column is cut after limit characters.
func (l *Layout) PayloadPrefix(limit int) (prefix, size string) {
	if !l.Has(RolePayload) {
		return "NULL", "0"
	}
	prefix = l.Out(RolePayload, "t")
	size = fmt.Sprintf("COALESCE(octet_length(%s), 0)", prefix)
	if limit < 1<<30 {
		prefix = fmt.Sprintf("substr(%s, 1, %d)", prefix, limit)
	}
	return prefix, size
}

// read returns the letters of some ids, in their order, without those that are not there any more.
// It reads about limit bytes of each body.
func (at *graveyard) read(ctx context.Context, ids []any, limit int) ([]*burial, error) {
	l := *at.l
	l.among = l.Among("t")
	scan := newScanner(&l)
	prefix, length := l.PayloadPrefix(limit)
	fields := strings.Join(append(l.FieldsWith("t", map[Role]string{RolePayload: prefix}), length), ", ")
	var size int
	var cause sql.NullString
	scan.dest = append(scan.dest, &size)
	if l.Has(RoleCause) {
		fields += ", " + l.Out(RoleCause, "t")
		scan.dest = append(scan.dest, &cause)
	}
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", fields, l.Ref(), l.listed())
	byID := make(map[any]*burial, len(ids))
	err := at.run(ctx, text, &values{among: l.d.List(ids)}, func(rows Rows) error {
		*scan, cause = scanner{dest: scan.dest, roles: scan.roles}, sql.NullString{}
		if err := rows.Scan(scan.dest...); err != nil {
			return err
		}
		byID[mapKey(scan.id)] = &burial{id: scan.id, letter: at.letter(scan, cause.String, size)}
		return nil
	})
	if err != nil {
		return nil, err
	}
	all := make([]*burial, 0, len(ids))
	for _, id := range ids {
		if b := byID[mapKey(id)]; b != nil {
			all = append(all, b)
		}
	}
	return all, nil
}

// letter makes a letter of a row.
func (at *graveyard) letter(scan *scanner, cause string, size int) *deadletter.Letter {
	t := &at.home.Table
	l := &deadletter.Letter{ID: idText(scan.id), Size: size, Cause: cause, Source: at.q.name, To: firstOf(t.GroupValue, t.Name)}
	if at.l.Has(RoleAttempt) {
		l.Attempts = int(max(scan.attempt-1, 0))
	}
	custom := t.Statements.DeadLetter
	if scan.due > 0 && (len(custom) == 0 || strings.Contains(strings.ToLower(strings.Join(custom, " ")), strings.ToLower(t.RetryAfter))) {
		l.At = time.UnixMicro(scan.due)
	}
	l.Message = scan.message(at.l)
	return l
}

func (at *graveyard) failed(doing string, err error) error {
	var config *settle.ConfigError
	if errors.As(err, &config) {
		return err
	}
	return at.q.db.Dialect.Explain(at.Name(), fmt.Errorf("%s: %w", doing, err))
}
