package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the stored schedules that need attention. It reads the ids of the dead letters, which are
// usually few, and not the job of each schedule.

// maxDeadIDs is the most dead letters of a table that are read. Beyond that, every last job is looked up.
const maxDeadIDs = 200_000

// problemColumns are those that [Stored.NeedsAttention] depends on.
var problemColumns = columnsNamed("schedule_name paused run_requested due_at last_error " +
	"last_job_queue last_job_id job_schema job_table skipped skip_reason key_holder")

// Problems counts the schedules that [need attention], and returns one of them, preferably one that fails
// or is overdue. It also works while no process serves the store. It scans the table, so call it at most every
// few seconds for a large one.
//
// [need attention]: Stored.NeedsAttention
func (s *Store) Problems(ctx context.Context) (count int, example Stored, err error) {
	return s.count(ctx, "counting problems", func(ctx context.Context, t *storeTable, ex driver.Execer) (int, string, error) {
		names, worst, err := s.problems(ctx, t, ex, "")
		return len(names), worst, err
	})
}

// problems returns the sorted names with a prefix whose schedules need attention. example is the first that
// fails, or else the first that is overdue, or else the first.
func (s *Store) problems(ctx context.Context, t *storeTable, ex driver.Execer, prefix string) (names []string, example string, err error) {
	rows, now, err := s.suspects(ctx, t, ex, prefix)
	if err != nil {
		return nil, "", err
	}
	slices.SortFunc(rows, func(a, b *storedRow) int { return strings.Compare(a.name, b.name) })
	jobs := s.findJobs(ctx, t, ex, rows)
	for _, found := range jobs {
		if err := s.unlessUnreadable(found.err); err != nil {
			return nil, "", err
		}
	}
	var failing, overdue, first string
	for _, r := range rows {
		state := Stored{Paused: r.paused, RunRequested: r.requested != "", Overdue: r.isLate(now), Err: r.err()}
		if r.describe(&state, jobs[r.jobTable]); !state.NeedsAttention() {
			continue
		}
		names = append(names, r.name)
		switch {
		case state.Err != nil:
			failing = cmp.Or(failing, r.name)
		case state.Overdue:
			overdue = cmp.Or(overdue, r.name)
		default:
			first = cmp.Or(first, r.name)
		}
	}
	return names, cmp.Or(failing, overdue, first), nil
}

// isLate reports whether no worker has claimed the row for more than a minute since it became due.
func (s *storedState) isLate(now time.Time) bool {
	return s.due != 0 && s.due < now.Add(-missedAfter).UnixMicro()
}

// unlessUnreadable returns err, unless it means that this process cannot read a queue table. The other
// problems must still be reported then.
func (s *Store) unlessUnreadable(err error) error {
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && !config.Transient || isRejected(s.DB.Database(), err) {
		return nil
	}
	return err
}

// suspects returns the problemColumns of the rows with a prefix that may need attention.
func (s *Store) suspects(ctx context.Context, t *storeTable, ex driver.Execer, prefix string) (rows []*storedRow, now time.Time, err error) {
	mayBeDead, err := s.deadLetters(ctx, t, ex, prefix)
	if err != nil {
		return nil, now, err
	}
	args := schema.Args{"late": missedAfter.Microseconds()}
	which := fmt.Sprintf("failing = 1 OR due_at < %s - :late OR paused = 0 AND skip_reason = '%s'", t.Clock(), SkipDuplicate)
	if len(mayBeDead) > 0 {
		which += " OR paused = 0 AND last_job_id <> ''"
	}
	from := fmt.Sprintf("%s WHERE %s AND (%s)", t.Ref(), t.under(prefix, args), which)
	err = t.scanRows(ctx, ex, problemColumns, from, args, func(r *storedRow, clock time.Time) {
		now = clock
		isDead := mayBeDead[r.jobTable]
		if r.lastError != "" || r.isLate(now) || r.skips.reason == SkipDuplicate || isDead != nil && isDead(r.lastJob.id) {
			rows = append(rows, new(*r))
		}
	})
	return rows, now, err
}

// deadLetters returns a test of job ids for each table of the schedules' jobs that may have dead letters.
func (s *Store) deadLetters(ctx context.Context, t *storeTable, ex driver.Execer, prefix string) (map[jobTable]func(id string) bool, error) {
	var tables []jobTable
	args := schema.Args{}
	query := fmt.Sprintf("SELECT DISTINCT job_schema, job_table FROM %s WHERE %s AND last_job_id <> ''", t.Ref(), t.under(prefix, args))
	err := t.Query(ctx, ex, query, args, func(rows driver.Rows) error {
		var table jobTable
		err := rows.Scan(&table.schema, &table.name)
		tables = append(tables, table)
		return err
	})
	tests := make(map[jobTable]func(string) bool)
	for i := 0; i < len(tables) && err == nil; i++ {
		err = s.unlessUnreadable(s.readJobs(ctx, t, ex, tables[i], func(queue jobReader) error {
			ids, err := queue.MayBeDeadIn(ctx, s.tx, s.DeadLetter, maxDeadIDs)
			slices.Sort(ids)
			if len(ids) > 0 {
				tests[tables[i]] = func(id string) bool {
					_, found := slices.BinarySearch(ids, id)
					return found || len(ids) >= maxDeadIDs
				}
			}
			return err
		}))
	}
	return tests, err
}
