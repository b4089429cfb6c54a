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
