package schedule

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file handles the rows of all entries together, so that a poll's cost does not grow with their square.

// rowIndex is the rows of the table, with their ids in order.
type rowIndex struct {
	all map[string]stamp
	ids []string
}

func indexRows(all map[string]stamp) rowIndex { return rowIndex{all, slices.Sorted(maps.Keys(all))} }

// of returns the rows that concern an entry: its own, its siblings, and the bookkeeping of its name.
func (x rowIndex) of(p *entryState) map[string]stamp {
	return x.under(p.id, escape(p.Name+separator), startID(&p.Entry), seedRow(p.Name), targetRows(p.Name), runRows(p.Name), pauseRow(p.id),
		lastRow(p.Name), passedRow(p.Name))
}

// under returns the rows whose ids begin with one of the prefixes.
func (x rowIndex) under(prefixes ...string) map[string]stamp {
	rows := make(map[string]stamp)
	for _, prefix := range prefixes {
		at, _ := slices.BinarySearch(x.ids, prefix)
		for ; at < len(x.ids) && strings.HasPrefix(x.ids[at], prefix); at++ {
			rows[x.ids[at]] = x.all[x.ids[at]]
		}
	}
	return rows
}

var insertTask = outage.Task{Name: "inserting the rows of several schedules together", Effect: "each schedule inserts its own", Once: true}

// insertNew inserts the rows of the new entries, and returns all rows. An entry inserts those that are still
// missing afterwards, and reports any error. The caller has set busy for the entries.
func (r *runner) insertNew(ctx context.Context, entries []*entryState, known rowIndex, now time.Time) rowIndex {
	entries = slices.DeleteFunc(slices.Clone(entries), func(p *entryState) bool {
		return p.failed > 0 || p.removed.Load() || len(known.of(p)) > 0 // a sibling decides when an entry begins
	})
	if len(entries) < 2 {
		return known
	}
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, r.lockTimeout)
	defer end()
	var rows [][]any
	for _, p := range entries {
		rows = append(rows, []any{p.id, formatTime(now)})
		rows = append(rows, markRows(p.Name, now)...)
		if p.RunOnStart {
			rows = append(rows, []any{startID(&p.Entry), formatTime(randomPast())})
		}
		if r.findTarget(ctx, p) == nil && p.target != "" {
			rows = append(rows, []any{targetRows(p.Name) + p.target, formatTime(now)})
		}
	}
	err := r.insertMissing(ctx, rows)
	var all map[string]stamp
	if err == nil {
		all, err = r.allRowsOn(ctx, database.Primary(r.table.DB))
	}
	if err != nil {
		if r.table.DB.Answered(err) {
			r.insertCheck.Record(ctx, r.Logger, insertTask, err)
		}
		return known
	}
	return indexRows(all)
}

// insertMissing inserts rows, each an id and a time, and skips those that exist.
func (r *runner) insertMissing(ctx context.Context, rows [][]any) error {
	slices.SortFunc(rows, func(a, b []any) int { return strings.Compare(a[0].(string), b[0].(string)) })
	return r.table.InsertMissing(ctx, r.table.Ref(), r.columns(), 1, rows)
}

func (r *runner) columns() []string {
	q := r.table.DB.Dialect.Quote
	return []string{q("entry"), q("last_at")}
}
