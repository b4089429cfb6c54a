package steprows

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads rows.

// maxLatestBytes bounds the entries that [Table.Latest] returns.
const maxLatestBytes = 16 << 20

func (t *Table) query(ctx context.Context, ex driver.Execer, text string, args schema.Args, scan func(driver.Rows) error) error {
	return t.side.Query(database.StatementContext(ctx, t.side.DB), ex, text, args, scan)
}

// Load returns the entry of each row in a set. If keys is not nil, it returns only those of the keys.
func (t *Table) Load(ctx context.Context, ex driver.Execer, set Set, keys []string) (entries [][]byte, err error) {
	text, args := fmt.Sprintf("SELECT entry FROM %s WHERE %s", t.side.Ref(), inSet), set.args()
	if keys != nil {
		text += " AND " + t.among("step_key")
		args["among"] = t.list(keys)
	}
	err = t.query(ctx, ex, text, args, func(rows driver.Rows) error {
		entries = append(entries, nil)
		return rows.Scan(&entries[len(entries)-1])
	})
	return entries, err
}

// Entries is like [Table.Load], but decodes the entries.
func (t *Table) Entries(ctx context.Context, ex driver.Execer, set Set, keys []string) ([]steplog.Entry, error) {
	rows, err := t.Load(ctx, ex, set, keys)
	entries := make([]steplog.Entry, len(rows))
	for i := 0; i < len(rows) && err == nil; i++ {
		entries[i], err = steplog.ParseRow(rows[i])
	}
	return entries, err
}

// Latest returns the entries with the highest positions in any order, and the number of the others. It omits marks.
// It returns fewer than limit if they are large.
func (t *Table) Latest(ctx context.Context, ex driver.Execer, set Set, limit int) (entries []steplog.Entry, omitted int, err error) {
	// The inner query reads no entry, so only the selected rows cost their size.
	text := fmt.Sprintf(`SELECT k.step_key, k.total, (SELECT length(entry) FROM %s AS s WHERE %s AND s.step_key = k.step_key)
		FROM (SELECT step_key, step_position, count(*) OVER () AS total FROM %[1]s WHERE %[2]s AND step_position > 0 ORDER BY step_position DESC LIMIT %[3]d) AS k
		ORDER BY k.step_position DESC`, t.side.Ref(), inSet, limit)
	var keys []string
	var total, bytes int
	err = t.query(ctx, ex, text, set.args(), func(rows driver.Rows) error {
		var key string
		var size int
		err := rows.Scan(&key, &total, &size)
		if bytes += size; bytes <= maxLatestBytes {
			keys = append(keys, key)
		}
		return err
	})
	if err == nil && keys != nil {
		entries, err = t.Entries(ctx, ex, set, keys)
	}
	return entries, total - len(keys), err
}

// Sets returns the sets of up to limit jobs whose ids follow after, in that order. Of a job with several sets, it
// returns two. Its cost does not grow with the rows of a set.
func (t *Table) Sets(ctx context.Context, after string, limit int) (all []Set, err error) {
	db, ref := t.side.DB, t.side.Ref()
	text := fmt.Sprintf("SELECT job_id, MIN(rows_id), MAX(rows_id) FROM %s WHERE job_id > :after GROUP BY job_id ORDER BY job_id LIMIT %d", ref, limit)
	if !db.Dialect.SkipsInGroupBy() {
		next := func(after string) string {
			return fmt.Sprintf("(SELECT s.job_id FROM %s AS s WHERE s.job_id > %s ORDER BY s.job_id LIMIT 1)", ref, after)
		}
		end := fmt.Sprintf("SELECT s.rows_id FROM %s AS s WHERE s.job_id = j.id ORDER BY s.rows_id", ref)
		text = fmt.Sprintf(`WITH RECURSIVE j (id, n) AS (SELECT %s, 1 UNION ALL SELECT %s, j.n + 1 FROM j WHERE j.id IS NOT NULL AND j.n < %d)
			SELECT j.id, (%s LIMIT 1), (%[4]s DESC LIMIT 1) FROM j WHERE j.id IS NOT NULL ORDER BY j.n`, next(":after"), next("j.id"), limit, end)
	}
	err = t.query(ctx, db.DB, text, schema.Args{"after": after}, func(rows driver.Rows) error {
		var job, first, last string
		err := rows.Scan(&job, &first, &last)
		if all = append(all, Set{job, first}); last != first {
			all = append(all, Set{job, last})
		}
		return err
	})
	return all, err
}
