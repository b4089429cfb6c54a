package outbox

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// This file has the receipts table. A record's id reaches every queue of a fan-out, and every message
// whose headers a handler has copied. The record's mark therefore does not show that a delivery is a
// duplicate. Each message that a queue has processed leaves a receipt, in the transaction of the mark.
//
// A mark without any receipt counts for every delivery. It comes from a release without receipts, from an
// operator, or from MarkIn with a Delivery that no runtime has received.

// receiptsVersion is the migration that creates the table.
const receiptsVersion = 22

// receiptsTable describes the table in a schema.
func (b *Box) receiptsTable(home string) *table.Table {
	return &table.Table{
		DB: b.db, Schema: home, Name: b.table.Receipts, Source: b.name, Kind: "receipts", Columns: []string{"record_id", "receipt"},
	}
}

// createReceipts returns the statement that creates the table. It stores ids of every type as text.
func (b *Box) createReceipts() string {
	id := "TEXT"
	receipt := "TEXT"
	options := ""
	switch b.db.Dialect.Name() {
	case "postgres":
		id = `text COLLATE "C"`
		receipt = id
	case "mysql":
		id = "VARBINARY(767)"
		receipt = "VARBINARY(32)"
		options = " ENGINE = InnoDB"
	}
	return fmt.Sprintf(`CREATE TABLE IF NOT EXISTS %s (
    record_id %s NOT NULL,
    receipt %s NOT NULL,
    PRIMARY KEY (record_id, receipt)
)%s`, b.receiptsTable(b.table.Schema).Ref(), id, receipt, options)
}

// findReceipts returns the table, or nil if it does not exist.
func (b *Box) findReceipts(ctx context.Context, ex driver.Execer) (*table.Table, error) {
	home, err := b.db.SchemaOf(ctx, ex, b.table.Schema, b.table.Receipts)
	if err != nil {
		return nil, err
	}
	found, err := b.db.Dialect.Found(ctx, ex, home, b.table.Receipts)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	t := b.receiptsTable(home)
	if t.CheckColumns(found) != nil {
		return nil, b.store.Reject("Receipts", fmt.Sprintf("a different table already has the name %q", t.Name), "set Table.Receipts to another name")
	}
	return t, nil
}

// missingReceipts returns the statement that creates the table, unless that exists.
func (b *Box) missingReceipts(ctx context.Context, ex driver.Execer) ([]string, error) {
	if t, err := b.findReceipts(ctx, ex); err != nil || t != nil {
		return nil, err
	}
	return []string{b.createReceipts()}, nil
}

// receipts holds the statements on the table. Their parameters are the record's id as :id, its text as
// :record, and :receipt.
type receipts struct {
	ref    string
	insert string // changes no row if the receipt exists or the record does not
	counts string // selects the number of the record's receipts, and how many of them equal :receipt
	any    string // selects a row if the record has a receipt, even outside the transaction's snapshot

	// These are for the rows that match the pattern :copies; see [startRows].
	restart     string // replaces the row with :receipt
	otherCopies string // selects the number of rows other than :receipt
}

// receiptsIfAny returns the cached statements, or looks for the table. It returns nil if there is none.
// Recording and OnConfirm need neither the table nor a privilege on it, so [Box.read] leaves it out.
func (b *Box) receiptsIfAny(ctx context.Context, ex driver.Execer, t *tables) (*receipts, error) {
	if r := t.receipts.Load(); r != nil {
		return r, nil
	}
	found, err := b.findReceipts(ctx, ex)
	if found == nil {
		return nil, b.explain("looking up the receipts table", err)
	}
	d := b.db.Dialect
	r := &receipts{ref: found.Ref()}
	r.insert = d.InsertNew(fmt.Sprintf("INSERT INTO %s (record_id, receipt) SELECT :record, :receipt FROM %s AS t WHERE t.%s = %s",
		r.ref, t.records.Ref(), t.records.Q(schema.RoleID), t.records.In(schema.RoleID, ":id")), "record_id", "receipt")
	const ofMarks = "record_id = :record AND receipt < '" + startPrefix + "'"
	r.counts = fmt.Sprintf("SELECT count(*), count(CASE WHEN receipt = :receipt THEN 1 END) FROM %s WHERE %s", r.ref, ofMarks)
	r.any = d.Latest(fmt.Sprintf("SELECT 1 FROM %s WHERE %s", r.ref, ofMarks))
	const ofCopies = "record_id = :record AND receipt LIKE :copies"
	r.restart = fmt.Sprintf("UPDATE %s SET receipt = :receipt WHERE %s", r.ref, ofCopies)
	r.otherCopies = fmt.Sprintf("SELECT count(*) FROM %s WHERE %s AND receipt <> :receipt", r.ref, ofCopies)
	t.receipts.Store(r)
	return r, nil
}

// receipts is like receiptsIfAny, but a missing table is a configuration error.
func (b *Box) receipts(ctx context.Context, ex driver.Execer, t *tables) (*receipts, error) {
	r, err := b.receiptsIfAny(ctx, ex, t)
	if r == nil && err == nil {
		err = b.store.Reject("Receipts", fmt.Sprintf("table %q does not exist or is not visible, and marking records needs it", b.table.Receipts),
			"pass the outbox's Migrations to Migrate, call CreateTable, or run the SQL that Diff returns")
	}
	return r, err
}

// receiptOf identifies a message in a queue, or returns "" for the zero Place. The result is
// stored, so it must not change between releases.
//
// All copies of a record have the same Message.ID. A message without one is identified by its content.
func (b *Box) receiptOf(at settle.Place, d *settle.Delivery) string {
	if at == (settle.Place{}) {
		return ""
	}
	control := at.Control
	at.Control = "" // the name must include the queue
	instance := ""
	if at.Broadcast {
		instance = b.instance
	}
	h := sha256.New()
	fmt.Fprintf(h, "%q %q %q %q %q", at.Broker, at.ControlName(), control, instance, d.ID)
	if d.ID == "" {
		for _, name := range slices.Sorted(maps.Keys(d.Headers)) {
			if !headers.IsBookkeeping(name) {
				fmt.Fprintf(h, " %q=%q", name, d.Headers.Get(name))
			}
		}
		fmt.Fprintf(h, " %q %q %q %s", d.Key, d.Type, d.CorrelationID, d.Body)
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// countReceipts returns the number of a record's receipts, and whether that of m is among them.
func (b *Box) countReceipts(ctx context.Context, ex driver.Execer, m *mark) (all int, own bool, err error) {
	equal := 0
	_, err = b.store.QueryRow(ctx, ex, m.receipts.counts, m.args(nil), &all, &equal)
	return all, equal > 0, err
}

// addReceipt stores the receipt of m for a record that is marked already. It returns false if the
// delivery is a duplicate.
func (b *Box) addReceipt(ctx context.Context, tx driver.Execer, m *mark) (added bool, err error) {
	all, own, err := b.countReceipts(ctx, tx, m)
	if err != nil || own {
		return false, err
	}
	if all == 0 { // only now, because on MySQL this read also locks the receipts of neighbouring records
		if found, err := b.store.QueryRow(ctx, tx, m.receipts.any, m.args(nil), new(int)); err != nil || !found {
			return false, err
		}
	}
	n, err := b.store.Exec(ctx, tx, m.receipts.insert, m.args(nil))
	return n > 0, err
}

// deleteReceipts deletes the receipts of records.
func (b *Box) deleteReceipts(ctx context.Context, ex driver.Execer, r *receipts, ids []any) error {
	args := schema.Args{}
	params := make([]string, len(ids))
	for i, id := range ids {
		name := fmt.Sprint("record", i)
		args[name] = schema.IDText(id)
		params[i] = ":" + name
	}
	_, err := b.store.Exec(ctx, ex, fmt.Sprintf("DELETE FROM %s WHERE record_id IN (%s)", r.ref, strings.Join(params, ", ")), args)
	return err
}
