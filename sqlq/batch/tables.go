package batch

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// This file defines the two tables of batches. Times are Unix microseconds.
//
// The first table has one row per batch. The second has its parts: one row for each queue of each
// call that added members. Parts are only inserted, so concurrent calls do not wait for each other.
// Their sum reveals members that were deleted, and their queues separate waiting members from dead
// letters. Erasing members inserts parts that keep their outcomes; see [schema.ErasedPart].
//
// An unfinished batch also has a guard: a part with an empty queue and key. A transaction that adds
// members holds a shared lock on the guard, and the transaction that finishes the batch deletes it.
// Closing and cancelling change only the batch's own row, so they wait for neither. They also
// insert a mark; see marks.go.

// sideTable is one of the tables with the statement that creates it.
type sideTable struct {
	table.Table
	create string
}

// The migrations of the table of children.
const (
	childrenVersion = 24 // creates it
	releasedVersion = 26 // adds [schema.ReleasedColumn]
)

// columnTypes returns the types of an id, a name and a text.
func (bs *Batches) columnTypes() (id, name, text string) {
	if bs.db.Dialect.Name() != "mysql" {
		return "text", "text", "text"
	}
	// An index serves a join only if the collations match those of the job table.
	const charset = " CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
	return "VARCHAR(64)" + charset, "VARCHAR(255)" + charset, "LONGTEXT" + charset
}

// defineTable returns a table in the given schema. Its UNIQUE constraints are there for their indexes, which no other
// syntax creates with the table on every database.
func (bs *Batches) defineTable(home, name string, lines ...string) sideTable {
	t := table.Table{DB: bs.db, Schema: home, Name: name, Source: bs.Name(), Kind: "batch", Beside: bs.Table().Name}
	for _, line := range lines {
		if column, _, _ := strings.Cut(line, " "); column == strings.ToLower(column) {
			t.Columns = append(t.Columns, column)
		}
	}
	create := fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (\n    %s\n)", t.Ref(), strings.Join(lines, ",\n    "))
	if bs.db.Dialect.Name() == "mysql" {
		create += " ENGINE = InnoDB"
	}
	return sideTable{t, create}
}

// tables returns both tables in the given schema.
func (bs *Batches) tables(home string) [2]sideTable {
	id, name, text := bs.columnTypes()
	batches, parts := schema.BatchTables(bs.Table().Name)
	return [...]sideTable{
		bs.defineTable(home, batches, "id "+id+" NOT NULL PRIMARY KEY", "parent_id "+id, "name "+name+" NOT NULL", "state "+id+" NOT NULL",
			"created_at bigint NOT NULL", "finished_at bigint", "dead_table "+name+" NOT NULL", "completions "+text+" NOT NULL", "counts "+text,
			"UNIQUE (state, id)", "UNIQUE (parent_id, state, id)", "UNIQUE (finished_at, id)"),
		bs.defineTable(home, parts, "batch_id "+id+" NOT NULL", "queue "+name+" NOT NULL", "part_key "+id+" NOT NULL", "added bigint NOT NULL",
			"PRIMARY KEY (batch_id, queue, part_key)"),
	}
}

// childrenTable returns the table that [schema.ChildrenTable] names.
func (bs *Batches) childrenTable(home string) sideTable {
	id, _, _ := bs.columnTypes()
	return bs.defineTable(home, schema.ChildrenTable(bs.Table().Name), "batch_id "+id+" NOT NULL PRIMARY KEY", "job_id bigint NOT NULL", "UNIQUE (job_id, batch_id)")
}

// Migrations returns the schema of the tables NAME_batches and NAME_batch_parts as versioned steps
// for a migration tool. NAME is the job table's name.
func (bs *Batches) Migrations() (all sqlq.Migrations) {
	for i, t := range bs.tables(bs.Table().Schema) {
		all = append(all, t.Migrations(t.create)...)
		all[i].Version = i + 1
	}
	return all
}

// Schema returns the SQL that CreateTable runs.
func (bs *Batches) Schema() string {
	all := bs.tables(bs.Table().Schema)
	return sqlq.SQL([]string{all[0].create, all[1].create})
}

// CreateTable creates the tables of [Batches.Migrations] in the job table's schema. If they exist,
// it needs no CREATE privilege and only checks their columns. It does not create the job table.
func (bs *Batches) CreateTable(ctx context.Context) error {
	if bs.invalid != nil {
		return bs.invalid
	}
	home, err := bs.db.SchemaOf(ctx, bs.db.DB, bs.Table().Schema, bs.Table().Name)
	if err != nil {
		return bs.db.Dialect.Explain(bs.Name(), fmt.Errorf("locating the job table: %w", err))
	}
	for _, t := range bs.tables(home) {
		if err := t.Create(ctx, func(driver.Execer) ([]string, error) { return []string{t.create}, nil }); err != nil {
			return err
		}
	}
	return nil
}
