package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads single messages and pages of them. message_changes.go cancels and changes them.

// GetIn returns the message with a row id.
func (q *Queue) GetIn(ctx context.Context, tx driver.Execer, id string) (sqlq.Info, error) {
	return q.find(ctx, tx, "message "+id, func(m *messages) (*schema.Statement, *schema.Values, error) {
		key, err := m.key(id)
		return m.byID, &schema.Values{ID: key}, err
	})
}

// snapshotPasser is a dialect whose locking reads see the rows that a transaction's snapshot lacks.
type snapshotPasser interface {
	PastSnapshot(query string) string
}

// GetCommittedIn is like [Queue.GetIn], but repeats a read that finds nothing past the snapshot, if the database can.
// That locks the row, or the gap where it would be, so call it only for an id that is expected to exist.
func (q *Queue) GetCommittedIn(ctx context.Context, tx driver.Execer, id string) (sqlq.Info, error) {
	info, err := q.GetIn(ctx, tx, id)
	d, ok := q.db.Dialect.(snapshotPasser)
	if !ok || !errors.Is(err, sqlq.ErrNotFound) {
		return info, err
	}
	return q.find(ctx, tx, "message "+id, func(m *messages) (*schema.Statement, *schema.Values, error) {
		key, err := m.key(id)
		return &schema.Statement{SQL: d.PastSnapshot(m.byID.SQL), Params: m.byID.Params}, &schema.Values{ID: key}, err
	})
}

// GetAll returns the messages that exist among the row ids, in their order. Like engine.Queue.Get, it confirms on
// the primary that one is missing.
func (q *Queue) GetAll(ctx context.Context, ids []any) ([]sqlq.Info, error) {
	found, err := database.Confirm(q.db, sqlq.ErrNotFound, func(ex driver.Execer) ([]sqlq.Info, error) {
		m, err := q.messages(ctx, ex, "")
		if err != nil {
			return nil, err
		}
		found, err := m.some(ctx, ex, ids)
		if err == nil && len(found) < len(ids) {
			err = sqlq.ErrNotFound
		}
		return found, m.failed("reading messages", err)
	})
	if errors.Is(err, sqlq.ErrNotFound) {
		return found, nil
	}
	return found, err
}

// GetUniqueIn returns the message that has a unique key. It also finds a job whose key is stored without
// escaping.
func (q *Queue) GetUniqueIn(ctx context.Context, tx driver.Execer, key string) (sqlq.Info, error) {
	info, err := q.findUnique(ctx, tx, key)
	plain, name, escaped := schema.PlainKey(key)
	if !escaped || !errors.Is(err, sqlq.ErrNotFound) {
		return info, err
	}
	earlier, failed := q.findUnique(ctx, tx, plain)
	if errors.Is(failed, sqlq.ErrNotFound) || failed == nil && earlier.Message.Type != name {
		return info, err
	}
	return earlier, failed
}

// findUnique returns the message whose Unique column has the key.
func (q *Queue) findUnique(ctx context.Context, tx driver.Execer, key string) (sqlq.Info, error) {
	return q.find(ctx, tx, fmt.Sprintf("unique key %q", key), func(m *messages) (*schema.Statement, *schema.Values, error) {
		switch {
		case m.byUnique == nil:
			return nil, nil, schema.ConfigError(q.name, "Unique", "the table has no such column", "add the column and set Table.Unique, or use Get")
		case m.l.Misfit(schema.RoleUnique, key) != nil:
			return nil, nil, sqlq.ErrNotFound
		}
		return m.byUnique, &schema.Values{Unique: &schema.UniqueKey{Key: key}}, nil
	})
}

// find returns the one message that a statement finds.
func (q *Queue) find(ctx context.Context, ex driver.Execer, what string, by func(*messages) (*schema.Statement, *schema.Values, error)) (info sqlq.Info, err error) {
	m, err := q.messages(ctx, ex, "")
	if err != nil {
		return info, err
	}
	st, vs, err := by(m)
	if err == nil {
		var found []sqlq.Info
		if found, err = m.read(ctx, ex, st, vs); err == nil && len(found) == 0 {
			err = sqlq.ErrNotFound
		}
		if len(found) > 0 {
			info = found[0]
		}
	}
	return info, m.failed(what, err)
}

const (
	listLimit  = 100    // the default page size
	listMost   = 1000   // the maximum page size
	listStep   = 1000   // rows scanned per query
	listLooked = 10_000 // rows scanned per call
)

// ListIn returns a page of messages in the order of their row ids.
func (q *Queue) ListIn(ctx context.Context, tx driver.Execer, s sqlq.ListQuery) (page []sqlq.Info, next string, err error) {
	switch {
	case s.Limit < 0 || s.Limit > listMost:
		return nil, "", schema.ConfigError(q.name, "Limit", fmt.Sprintf("%d is not between 1 and %d", s.Limit, listMost), fmt.Sprintf("use a value in that range, or 0 for %d", listLimit))
	case s.State > sqlq.StateDead:
		return nil, "", schema.ConfigError(q.name, "State", fmt.Sprintf("messages in state %q do not belong to this queue", s.State), "use another state, or list the queue that has them")
	case s.State == sqlq.StateInFlight && schema.LeaseOf(&q.table) == 0:
		return nil, "", schema.ConfigError(q.name, "State", "only a Lease records which messages are running", "list StateReady, which includes them")
	case (s.State == sqlq.StateDead) != (s.DeadLetter != ""):
		return nil, "", schema.ConfigError(q.name, "DeadLetter", "it must be set exactly when State is StateDead", "set both, or neither")
	case s.Limit == 0:
		s.Limit = listLimit
	}
	m, err := q.messages(ctx, tx, s.DeadLetter)
	if err != nil {
		return nil, "", err
	}
	page, next, err = m.list(ctx, tx, s)
	return page, next, m.failed("listing", err)
}

// messages holds the statements that look up individual messages or dead letters of a queue.
type messages struct {
	q    *Queue
	l    *schema.Layout // without a form, so that LockedUntil is read whoever wrote it
	dead bool

	fields         string            // a claim's fields, then details and the record
	details        string            // the state, and the columns that a claim does not read
	byID, byUnique *schema.Statement // byUnique is nil without a unique key column

	changes             // see message_changes.go
	set      setChanges // see jobs_change_set.go
	requests *requests  // nil if the table cannot store them; see cancel.go
}

// messages reads the table's columns, and caches them for the queue itself. It reads on ex, because
// the caller's transaction may hold the pool's last connection.
func (q *Queue) messages(ctx context.Context, ex driver.Execer, deadLetter string) (*messages, error) {
	switch {
	case q.invalid != nil:
		return nil, q.invalid
	case ex == nil:
		return nil, fmt.Errorf("%s: the transaction is nil; pass one, or use the method without the In suffix", q.name)
	}
	known := q.cached.Load()
	if known == nil && deadLetter == "" {
		defer q.loading.Join(ctx, q.db, ex, func() bool { return q.cached.Load() != nil })()
		known = q.cached.Load()
	}
	if known != nil && deadLetter == "" && known.l.Serves(ctx, ex) {
		return known, nil
	}
	t := q.table
	// Lookups never claim.
	t.Form = nil
	t.FIFO = false
	t.Runs = false
	if name, isTable := schema.DeadTarget(&q.table, deadLetter); deadLetter != "" && isTable {
		t.Name = name
	} else if deadLetter != "" {
		t.GroupValue = name
	}
	l, err := schema.LoadLayout(ctx, ex, q.db.Dialect, t, q.name)
	if err != nil {
		return nil, err
	}
	if deadLetter == "" { // a cancellation completes its row
		if err := schema.ReadRestrictions(ctx, ex, l); err != nil {
			return nil, q.db.Dialect.Explain(q.name, err)
		}
	}
	m := &messages{q: q, l: l, dead: deadLetter != ""}
	if err := m.prepare(); err != nil || m.dead {
		return m, err
	}
	q.cached.Store(m)
	return m, nil
}

// detailFields returns the value of messages.details.
func detailFields(l *schema.Layout) string {
	fields := stateCondition(l)
	for _, r := range []schema.Role{schema.RoleGroup, schema.RoleCause} {
		if l.Has(r) {
			fields += ", " + l.Out(r, "t")
		}
	}
	for _, r := range []schema.Role{schema.RoleProcessedAt, schema.RoleLockedUntil} {
		if l.Has(r) { // as a number
			fields += ", " + schema.DialectOf(l).Out(schema.RoleRetryAfter, l.Column(r), "t."+l.Q(r))
		}
	}
	return fields
}

func (m *messages) prepare() (err error) {
	l := m.l
	m.details = detailFields(l)
	m.fields = l.Fields("t") + ", " + m.details + recordFields(l, false)
	if m.byID, err = schema.CompileStatement(schema.DialectOf(l), fmt.Sprintf("SELECT %s FROM %s AS t WHERE t.%s = %s", m.fields, l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))); err != nil {
		return err
	}
	if l.Has(schema.RoleUnique) {
		m.byUnique, err = schema.CompileStatement(schema.DialectOf(l), fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND t.%s = %s", m.fields, l.Ref(), l.Mine("t"), l.Q(schema.RoleUnique), l.In(schema.RoleUnique, ":unique")))
		if err != nil {
			return err
		}
	}
	if m.requests, err = newRequests(l); err != nil {
		return err
	}
	if err := m.changes.prepare(l, m.q.table.Form); err != nil {
		return err
	}
	return m.set.prepare(l, &m.changes, m.q.table.Form)
}

// stateCondition returns an expression for the [sqlq.State] of a row t, as a number.
func stateCondition(l *schema.Layout) string { return stateExpression(l, true) }

// stateExpression is like stateCondition. Without ownGroup, the rows of other groups have their own states.
func stateExpression(l *schema.Layout, ownGroup bool) string {
	var when []string
	add := func(r schema.Role, than string, s sqlq.State) {
		if l.Has(r) {
			when = append(when, fmt.Sprintf("WHEN t.%s %s THEN %d", l.Q(r), than, s))
		}
	}
	if ownGroup && l.Has(schema.RoleGroup) {
		when = append(when, fmt.Sprintf("WHEN t.%s <> %s THEN %d", l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":group"), sqlq.StateElsewhere))
	}
	if column := schema.CompletedColumn(l); column != "" {
		when = append(when, fmt.Sprintf("WHEN t.%s IS NOT NULL THEN %d", column, sqlq.StateCompleted))
	}
	if schema.CanMark(l) {
		when = append(when, fmt.Sprintf("WHEN %s THEN %d", waitsInPlace(l), sqlq.StateDelayed))
	}
	add(schema.RoleLockedUntil, "> "+schema.DialectOf(l).Now(l.Column(schema.RoleLockedUntil)), sqlq.StateInFlight)
	add(schema.RoleRetryAfter, "> "+schema.DialectOf(l).Now(l.Column(schema.RoleRetryAfter)), sqlq.StateDelayed)
	if len(when) == 0 {
		return fmt.Sprint(uint8(sqlq.StateReady))
	}
	return fmt.Sprintf("CASE %s ELSE %d END", strings.Join(when, " "), sqlq.StateReady)
}

// waitsInPlace returns the condition that a FIFO row t waits for a delay without losing its position.
// The table must meet [schema.CanMark].
func waitsInPlace(l *schema.Layout) string {
	return fmt.Sprintf("t.%s > %s AND %s", l.Q(schema.RoleLockedUntil), schema.DialectOf(l).Now(l.Column(schema.RoleLockedUntil)), schema.Marked(l, "t."))
}

// key parses an id for the ID column. An id that the column cannot hold matches no message.
func (m *messages) key(id string) (any, error) {
	key, err := schema.ParseID(m.l, id)
	if err != nil || id == "" {
		return nil, sqlq.ErrNotFound
	}
	return key, nil
}

// failed adds the queue and operation to an error.
func (m *messages) failed(what string, err error) error {
	switch {
	case err == nil || errors.As(err, new(*settle.ConfigError)):
		return err
	case errors.Is(err, sqlq.ErrNotFound), errors.Is(err, sqlq.ErrInFlight):
		return fmt.Errorf("%s: %s: %w", m.q.name, what, err)
	}
	if m.q.db.Answered(err) {
		m.q.stale() // the table may have changed
	}
	return m.q.db.Dialect.Explain(m.q.name, fmt.Errorf("%s: %w", what, err))
}

// values returns the common parameters together with the given ones.
func (m *messages) values(more schema.Values) *schema.Values {
	more.Group = m.l.GroupValue
	more.Now = time.Now().UnixMicro()
	return &more
}

// read returns the messages that a statement finds.
func (m *messages) read(ctx context.Context, ex driver.Execer, st *schema.Statement, vs *schema.Values) (all []sqlq.Info, err error) {
	rows, err := ex.Query(database.StatementContext(ctx, m.q.db), st.SQL, st.Args(m.values(*vs))...)
	if err != nil {
		return nil, err
	}
	for rows.Next() && err == nil {
		var info sqlq.Info
		if info, err = m.info(rows, schema.NewScanner(m.l)); err == nil {
			all = append(all, info)
		}
	}
	return all, errors.Join(err, rows.Err(), rows.Close())
}

// info scans a message's fields and its record from a row, and any further columns into extra.
func (m *messages) info(rows driver.Rows, scan *schema.Scanner, extra ...any) (info sqlq.Info, err error) {
	var group, cause sql.NullString
	var processed, held int64
	scan.Dest = append(scan.Dest, &info.State)
	for _, more := range []struct {
		role schema.Role
		into any
	}{{schema.RoleGroup, &group}, {schema.RoleCause, &cause}, {schema.RoleProcessedAt, &processed}, {schema.RoleLockedUntil, &held}} {
		if m.l.Has(more.role) {
			scan.Dest = append(scan.Dest, more.into)
		}
	}
	var stored storedRecord
	if err := rows.Scan(append(stored.appendDest(scan.Dest, m.l), extra...)...); err != nil {
		return info, err
	}
	if m.dead && info.State < sqlq.StateCompleted {
		info.State = sqlq.StateDead
	}
	info.ID = schema.IDText(scan.ID)
	info.Group = group.String
	info.Cause = schema.Unmarked(cause.String)
	info.Message = scan.Message(m.l)
	info.Due = timeOf(scan.Due)
	info.Published = timeOf(scan.Created)
	info.Processed = timeOf(processed)
	info.Attempts = int(max(0, scan.Attempt-1)) // the column holds the next attempt's number
	info.Snoozes = scan.SnoozeCount()
	info.Batch = scan.Batch.String
	if info.State == sqlq.StateCompleted || processed > 0 {
		info.Due = schema.DueBeforeCompletion(info.Due)
	}
	if info.State == sqlq.StateInFlight {
		info.LeasedUntil = timeOf(held)
	}
	if info.State == sqlq.StateDelayed && held > scan.Due { // it waits in place
		info.Due = timeOf(held)
	}
	stored.fill(&info, m.l)
	return info, nil
}

// timeOf converts a numeric timestamp to a time. An invalid value yields the zero time.
func timeOf(micros int64) time.Time {
	if micros <= 0 || micros == math.MaxInt64 {
		return time.Time{}
	}
	return time.UnixMicro(micros)
}

// list returns a page. It scans ids first and then reads the matching messages.
func (m *messages) list(ctx context.Context, ex driver.Execer, s sqlq.ListQuery) (page []sqlq.Info, next string, err error) {
	for looked := 0; looked < listLooked && len(page) < s.Limit; looked += listStep {
		ids, last, err := m.step(ctx, ex, s, s.Limit-len(page))
		if err != nil {
			return nil, "", err
		}
		found, err := m.some(ctx, ex, ids)
		if err != nil {
			return nil, "", err
		}
		for _, info := range found {
			if wanted(s.State, info.State) { // it may have changed since
				page = append(page, info)
			}
		}
		if last == "" {
			return page, "", nil
		}
		s.After = last
	}
	return page, s.After, nil
}

// wanted reports whether a message in state is matches the filter asked.
func wanted(asked, is sqlq.State) bool { return asked == is || asked == 0 && is <= sqlq.StateCompleted }

// step scans the next rows and returns up to n ids, and the id to continue after. The latter is
// empty at the end of the table.
func (m *messages) step(ctx context.Context, ex driver.Execer, s sqlq.ListQuery, n int) (ids []any, last string, err error) {
	l := m.l
	id := m.l.Q(schema.RoleID)
	than := ">"
	way := ""
	if s.Newest {
		than = "<"
		way = " DESC"
	}
	where := ""
	vs := schema.Values{}
	if s.After != "" {
		if vs.ID, err = m.key(s.After); err != nil {
			return nil, "", schema.ConfigError(m.q.name, hook.SettingAfter, fmt.Sprintf("%q is not a valid row id", s.After), "pass the next value that the previous page returned")
		}
		where = fmt.Sprintf(" WHERE t.%s %s %s", id, than, l.In(schema.RoleID, ":id"))
	}
	st, err := schema.CompileStatement(schema.DialectOf(l), schema.DialectOf(l).First(fmt.Sprintf("SELECT %s, %s FROM %s AS t%s ORDER BY t.%s%s", l.Out(schema.RoleID, "t"), stateCondition(l), l.Ref(), where, id, way), listStep))
	if err != nil {
		return nil, "", err
	}
	rows, err := ex.Query(database.StatementContext(ctx, m.q.db), st.SQL, st.Args(m.values(vs))...)
	if err != nil {
		return nil, "", err
	}
	seen := 0
	for len(ids) < n && rows.Next() && err == nil {
		var key any
		var state sqlq.State
		if err = rows.Scan(&key, &state); err != nil {
			break
		}
		if m.dead && state < sqlq.StateCompleted {
			state = sqlq.StateDead
		}
		seen++
		if wanted(s.State, state) {
			ids = append(ids, key)
		}
		last = schema.IDText(key)
	}
	err = errors.Join(err, rows.Err(), rows.Close())
	if seen < listStep && len(ids) < n {
		last = ""
	}
	return ids, last, err
}

// some returns the messages with the ids, in order, omitting those that are gone.
func (m *messages) some(ctx context.Context, ex driver.Execer, ids []any) ([]sqlq.Info, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	l := m.l
	var all []sqlq.Info
	st, err := schema.CompileStatement(schema.DialectOf(l), fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", m.fields, l.Ref(), l.Among("t")))
	if err == nil {
		all, err = m.read(ctx, ex, st, &schema.Values{Among: schema.DialectOf(l).List(ids)})
	}
	at := make(map[string]int, len(ids))
	for i, id := range ids {
		at[schema.IDText(id)] = i
	}
	slices.SortFunc(all, func(a, b sqlq.Info) int { return at[a.ID] - at[b.ID] })
	return all, err
}
