package steprows

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file inserts and deletes rows.

// The limits of one statement. They keep it far below any usual packet limit, unless a single row is larger.
const (
	maxInserted      = 64
	maxInsertedBytes = 64 << 10
	maxDeleted       = 1000
)

// Set identifies the rows to which one Steps column refers.
type Set struct {
	Job string // see [schema.IDText]
	ID  string // see [steplog.Rows]
}

// inSet is the condition that a row belongs to the Set in the parameters.
const inSet = "job_id = :job AND rows_id = :rows"

func (s Set) args() schema.Args { return schema.Args{"job": s.Job, "rows": s.ID} }

// Changes returns the statements for the rows of w. Run them after the job's column was written, in that transaction.
func (t *Table) Changes(job string, w *steplog.Write) (all []driver.Step, err error) {
	set := Set{job, w.RowsID}
	add := func(text string, args schema.Args) {
		if err == nil {
			all = append(all, driver.Step{})
			all[len(all)-1], err = t.side.Step(text, args)
		}
	}
	for keys := range slices.Chunk(w.Delete, maxDeleted) {
		args := set.args()
		args["among"] = t.list(keys)
		add(fmt.Sprintf("DELETE FROM %s WHERE %s AND %s", t.side.Ref(), inSet, t.among("step_key")), args)
	}
	for rows := w.Insert; len(rows) > 0; {
		n := fitting(rows)
		add(t.insertion(set, rows[:n]))
		rows = rows[n:]
	}
	return all, err
}

// fitting returns how many of the first rows one statement inserts, which is at least one.
func fitting(rows []steplog.Row) int {
	size := 0
	for n, row := range rows {
		if size += len(row.Entry); n == maxInserted || n > 0 && size > maxInsertedBytes {
			return n
		}
	}
	return len(rows)
}

func (t *Table) insertion(set Set, rows []steplog.Row) (text string, args schema.Args) {
	args = set.args()
	lists := make([]string, len(rows))
	for i, row := range rows {
		lists[i] = fmt.Sprintf("(:job, :rows, :key%d, :position%[1]d, :entry%[1]d)", i)
		args[fmt.Sprint("key", i)] = row.Key
		args[fmt.Sprint("position", i)] = int64(row.Position)
		args[fmt.Sprint("entry", i)] = row.Entry
	}
	return fmt.Sprintf("INSERT INTO %s (%s) VALUES %s", t.side.Ref(), strings.Join(t.side.Columns, ", "), strings.Join(lists, ", ")), args
}

// DeleteJobs deletes all rows of some jobs in a transaction.
func (t *Table) DeleteJobs(ctx context.Context, tx driver.Execer, ids []any) error {
	if len(ids) == 0 {
		return nil
	}
	jobs := make([]string, len(ids))
	for i, id := range ids {
		jobs[i] = schema.IDText(id)
	}
	var steps []driver.Step
	for part := range slices.Chunk(jobs, maxDeleted) {
		step, err := t.side.Step(fmt.Sprintf("DELETE FROM %s WHERE %s", t.side.Ref(), t.among("job_id")), schema.Args{"among": t.list(part)})
		if err != nil {
			return err
		}
		step.ByID = true
		steps = append(steps, step)
	}
	return tx.Batch(database.StatementContext(ctx, t.side.DB), steps)
}

// DeleteSet deletes rows in a transaction of its own.
func (t *Table) DeleteSet(ctx context.Context, set Set) error {
	_, err := t.side.Write(ctx, fmt.Sprintf("DELETE FROM %s WHERE %s", t.side.Ref(), inSet), set.args())
	return err
}
