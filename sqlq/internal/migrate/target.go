package migrate

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file decides from the catalog what Migrate has to add to a table. Columns get the marks, and
// indexes the names, that the numbered migrations give them, so that a tool can take over later.

// ServerMigrator is for a database with concurrent writers. Without it, each change runs in a
// transaction, which must exclude other writers.
type ServerMigrator interface {
	ColumnMarker
	// IsMarked reports whether AddMarkedColumn has added the column of a role.
	IsMarked(ctx context.Context, ex driver.Execer, t *schema.Table, r schema.Role) (bool, error)
	// TryMigration runs work under the table's migration lock, or returns false if another session
	// has that lock. It keeps the lock until work returns, even if a statement fails. A statement that
	// others queue behind waits for at most a second. With alone, work runs outside a transaction.
	TryMigration(ctx context.Context, db driver.DB, t *schema.Table, alone bool, work func(driver.Execer) error) (bool, error)
}

// CatalogErrors is for a database whose catalog queries can fail while another session alters the
// table. Without it, Migrate returns their errors.
type CatalogErrors interface {
	// BeingAltered reports whether err is such a failure.
	BeingAltered(err error) bool
}

// Target describes a table as its last migration leaves it.
type Target struct {
	Dialect string // the name of the dialect that the migrations are for
	Table   schema.Table
	// Columns lists the first columns of a table that is never altered, except to gain Added.
	Columns []string
	Added   []AddedColumn
	// Create creates a table whose columns have no roles.
	Create string
	// Large names a column of Create that often has large values, or is empty.
	Large string
	// Beside names a table whose schema this table shares, if it names no schema.
	Beside string
	// Records is the table that this table takes the type of its ids from, or nil.
	Records *sqlq.Table
	// Includes is the target of the table's first steps, which this one makes unnecessary, or nil.
	Includes *Target
	// Index, if set, is all that the target adds. Another target creates the table.
	Index *schema.Index
}

// Source names the table in errors.
func (g *Target) Source() string { return fmt.Sprintf("%s: table %q", g.Dialect, g.Table.Name) }

// TableChanges returns the statements that create the table or add its missing columns. It returns a
// ConfigError if another kind of table has the name.
func (g *Target) TableChanges(ctx context.Context, d schema.Dialect, ex driver.Execer) ([]string, error) {
	if g.Index != nil {
		return nil, nil
	}
	t := g.Table
	if t.Schema == "" && g.Beside != "" {
		var err error
		if t.Schema, err = d.Home(ctx, ex, g.Beside); err != nil {
			return nil, err
		}
	}
	found, err := d.Found(ctx, ex, t.Schema, t.Name)
	switch {
	case err != nil:
		return nil, err
	case len(found) == 0:
		return g.creation(ctx, d, ex, t)
	case g.Columns == nil:
		return g.additions(ctx, d, ex, found)
	}
	for _, name := range g.Columns {
		if !slices.ContainsFunc(found, func(c schema.Column) bool { return strings.EqualFold(c.Name, name) }) {
			return nil, g.foreign(fmt.Sprintf("it has no column %q, only %s", name, schema.ColumnNames(found)))
		}
	}
	return alterColumns(d, &t, MissingColumns(g.Added, found)).Up, nil
}

func (g *Target) foreign(evidence string) error {
	return schema.ConfigError(g.Source(), "Name", "a different table already has this name: "+evidence,
		schema.OtherNameFix+"; if it is the right table, correct its column names")
}

// Compression returns the statements that prepare a column of a new table for large values. column may be empty.
func Compression(d schema.Dialect, t *schema.Table, column string) []string {
	if c, ok := d.(schema.Compressor); ok && column != "" {
		return []string{c.CompressQuickly(t, column)}
	}
	return nil
}

// creation returns the statements that create t, which is the target's table in its final schema.
func (g *Target) creation(ctx context.Context, d schema.Dialect, ex driver.Execer, t schema.Table) ([]string, error) {
	if g.Create != "" {
		written := schema.QuotedName(d, g.Table.Schema, t.Name)
		create := strings.Replace(g.Create, written, schema.QuotedName(d, t.Schema, t.Name), 1)
		return slices.Concat([]string{create}, Compression(d, &t, g.Large), alterColumns(d, &t, g.Added).Up), nil
	}
	if g.Columns != nil {
		return schema.Inspector{Dialect: d}.CreateStatements(ctx, ex, &t)
	}
	if g.Records != nil {
		records, err := d.Found(ctx, ex, g.Records.Schema, g.Records.Name)
		if err != nil {
			return nil, err
		}
		t.IDType = IDTypeOf(records, g.Records.ID)
	}
	all := d.Create(&t)
	for _, usual := range t.AllIndexes() {
		i, err := g.finalIndex(ctx, d, ex, usual)
		if err != nil {
			return nil, err
		}
		replaceAll(all, d.IndexName(&t, &usual), d.IndexName(&t, i))
	}
	return all, nil
}

// IDTypeOf returns the IDType of a table whose ids are copied from the column id. It is empty for
// integers.
func IDTypeOf(columns []schema.Column, id string) string {
	c := schema.ByName(columns)[id]
	switch {
	case c.Kind == schema.KindInteger:
		return ""
	case c.Length > 0:
		return fmt.Sprintf("%s(%d)", c.Type, c.Length)
	}
	return c.Type
}

// additions validates an existing table, and returns the statements that add its missing columns.
func (g *Target) additions(ctx context.Context, d schema.Dialect, ex driver.Execer, found []schema.Column) ([]string, error) {
	t := &g.Table
	missing, err := g.missingRoles(ctx, d, ex, found)
	if err != nil {
		return nil, err
	}
	if err := g.rejectApplicationColumns(ctx, d, ex, missing); err != nil {
		return nil, err
	}
	all, err := g.unfinishedColumn(ctx, d, ex, found)
	if err != nil {
		return nil, err
	}
	p := newPlan(t, d)
	for _, r := range missing {
		all = append(all, p.addColumn(r).Resumable.Up...)
		if tuner, ok := d.(schema.RecordTuner); ok && r == schema.RoleFinalState {
			all = append(all, p.tuneForRecord(tuner).Resumable.Up...)
		}
	}
	return all, nil
}

// missingRoles returns the roles whose columns migrations still have to add, and validates the others.
func (g *Target) missingRoles(ctx context.Context, d schema.Dialect, ex driver.Execer, found []schema.Column) ([]schema.Role, error) {
	later := []schema.Role{schema.RolePriority, schema.RoleProcessedAt}
	for _, added := range schema.AddedRoles {
		later = append(later, added.Role)
	}
	columns := schema.ByName(found)
	existing := g.Table
	var missing []schema.Role
	for _, r := range schema.Roles() {
		name := g.Table.ColumnName(r)
		if _, ok := columns[name]; ok || name == "" {
			continue
		}
		if !slices.Contains(later, r) {
			return nil, g.foreign(fmt.Sprintf("it has no column %q, only %s", name, schema.ColumnNames(found)))
		}
		missing = append(missing, r)
		existing.SetColumnName(r, "")
	}
	l, err := schema.LoadLayout(ctx, ex, d, existing, g.Source())
	if err != nil {
		return nil, err
	}
	if name := schema.UnmappedColumn(l); name != "" {
		return nil, g.foreign(fmt.Sprintf("its column %q has no default, and settle does not fill it", name))
	}
	return missing, nil
}

// rejectApplicationColumns fails if a table without the job record has a column such as result that no
// migration has added. Workers would overwrite its values.
func (g *Target) rejectApplicationColumns(ctx context.Context, d schema.Dialect, ex driver.Execer, missing []schema.Role) error {
	if !slices.ContainsFunc(schema.RecordRoles, func(r schema.Role) bool { return slices.Contains(missing, r) }) {
		return nil
	}
	for _, r := range schema.Roles() {
		name := g.Table.ColumnName(r)
		if r < schema.RoleFinalState || name == "" || slices.Contains(missing, r) {
			continue
		}
		marked, err := g.isMarked(ctx, d, ex, r)
		if err != nil {
			return err
		}
		if !marked {
			return schema.ConfigError(g.Source(), r.String(), fmt.Sprintf("column %q already exists, and no migration added it", name),
				"if it is your application's, rename it or choose another name in sqlq.Table; otherwise run the SQL that Diff returns")
		}
	}
	return nil
}

// unfinishedColumn returns the statement that sets the default of CreatedAt, if a run was interrupted
// just after it added that column. No other added column takes two statements.
func (g *Target) unfinishedColumn(ctx context.Context, d schema.Dialect, ex driver.Execer, found []schema.Column) ([]string, error) {
	if c, ok := schema.ByName(found)[g.Table.CreatedAt]; !ok || c.Default {
		return nil, nil
	}
	marked, err := g.isMarked(ctx, d, ex, schema.RoleCreatedAt)
	if err != nil || !marked {
		return nil, err
	}
	return d.AddColumn(&g.Table, schema.RoleCreatedAt)[1:], nil
}

func (g *Target) isMarked(ctx context.Context, d schema.Dialect, ex driver.Execer, r schema.Role) (bool, error) {
	server, ok := d.(ServerMigrator)
	if !ok {
		return false, nil
	}
	return server.IsMarked(ctx, ex, &g.Table, r)
}

// finalIndex returns an index under the name that the migrations give it, numbered if another table
// has taken that name.
func (g *Target) finalIndex(ctx context.Context, d schema.Dialect, ex driver.Execer, i schema.Index) (*schema.Index, error) {
	if reshaped := g.Table.Reshaped(i); reshaped != nil {
		i = *reshaped
	}
	return schema.Inspector{Dialect: d}.FreeName(ctx, ex, &g.Table, i)
}

// IndexBuild is an index that a table lacks.
type IndexBuild struct {
	Name          string
	NoTransaction bool // it cannot be built in a transaction

	table *schema.Table
	index *schema.Index
	build string
}

// indexState is an index with the result of Dialect.IndexState.
type indexState struct {
	*schema.Index
	exists, valid bool
}

// MissingIndexes returns the indexes that are missing or invalid. The table must have all its columns.
func (g *Target) MissingIndexes(ctx context.Context, d schema.Dialect, db driver.DB) ([]IndexBuild, error) {
	if g.Columns != nil {
		return nil, nil
	}
	indexes := g.Table.AllIndexes()
	if g.Index != nil {
		indexes = []schema.Index{*g.Index}
	}
	states := make([]indexState, len(indexes))
	catalog := &driver.Pipeline{Execer: db}
	var reads []func(context.Context) error
	for n, usual := range indexes {
		reads = append(reads, func(ctx context.Context) (err error) {
			s := &states[n]
			if s.Index, err = g.finalIndex(ctx, d, catalog, usual); err == nil {
				s.exists, s.valid, err = d.IndexState(ctx, catalog, &g.Table, s.Index)
			}
			return err
		})
	}
	if err := catalog.Run(ctx, reads...); err != nil {
		return nil, err
	}
	var all []IndexBuild
	for _, i := range states {
		build, alone, err := g.buildStatement(ctx, d, db, i)
		if err != nil {
			return nil, err
		}
		if build != "" {
			all = append(all, IndexBuild{Name: g.Table.Name + "_" + i.Suffix, NoTransaction: alone, table: &g.Table, index: i.Index, build: build})
		}
	}
	return all, nil
}

// buildStatement returns the result of Dialect.AddIndex, or "" if the table has a valid index with the
// name or the definition of i.
func (g *Target) buildStatement(ctx context.Context, d schema.Dialect, db driver.DB, i indexState) (text string, alone bool, err error) {
	if i.valid {
		return "", false, nil
	}
	t := &g.Table
	found, err := d.Found(ctx, db, t.Schema, t.Name)
	if err != nil {
		return "", false, err
	}
	l := t.Assumed(d, found...)
	served := false
	switch {
	case i.exists: // an invalid index slows writes down, so it is replaced in any case
	case i.Unique:
		served, err = d.KeepsApart(ctx, db, l)
	default:
		served, _, err = d.Indexed(ctx, db, l, i.Index)
	}
	if err != nil || served {
		return "", false, err
	}
	text, alone = d.AddIndex(l, i.Index)
	return text, alone, nil
}

// Changes returns the statements that build the index, or none if another process has built it. The
// caller holds the migration lock, so an invalid index is the remains of an interrupted build.
func (b *IndexBuild) Changes(ctx context.Context, d schema.Dialect, ex driver.Execer) ([]string, error) {
	exists, valid, err := d.IndexState(ctx, ex, b.table, b.index)
	switch {
	case err != nil || valid:
		return nil, err
	case exists:
		return append(d.RemoveIndex(b.table, b.index), b.build), nil
	}
	return []string{b.build}, nil
}
