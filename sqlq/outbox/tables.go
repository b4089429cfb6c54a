package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// This file is what an outbox knows of its two tables: what they look like, how
// they are made, and what is refused of the user's own.

// The values of the side table's state. Every statement may name them, by its word.
const (
	stateWaiting = "waiting"   // to be sent, or sent and not marked: due_at says when it is sent next
	stateAside   = "set aside" // sent no more
	stateDone    = "done"      // marked at due_at, if the table of records has no column for that

	// Sent no more since due_at, and not marked: whoever sends a dead letter of it back has it handled.
	stateDead    = "dead"    // its delivery is a dead letter, because of the reason
	stateDropped = "dropped" // some brokers keep what is dropped as a dead letter
	stateExpired = "expired"
)

// stateParams lets every statement refer to a state as a parameter, such as :waiting.
var stateParams = schema.Args{
	"waiting": stateWaiting, "aside": stateAside, "done": stateDone, "dropped": stateDropped, "dead": stateDead, "expired": stateExpired,
}

// recordsTable is the table of records by the roles that the engine knows. Cause, a
// role for text, stands for To.
func (b *Box) recordsTable() sqlq.Table {
	t := &b.table
	return sqlq.Table{
		Schema: t.Schema, Name: t.Name, ID: t.ID, Payload: t.Payload, Headers: t.Headers, Key: t.Key, ProcessedAt: t.ProcessedAt, Cause: t.To,
	}
}

// Columns of the side table for messages that have such a thing. An older table does without them.
const (
	uniqueColumn  = "unique_key"
	expiresColumn = "expires_at"
)

// sideTable is the queue of what is not done: its claims are the relay's leases,
// its due times the pauses, its FIFO the order of each key.
func (b *Box) sideTable(idType string, lease time.Duration) sqlq.Table {
	t := &b.table
	side := sqlq.Table{
		Schema: t.Schema, Name: t.Side, ID: "id", IDType: idType, NoPayload: true, Group: "state", GroupValue: stateWaiting,
		Attempt: "next_send", RetryAfter: "due_at", LockedUntil: "locked_until", Key: "msg_key", Cause: "reason",
		Unique: uniqueColumn, ExpiresAt: expiresColumn, FIFO: true, Runs: true, Form: sqlq.Lease{For: lease},
	}
	if t.Headers == "" {
		side.Headers = "headers"
	}
	return side
}

// tables are both tables as they were found, and the statements that follow from that.
type tables struct {
	records, side *schema.Layout
	counted       bool // the database makes the ids
	aside         bool // the marks are in the side table
	fragility     schema.Fragility
	counts        bool // see [schema.Layout.Counts]

	insert   []string    // a record and its row in the side table
	expiring []string    // the same for a message that expires; nil: there is no column for that
	keyed    *keyed      // the same for a message with a key; nil: there is no place for keys
	sets     *sets       // the same for many messages; nil: unsupported
	keyless  error       // why that is
	marked   string      // 1 for a record that is marked, else 0; no row if there is none
	latest   string      // the same, whatever the transaction has seen of it
	mark     [3][]string // by [ending]: ends a record; the first touches a row unless it was marked before
	beside   []string    // marks a record in the side table alone, whose own row takes no mark; nil: there is no other place
	there    string      // a row if the record is there
	orphan   string      // deletes a record's row in the side table if the record itself is not there
}

// open returns the tables, read on ex the first time.
func (b *Box) open(ctx context.Context, ex driver.Execer) (*tables, error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	b.mu.Lock()
	known := b.tables
	b.mu.Unlock()
	if known != nil && known.records.Serves(ctx, ex) {
		return known, nil
	}
	t, err := b.read(ctx, ex)
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	b.tables = t
	b.mu.Unlock()
	return t, nil
}

// forget has the tables read again: they may have changed.
func (b *Box) forget() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tables = nil
}

// stale reports whether a statement may have failed with err because a table has changed since t
// was read. The next call then reads the tables again.
func (b *Box) stale(ctx context.Context, ex driver.Execer, t *tables, err error) bool {
	if !t.records.Stale(ctx, ex, err) && !t.side.Stale(ctx, ex, err) {
		return false
	}
	b.forget()
	return true
}

// read reads and checks the tables.
func (b *Box) read(ctx context.Context, ex driver.Execer) (*tables, error) {
	t := &tables{}
	var err error
	if t.records, err = b.db.Layout(ctx, ex, b.recordsTable(), b.name); err != nil {
		return nil, inOurWords(err)
	}
	all, err := b.db.Dialect.Found(ctx, ex, t.records.Place(), b.table.Name)
	if err != nil {
		return nil, b.explain("reading the table's columns", err)
	}
	id := t.records.Column(schema.RoleID)
	t.counted = id.Default && id.Kind == schema.KindInteger
	if id.Kind == schema.KindInteger && !t.counted {
		return nil, b.store.Reject("ID", fmt.Sprintf("column %q is an integer without auto-increment", id.Name), "let the database generate its values, or use text")
	}
	if reason, fix := misfitting(id); reason != "" {
		return nil, b.store.Reject("ID", fmt.Sprintf("column %q %s", id.Name, reason), fix)
	}
	filled := []string{b.table.ID, b.table.To, b.table.Payload, b.table.Key, b.table.Headers}
	for _, c := range all {
		if c.NotNull && !c.Default && !c.ReadOnly && !slices.Contains(filled, c.Name) {
			return nil, b.store.Reject("Name", fmt.Sprintf("column %q is NOT NULL, but Record does not write it", c.Name), "give it a default, or make it nullable")
		}
	}
	for _, r := range []schema.Role{schema.RoleKey, schema.RoleHeaders} {
		if t.records.Has(r) && t.records.Column(r).NotNull {
			return nil, b.store.Reject(r.String(), fmt.Sprintf("column %q is NOT NULL, but the value is optional", t.records.Column(r).Name), "make it nullable")
		}
	}
	if t.side, err = b.db.Layout(ctx, ex, b.sideTable("", 0), b.name); err != nil {
		return nil, inTheirs(err, b.table.Side)
	}
	if sideID := t.side.Column(schema.RoleID); (sideID.Kind == schema.KindInteger) != (id.Kind == schema.KindInteger) {
		return nil, b.store.Reject("Side", fmt.Sprintf("the ids of table %q have the type %s, but the record ids have %s", b.table.Side, sideID.Type, id.Type), "drop it and call CreateTable")
	}
	if err := b.kept(ctx, ex, t); err != nil {
		return nil, err
	}
	for _, l := range []*schema.Layout{t.records, t.side} {
		f, err := b.db.Dialect.Fragility(ctx, ex, l)
		if err != nil {
			return nil, b.explain("checking the tables' constraints", err)
		}
		t.fragility = max(t.fragility, f)
	}
	t.counts = t.records.Counts()
	t.aside = !t.records.Has(schema.RoleProcessedAt)
	t.insert, _, _ = t.insertion(b.db.Dialect, false)
	texts, record, side := t.insertion(b.db.Dialect, t.side.Has(schema.RoleExpiresAt))
	if t.side.Has(schema.RoleExpiresAt) {
		t.expiring = texts
	}
	if err := t.keys(ctx, ex, b.db.Dialect, record, side); err != nil {
		return nil, b.explain("checking the unique key index", err)
	}
	if t.sets, err = b.readSets(ctx, ex, t, record, side); err != nil {
		return nil, b.explain("checking the tables' triggers and rules", err)
	}
	t.marks(b.db.Dialect)
	return t, nil
}

// misfitting says why a column cannot have the ids that Record makes; empty if it can.
func misfitting(id schema.Column) (reason, fix string) {
	kind, _, _ := strings.Cut(strings.ReplaceAll(strings.ToLower(id.Type), "(", " "), " ")
	switch id.Kind {
	case schema.KindInteger, schema.KindUUID, schema.KindBytes:
		return "", ""
	}
	switch need := len(schema.NewID()); {
	case id.Length > 0 && id.Length < need:
		return fmt.Sprintf("holds at most %d characters, but an id has %d", id.Length, need), "make it longer"
	case slices.Contains([]string{"numeric", "decimal", "real", "float", "double"}, kind):
		return fmt.Sprintf("has the type %s, but an id must be text or an auto-increment integer", kind), "use text, a UUID or bigint"
	}
	return "", ""
}

// kept looks whether the tables are kept: it tells of one that may lose what is in it, and refuses one that others do not see.
func (b *Box) kept(ctx context.Context, ex driver.Execer, t *tables) error {
	for _, l := range []*schema.Layout{t.records, t.side} {
		reason, fix, refused, err := b.db.Dialect.Unsafe(ctx, ex, l.Place(), l.Name)
		switch {
		case err != nil:
			return b.explain("checking the tables' durability", err)
		case refused:
			return b.store.Reject("Name", reason, fix)
		case reason != "":
			b.voice.tell(slog.LevelWarn, "guarantee weakened", 1, "", fmt.Errorf("%s; %s", reason, fix))
		}
	}
	return nil
}

// hidden returns why the user may not see all records, nil if it does.
func (b *Box) hidden(ctx context.Context) (why, err error) {
	home, err := b.store.Locate(ctx)
	if err != nil {
		return nil, b.explain("looking the table up", err)
	}
	reason, fix, err := b.db.Dialect.Hides(ctx, b.db.DB, home, b.table.Name)
	if err != nil || reason == "" {
		return nil, b.explain("checking row level security", err)
	}
	return fmt.Errorf("%s; %s", reason, fix), nil
}

// ourIDs is the type of the ids of the table that CreateTable makes, in the words of every
// database. They are no small numbers, so that an id of another outbox is never taken for one of this.
const ourIDs = "varchar(32)"

// inOurWords names the field of [Table] that an error about a role is about.
func inOurWords(err error) error {
	var config *settle.ConfigError
	if errors.As(err, &config) && config.Setting == schema.RoleCause.String() {
		config.Setting = "To"
	}
	return err
}

// inTheirs says of an error that it is about the side table.
func inTheirs(err error, side string) error {
	var config *settle.ConfigError
	if !errors.As(err, &config) {
		return err
	}
	config.Setting, config.Reason = "Side", fmt.Sprintf("table %q: %s", side, config.Reason)
	config.Fix = "create it with CreateTable or the SQL from Schema"
	return config
}

// insertion makes the statements that record a message: its :id, unless the
// database makes that, :to, :payload, :headers, :key, :delay and, if it may expire, :expires.
func (t *tables) insertion(d schema.Dialect, expires bool) (all []string, record, beside *schema.Insertion) {
	record, beside = &schema.Insertion{Into: t.records.Ref()}, &schema.Insertion{Into: t.side.Ref()}
	for _, p := range []struct {
		role schema.Role
		name string
	}{
		{schema.RoleID, ":id"},
		{schema.RoleCause, ":to"},
		{schema.RoleKey, ":key"},
		{schema.RoleHeaders, ":headers"},
		{schema.RolePayload, ":payload"},
	} {
		if !t.records.Has(p.role) || p.role == schema.RoleID && t.counted {
			continue
		}
		record.Add(t.records.Q(p.role), t.records.In(p.role, p.name))
	}
	id := schema.NewRowID
	if !t.counted {
		id = t.side.In(schema.RoleID, ":id")
	}
	beside.Add(t.side.Q(schema.RoleID), id)
	beside.Add(t.side.Q(schema.RoleGroup), t.side.In(schema.RoleGroup, ":waiting"))
	beside.Add(t.side.Q(schema.RoleAttempt), "1")
	beside.Add(t.side.Q(schema.RoleRetryAfter), d.Later(t.side.Column(schema.RoleRetryAfter), ":delay"))
	beside.Add(t.side.Q(schema.RoleKey), t.side.In(schema.RoleKey, ":key"))
	if expires {
		beside.Add(t.side.Q(schema.RoleExpiresAt), d.Later(t.side.Column(schema.RoleExpiresAt), ":expires"))
	}
	if t.side.Has(schema.RoleHeaders) {
		beside.Add(t.side.Q(schema.RoleHeaders), t.side.In(schema.RoleHeaders, ":headers"))
	}
	second := beside.Select("")
	if t.counted {
		return d.Follow(record.Row(), t.records.Q(schema.RoleID), second), record, beside
	}
	return []string{record.Row(), second}, record, beside
}

// ending is how a record ended.
type ending int

const (
	endedDone ending = iota // with a mark
	endedDropped
	endedDead
)

// marks makes the statements about the end of the record :id. Columns that are read have their table's
// alias before them: SQLite takes a quoted name that is no column for a text.
func (t *tables) marks(d schema.Dialect) {
	side, records := t.side, t.records
	isSide := func(alias string) string {
		return alias + side.Q(schema.RoleID) + " = " + side.In(schema.RoleID, ":id")
	}
	isRecord := func(alias string) string {
		return alias + records.Q(schema.RoleID) + " = " + records.In(schema.RoleID, ":id")
	}
	t.mark[endedDropped] = []string{t.endAside(d, ":dropped", isSide(""))}
	t.mark[endedDead] = []string{t.endAside(d, ":dead", isSide(""))}
	done := []string{t.endAside(d, ":done", isSide(""))}
	if t.aside {
		t.mark[endedDone] = done
		t.marked = fmt.Sprintf("SELECT CASE WHEN t.%s = %s THEN 1 ELSE 0 END FROM %s AS t WHERE %s", side.Q(schema.RoleGroup), t.state(":done"), side.Ref(), isSide("t."))
		t.latest = t.marked
	} else {
		t.mark[endedDone] = []string{t.markRecords(d, isRecord("")), fmt.Sprintf("DELETE FROM %s WHERE %s AND EXISTS (SELECT 1 FROM %s AS t WHERE %s AND %s)", // a trigger may have swallowed the mark
			side.Ref(), isSide(""), records.Ref(), isRecord("t."), t.isMarked())}
		t.beside = done
		state := "s." + side.Q(schema.RoleGroup)
		t.marked = fmt.Sprintf("SELECT CASE WHEN %s = %s THEN 0 WHEN %s OR %s = %s THEN 1 ELSE 0 END FROM %s AS t LEFT JOIN %s AS s ON %s WHERE %s",
			state, t.state(":dead"), t.isMarked(), state, t.state(":done"), records.Ref(), side.Ref(), isSide("s."), isRecord("t.")) // dead letters once had a mark
		t.latest = fmt.Sprintf("SELECT CASE WHEN %s THEN 1 ELSE 0 END FROM %s AS t WHERE %s", t.isMarked(), records.Ref(), isRecord("t."))
	}
	t.there = fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s", records.Ref(), isRecord("t."))
	t.orphan = fmt.Sprintf("DELETE FROM %s WHERE %s AND NOT EXISTS (%s)", side.Ref(), isSide(""), t.there)
	t.latest = d.Latest(t.latest)
}

// state is a state as the side table's column is compared with it.
func (t *tables) state(param string) string { return t.side.In(schema.RoleGroup, param) }

// in is the condition that a row of the side table has one of some states.
func (t *tables) in(states ...string) string {
	all := make([]string, len(states))
	for i, state := range states {
		all[i] = t.state(state)
	}
	return fmt.Sprintf("%s IN (%s)", t.side.Q(schema.RoleGroup), strings.Join(all, ", "))
}

// isMarked is the condition that a record t has its mark in its own table.
func (t *tables) isMarked() string {
	return "t." + t.records.Q(schema.RoleProcessedAt) + " IS NOT NULL"
}

// markRecords marks those records that a condition finds and that are not marked.
func (t *tables) markRecords(d schema.Dialect, which string) string {
	at := t.records.Q(schema.RoleProcessedAt)
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", t.records.Ref(), at, d.Now(t.records.Column(schema.RoleProcessedAt)), which+also(at+" IS NULL"))
}

// endAside writes an end, and :reason, into those rows of the side table that a condition finds and that have no mark. The lease
// ends as well, so that the relay does not write over it.
func (t *tables) endAside(d schema.Dialect, end, which string) string {
	side := t.side
	unkey := ""
	if side.Has(schema.RoleUnique) {
		unkey = ", " + side.Q(schema.RoleUnique) + " = NULL"
	}
	return fmt.Sprintf("UPDATE %s SET %s = %s, %s = %s, %s = %s, %s = NULL%s WHERE %s AND %s <> %s", side.Ref(),
		side.Q(schema.RoleGroup), t.state(end), side.Q(schema.RoleRetryAfter), d.Now(side.Column(schema.RoleRetryAfter)),
		side.Q(schema.RoleCause), side.In(schema.RoleCause, ":reason"), side.Q(schema.RoleLockedUntil), unkey,
		which, side.Q(schema.RoleGroup), t.state(":done"))
}

// wanted are the tables as they are made, of which records is nil if it is there. The ids of the side table have the type of those of the records.
func (b *Box) wanted(ctx context.Context, ex driver.Execer) (records, side *schema.Table, err error) {
	there, err := b.db.Dialect.Found(ctx, ex, b.table.Schema, b.table.Name)
	if err != nil {
		return nil, nil, err
	}
	idType := ""
	if len(there) == 0 {
		idType = ourIDs
		records = &schema.Table{Table: b.recordsTable()}
		records.IDType = idType
	}
	for _, c := range there {
		if c.Name == b.table.ID && c.Kind != schema.KindInteger {
			idType = c.Type
			if c.Length > 0 {
				idType = fmt.Sprintf("%s(%d)", c.Type, c.Length)
			}
		}
	}
	return records, &schema.Table{Table: b.sideTable(idType, 0)}, nil
}

// schema returns the statements that make what is missing.
func (b *Box) schema(ctx context.Context, ex driver.Execer) ([]string, error) {
	records, side, err := b.wanted(ctx, ex)
	if err != nil {
		return nil, err
	}
	var all []string
	if records != nil {
		if all, err = b.db.CreateStatements(ctx, ex, records); err != nil {
			return nil, err
		}
	}
	there, err := b.db.Dialect.Found(ctx, ex, b.table.Schema, b.table.Side)
	if err != nil {
		return nil, err
	}
	if len(there) > 0 {
		l, err := b.db.Layout(ctx, ex, b.sideTable("", 0), b.name)
		if err != nil {
			return nil, inTheirs(err, b.table.Side)
		}
		side.Unique = l.Unique // no index on a column that is not there
	}
	more, err := b.db.CreateStatements(ctx, ex, side)
	return append(all, more...), err
}

// Schema returns the SQL that creates the missing tables and indexes. It reads the existing tables
// and changes nothing.
func (b *Box) Schema(ctx context.Context) (string, error) {
	if b.invalid != nil {
		return "", b.invalid
	}
	all, err := b.schema(ctx, b.db.DB)
	if err != nil {
		return "", b.explain("reading the tables", err)
	}
	return strings.Join(all, ";\n\n") + ";\n", nil
}

// made reports whether there is nothing left for CreateTable to make.
func (b *Box) made(ctx context.Context) (bool, error) {
	if made, err := b.db.Made(ctx, &schema.Table{Table: b.sideTable("", 0)}); err != nil || !made {
		return false, err
	}
	records, err := b.db.Dialect.Found(ctx, b.db.DB, b.table.Schema, b.table.Name)
	return len(records) > 0, err
}

// CreateTable creates the outbox table, the side table and their indexes if they are missing. It
// never alters the columns of an existing table, and returns a [*settle.ConfigError] if one is
// unsuitable. If nothing is missing it only reads.
func (b *Box) CreateTable(ctx context.Context) error {
	if b.invalid != nil {
		return b.invalid
	}
	made, err := b.made(ctx)
	if err == nil && made {
		_, err = b.read(ctx, b.db.DB)
	}
	if err != nil || made {
		return b.explain("creating the tables", err)
	}
	return b.explain("creating the tables", b.db.Commit(ctx, func(ex driver.Execer) error {
		all, err := b.schema(ctx, ex)
		if err != nil {
			return err
		}
		if err := table.ExecAll(ctx, ex, all); err != nil {
			return err
		}
		_, err = b.read(ctx, ex)
		return err
	}))
}
