package schedule

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"reflect"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file has the SQL that reads and writes many rows of a store's table.

const (
	maxNamed    = 512       // names in one statement
	maxSetRows  = 512       // rows of one INSERT
	maxSetBytes = 256 << 10 // of their long values, so that the text fits into a packet of MySQL
	// maxSetRowsOneWriter is lower, because drivers of SQLite take quadratic time to bind parameters.
	maxSetRowsOneWriter = 8
)

var (
	comparedColumns = slices.Concat([]storeColumn{nameColumn, pausedColumn}, definitionColumns)
	errScanStopped  = errors.New("the scan was stopped")
)

// scanPrefix reads the name, the definition and the pause of each row under a prefix, in order, until visit
// returns false. visit must not retain the row.
func (t *storeTable) scanPrefix(ctx context.Context, ex driver.Execer, prefix string, lock bool, visit func(*storedRow) bool) error {
	args := schema.Args{}
	query := fmt.Sprintf("SELECT %s FROM %s WHERE %s ORDER BY schedule_name", columnNames(comparedColumns), t.through("PRIMARY"), t.under(prefix, args))
	if lock {
		query = t.DB.Dialect.Latest(query)
	}
	var r storedRow
	dest := scanInto(comparedColumns, &r)
	err := t.Query(ctx, ex, query, args, func(rows driver.Rows) error {
		if err := rows.Scan(dest...); err != nil || visit(&r) {
			return err
		}
		return errScanStopped
	})
	if errors.Is(err, errScanStopped) {
		return nil
	}
	return err
}

// rowSet has rows to write, and the columns in which any of them has changed.
type rowSet struct {
	rows    []*storedRow
	changed []storeColumn
}

// add adds a row whose previous version is old.
func (s *rowSet) add(old, r *storedRow) {
	s.rows = append(s.rows, r)
	for _, c := range storeColumns {
		if !reflect.ValueOf(c.field(r)).Elem().Equal(reflect.ValueOf(c.field(old)).Elem()) && !s.hasChanged(c) {
			s.changed = append(s.changed, c)
		}
	}
}

func (s *rowSet) hasChanged(c storeColumn) bool {
	return slices.ContainsFunc(s.changed, func(other storeColumn) bool { return other.name == c.name })
}

// insertMissing inserts the rows whose names are free. It returns rows that include all the others.
func (t *storeTable) insertMissing(ctx context.Context, tx driver.Execer, set rowSet) ([]*storedRow, error) {
	return t.insert(ctx, tx, set, func(insert string) string { return t.DB.Dialect.InsertNew(insert, nameColumn.name) })
}

// replace writes the changes of locked rows.
func (t *storeTable) replace(ctx context.Context, tx driver.Execer, set rowSet) error {
	clause, form := " ON CONFLICT (schedule_name) DO UPDATE SET ", "%[1]s = excluded.%[1]s"
	if t.isMySQL() {
		clause, form = " ON DUPLICATE KEY UPDATE ", "%[1]s = VALUES(%[1]s)"
	}
	var assignments []string
	for _, c := range set.changed {
		assignments = append(assignments, fmt.Sprintf(form, c.name))
	}
	unwritten, err := t.insert(ctx, tx, set, func(insert string) string { return insert + clause + strings.Join(assignments, ", ") })
	if len(unwritten) > 0 {
		return errStoreSuppressed
	}
	return err
}

// insert writes a set with multi-row INSERT statements, to which finish adds the handling of conflicts. It
// returns the rows of the statements that have skipped any.
func (t *storeTable) insert(ctx context.Context, tx driver.Execer, set rowSet, finish func(string) string) (incomplete []*storedRow, err error) {
	columns := slices.DeleteFunc(slices.Clone(storeColumns), func(c storeColumn) bool {
		return !set.hasChanged(c) && !slices.Contains(firstStoreColumns, c.name) // only the later columns have defaults
	})
	texts := make(map[int]string) // by the number of rows
	for rows := set.rows; len(rows) > 0; {
		n := t.setSize(rows)
		if texts[n] == "" {
			texts[n] = finish(t.insertText(columns, n))
		}
		args := make([]any, 0, n*len(columns))
		for _, r := range rows[:n] {
			for _, c := range columns {
				args = append(args, t.value(c, r))
			}
		}
		written, err := tx.Exec(ctx, texts[n], args...)
		if err != nil {
			return nil, err
		}
		if written < int64(n) {
			incomplete = append(incomplete, rows[:n]...)
		}
		rows = rows[n:]
	}
	return incomplete, nil
}

// setSize returns how many of the first rows share a statement. It is a power of two, which bounds the
// number of prepared statements.
func (t *storeTable) setSize(rows []*storedRow) int {
	most := maxSetRows
	if t.DB.OneWriter {
		most = maxSetRowsOneWriter
	}
	var n, size int
	for ; n < min(len(rows), most) && size < maxSetBytes; n++ {
		r := rows[n]
		size += len(r.name) + len(r.times.expression) + len(r.queue) + len(r.body) + len(r.options) + len(r.upcoming) + len(r.lastError)
	}
	return 1 << (bits.Len(uint(n)) - 1)
}

// insertText returns an INSERT of n rows.
func (t *storeTable) insertText(columns []storeColumn, n int) string {
	lists := make([]string, n)
	params := slices.Repeat([]string{"?"}, len(columns)) // SQLite's driver is slower with numbers
	for i := range lists {
		for j := 0; j < len(params) && t.isPostgres(); j++ {
			params[j] = t.DB.Dialect.Placeholder(i*len(params) + j + 1)
		}
		lists[i] = "(" + strings.Join(params, ", ") + ")"
	}
	return fmt.Sprintf("INSERT INTO %s (%s) VALUES %s", t.Ref(), columnNames(columns), strings.Join(lists, ", "))
}
