package batch

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// store runs SQL on the job table and the tables of its batches. It is safe for concurrent use. A Batches caches
// it until a table may have changed.
type store struct {
	*Batches
	layout         *schema.Layout // of the job table
	side           table.Table    // binds the parameters
	children       string         // the quoted name of the table of children, which may not exist
	batches, parts string         // the quoted names of the tables
	hint           string         // follows the job table's alias, to force its index of batches
	queues         sync.Map       // see [store.queue]
}

// open returns the cached store, or reads the tables on ex.
func (bs *Batches) open(ctx context.Context, ex driver.Execer) (*store, error) {
	if bs.invalid != nil {
		return nil, bs.invalid
	}
	if s := bs.cached.Load(); s != nil && s.layout.Serves(ctx, ex) {
		return s, nil
	}
	l, err := bs.db.Layout(ctx, ex, bs.Table(), bs.Name())
	if err != nil {
		return nil, err
	}
	for _, r := range []schema.Role{schema.RoleBatch, schema.RoleFinalState, schema.RoleProcessedAt, schema.RoleAttempt, schema.RoleLockedUntil} {
		if !l.Has(r) {
			return nil, bs.reject("Table."+r.String(), "the job table has no such column", "describe the table with sqlq.Jobs, and call Migrate or run the SQL that Diff returns")
		}
	}
	tables := bs.tables(l.Place())
	for _, t := range tables {
		found, err := bs.db.Dialect.Found(ctx, ex, t.Schema, t.Name)
		if err != nil {
			return nil, err
		}
		if len(found) == 0 {
			missing := bs.reject("", fmt.Sprintf("cannot read %q", t.Name), "call Migrate, or create it with Batches.CreateTable or Batches.Migrations")
			missing.Err = ErrNoTable
			return nil, missing
		}
		if err := t.CheckColumns(found); err != nil {
			return nil, err
		}
	}
	s := &store{Batches: bs, layout: l, side: tables[0].Table, batches: tables[0].Ref(), parts: tables[1].Ref()}
	s.children = schema.QuotedName(bs.db.Dialect, l.Place(), schema.ChildrenTable(l.Name))
	if name := bs.options.DeadTable; name != "" {
		if _, err := schema.WithDeadTable(ctx, l, ex, name, bs.Name()); err != nil {
			return nil, err
		}
	}
	if bs.db.Dialect.Name() == "mysql" { // with outdated statistics, it would scan the job table once per batch
		var index string
		found, err := s.queryRow(ctx, ex, `SELECT INDEX_NAME FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = COALESCE(NULLIF(:schema, ''), DATABASE())
			AND TABLE_NAME = :table AND COLUMN_NAME = :column AND SEQ_IN_INDEX = 1`, schema.Args{"schema": l.Place(), "table": l.Name, "column": l.Batch}, &index)
		if err != nil {
			return nil, err
		} else if found {
			s.hint = " FORCE INDEX (" + bs.db.Dialect.Quote(index) + ")"
		}
	}
	bs.cached.Store(s)
	return s, nil
}

func (s *store) exec(ctx context.Context, tx driver.Execer, text string, args schema.Args) (int64, error) {
	return s.side.Exec(database.StatementContext(ctx, s.db), tx, text, args)
}

func (s *store) queryRow(ctx context.Context, ex driver.Execer, text string, args schema.Args, dest ...any) (bool, error) {
	return s.side.QueryRow(database.StatementContext(ctx, s.db), ex, text, args, dest...)
}

// query calls scan for each row. The query uses indexes even if the statistics are outdated.
func (s *store) query(ctx context.Context, ex driver.Execer, text string, args schema.Args, scan func(driver.Rows) error) error {
	if !s.postgres() {
		return s.side.Query(database.StatementContext(ctx, s.db), ex, text, args, scan)
	}
	return s.send(ctx, ex, statement{text, args, scan})
}

// statement is an argument of [store.send].
type statement struct {
	text string
	args schema.Args
	scan func(driver.Rows) error // reads one row; nil for a write
}

// send runs statements in order, and in one round trip if the driver can.
func (s *store) send(ctx context.Context, tx driver.Execer, statements ...statement) (err error) {
	if len(statements) == 0 {
		return nil
	}
	steps := make([]driver.Step, len(statements))
	for i, st := range statements {
		if steps[i], err = s.side.Step(st.text, st.args); err != nil {
			return err
		}
		if st.scan == nil {
			continue
		}
		steps[i].Walk = true
		steps[i].Rows = func(rows driver.Rows) (err error) {
			for err == nil && rows.Next() {
				err = st.scan(rows)
			}
			return err
		}
	}
	return tx.Batch(database.StatementContext(ctx, s.db), steps)
}

// into returns the scan of a query that has at most one row.
func into(dest ...any) func(driver.Rows) error {
	return func(rows driver.Rows) error { return rows.Scan(dest...) }
}

// countRows returns a scan that adds the number of rows to n.
func countRows(n *int) func(driver.Rows) error {
	return func(driver.Rows) error {
		*n++
		return nil
	}
}

// ids returns the only column of a query.
func (s *store) ids(ctx context.Context, text string, args schema.Args) ([]string, error) {
	return s.idsIn(ctx, s.db.DB, text, args)
}

func (s *store) idsIn(ctx context.Context, ex driver.Execer, text string, args schema.Args) (all []string, err error) {
	err = s.query(ctx, ex, text, args, func(rows driver.Rows) error {
		all = append(all, "")
		return rows.Scan(&all[len(all)-1])
	})
	return all, err
}

func (s *store) postgres() bool { return s.db.Dialect.Name() == "postgres" }

// shared makes a query take shared locks, and read the latest version of its rows.
func (s *store) shared(query string) string {
	switch {
	case s.db.OneWriter:
		return query
	case s.postgres():
		return query + " FOR KEY SHARE"
	}
	return query + " LOCK IN SHARE MODE"
}

// unlocked makes a query lock its rows, and skip those that another transaction has locked.
func (s *store) unlocked(query string) string {
	if s.db.OneWriter {
		return query
	}
	return query + " FOR UPDATE SKIP LOCKED"
}

// exists returns the condition that the query "SELECT 1 FROM from" has a row. Unlike EXISTS, it is
// never planned as a join, which could read a whole table.
func exists(from string) string { return "(SELECT 1 FROM " + from + " LIMIT 1) IS NOT NULL" }

// among is [schema.AmongBatches]. Without a column, the condition is a test for [store.membersWhere].
func (s *store) among(column string, ids []string) (string, schema.Args) {
	return schema.AmongBatches(s.db.Dialect, column, ids)
}

// guard selects the guard of the batch :id.
func (s *store) guard() string {
	return s.parts + " WHERE batch_id = :id AND queue = '' AND part_key = ''"
}

// column returns a column of the job row t.
func (s *store) column(r schema.Role) string { return "t." + s.layout.Q(r) }

// group returns the queue of the job row t.
func (s *store) group() string {
	if !s.layout.Has(schema.RoleGroup) {
		return "''"
	}
	return s.column(schema.RoleGroup)
}

// members selects the rows t of a batch from the job table, or from a dead-letter table.
func (s *store) members(deadTable, batch string) string {
	return s.membersWhere(deadTable, "= "+batch)
}

// membersWhere is like members for the batches whose id passes a test, such as "IN :among".
func (s *store) membersWhere(deadTable, test string) string {
	from := s.layout.Ref()
	hint := s.hint
	if deadTable != "" {
		from = schema.QuotedName(s.db.Dialect, s.layout.Place(), deadTable)
		hint = ""
	}
	return fmt.Sprintf("%s AS t%s WHERE %s %s", from, hint, s.column(schema.RoleBatch), test)
}

// unprocessed selects the members t that are waiting, running or dead-lettered.
func (s *store) unprocessed(deadTable, batch string) string {
	return s.members(deadTable, batch) + " AND " + s.column(schema.RoleProcessedAt) + " IS NULL"
}

// pending selects the members t that are waiting or running. On PostgreSQL, it starts at the newest
// rows, which are the last to end.
func (s *store) pending(batch string) string { return s.pendingIf(batch, "1 = 1", "DESC") }

// pendingIf selects the pending members t that meet a condition.
func (s *store) pendingIf(batch, condition, direction string) string {
	return s.byIndex(s.unprocessed("", batch)+" AND "+condition+" AND "+s.live(), direction)
}

// byIndex orders a selection of unprocessed members t on PostgreSQL. The order rules out every index
// but that of batches, which is read in the given direction.
func (s *store) byIndex(from, direction string) string {
	if s.postgres() {
		from += " ORDER BY " + s.column(schema.RoleProcessedAt) + " " + direction
	}
	return from
}

// live returns the condition that an unprocessed member t is not a dead letter.
func (s *store) live() string { return schema.IsLiveMember(s.layout, s.parts) }

// in returns the condition that a column has one of the states.
func in(column string, states ...State) string {
	quoted := make([]string, len(states))
	for i, state := range states {
		quoted[i] = "'" + string(state) + "'"
	}
	return column + " IN (" + strings.Join(quoted, ", ") + ")"
}
