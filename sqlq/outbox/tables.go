package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file describes the records table and the side table, and reads and validates existing ones.

// The values of the side table's state column.
const (
	stateWaiting = "waiting"   // unsent or unmarked; due_at is the next send
	stateAside   = "set aside" // dead-lettered by the relay
	stateDone    = "done"      // marked at due_at, if the records table cannot store the mark

	// These records finished at due_at without a mark, so a copy that is redriven at the broker is
	// handled.
	stateDead    = "dead"    // a consumer dead-lettered it; see the reason column
	stateDropped = "dropped" // a consumer dropped it, which some brokers treat as a dead letter
	stateExpired = "expired"
	stateSent    = "sent" // with OnMark, a queue table has it, or it allows one attempt and has arrived
)

// stateParams lets every statement refer to a state as a parameter, such as :waiting.
var stateParams = schema.Args{
	"waiting": stateWaiting, "aside": stateAside, "done": stateDone, "dropped": stateDropped, "dead": stateDead, "expired": stateExpired,
	"sent": stateSent,
}

// recordsTable describes the records table as a queue table. The To column takes the text role
// Cause.
func (b *Box) recordsTable() sqlq.Table {
	t := &b.table
	return sqlq.Table{
		Schema: t.Schema, Name: t.Name, ID: t.ID, Payload: t.Payload, Headers: t.Headers, Key: t.Key, ProcessedAt: t.ProcessedAt, Cause: t.To,
	}
}

// Optional columns of the side table. Older tables lack them.
const (
	uniqueColumn  = "unique_key"
	expiresColumn = "expires_at"
)

// sideTable describes the side table as a queue of unfinished records. Its claims are the relay's
// leases, its due times schedule resends, and FIFO preserves the order of each key.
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

// tables holds the layouts of both tables and the statements built from them. A Box caches it until
// a table may have changed.
type tables struct {
	records, side *schema.Layout
	autoID        bool // the database generates the ids
	marksInSide   bool // the marks are in the side table
	fragility     schema.Fragility
	countsRows    bool // see [schema.Layout.Counts]

	insert    []string        // inserts a record and its side table row
	expiring  []string        // like insert, with an expiry; nil without that column
	keyed     *keyed          // like insert, with a unique key; nil if unsupported
	sets      *sets           // like insert, for many messages; nil if unsupported
	keyRules  schema.SetRules // those of sets; without sets, only what reserves holds
	errNoKeys error           // why keyed is nil
	marked    string          // selects 1 if the record is marked, else 0; no row if it is missing
	latest    string          // like marked, but ignores the transaction's snapshot
	mark      [3][]string     // by [ending]; the first statement changes no row if already marked
	sideMark  []string        // the fallback if the records table rejects a mark, or nil
	exists    string          // selects a row if the record exists
	orphan    string          // deletes the side table row of a missing record

	stopResends string // changes the state waiting to sent

	receipts atomic.Pointer[receipts] // nil until the table was found; see [Box.receiptsIfAny]
	mayMark  atomic.Bool              // see [Box.checkReceiptPrivileges]
}

// open returns the cached tables, or reads them on ex.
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

// invalidate makes the next call of open read the tables again.
func (b *Box) invalidate() {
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
	b.invalidate()
	return true
}

// read reads and validates the tables, and builds their statements.
func (b *Box) read(ctx context.Context, ex driver.Execer) (*tables, error) {
	t := &tables{}
	var err error
	if t.records, err = b.db.Layout(ctx, ex, b.recordsTable(), b.name); err != nil {
		schema.AdviseOwnMigrations(err)
		return nil, asRecordsError(err)
	}
	all, err := b.db.Dialect.Found(ctx, ex, t.records.Place(), b.table.Name)
	if err != nil {
		return nil, b.explain("reading the table's columns", err)
	}
	id := t.records.Column(schema.RoleID)
	t.autoID = id.Default && id.Kind == schema.KindInteger
	if id.Kind == schema.KindInteger && !t.autoID {
		return nil, b.store.Reject("ID", fmt.Sprintf("column %q is an integer without auto-increment", id.Name), "let the database generate its values, or use text")
	}
	if reason, fix := checkIDColumn(id); reason != "" {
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
		return nil, asSideError(err, b.table.Side)
	}
	if sideID := t.side.Column(schema.RoleID); (sideID.Kind == schema.KindInteger) != (id.Kind == schema.KindInteger) {
		return nil, b.store.Reject("Side", fmt.Sprintf("the ids of table %q have the type %s, but the record ids have %s", b.table.Side, sideID.Type, id.Type), "drop it and call CreateTable")
	}
	if err := b.checkDurability(ctx, ex, t); err != nil {
		return nil, err
	}
	for _, l := range []*schema.Layout{t.records, t.side} {
		f, err := b.db.Dialect.Fragility(ctx, ex, l)
		if err != nil {
			return nil, b.explain("checking the tables' constraints", err)
		}
		t.fragility = max(t.fragility, f)
	}
	t.countsRows = t.records.Counts()
	t.marksInSide = !t.records.Has(schema.RoleProcessedAt)
	t.insert, _, _ = t.insertion(b.db.Dialect, false)
	texts, record, side := t.insertion(b.db.Dialect, t.side.Has(schema.RoleExpiresAt))
	if t.side.Has(schema.RoleExpiresAt) {
		t.expiring = texts
	}
	if err := t.buildKeyed(ctx, ex, b.db.Dialect, record, side); err != nil {
		return nil, b.explain("checking the unique key index", err)
	}
	if t.sets, err = b.readSets(ctx, ex, t, record, side); err != nil {
		return nil, b.explain("checking the tables' triggers and rules", err)
	}
	t.buildMarks(b.db.Dialect)
	return t, nil
}

// checkIDColumn returns why a column cannot store the ids that Record generates, or "".
func checkIDColumn(id schema.Column) (reason, fix string) {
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

// checkDurability warns of a table that can lose rows, and rejects one that other sessions cannot see.
func (b *Box) checkDurability(ctx context.Context, ex driver.Execer, t *tables) error {
	for _, l := range []*schema.Layout{t.records, t.side} {
		reason, fix, refused, err := b.db.Dialect.Unsafe(ctx, ex, l.Place(), l.Name)
		switch {
		case err != nil:
			return b.explain("checking the tables' durability", err)
		case refused:
			return b.store.Reject("Name", reason, fix)
		case reason != "":
			b.log.report(slog.LevelWarn, "guarantee weakened", 1, "", fmt.Errorf("%s; %s", reason, fix))
		}
	}
	return nil
}

// checkVisibility returns why if row level security may hide records from the database user.
func (b *Box) checkVisibility(ctx context.Context) (why, err error) {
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

// asRecordsError makes an error about the Cause role name [Table].To, which has that role.
func asRecordsError(err error) error {
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Setting == schema.RoleCause.String() {
		config.Setting = "To"
	}
	return err
}

// asSideError attributes a configuration error to the side table.
func asSideError(err error, side string) error {
	var config *settle.ConfigError
	if !errors.As(err, &config) {
		return err
	}
	config.Setting = "Side"
	config.Reason = fmt.Sprintf("table %q: %s", side, config.Reason)
	config.Fix = "pass the outbox's Migrations to Migrate, or create it with CreateTable or the SQL from Schema; if it is your application's table, set Side to another name"
	return config
}
