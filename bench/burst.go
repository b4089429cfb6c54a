package main

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// burstTable is an empty table bench_jobs, and its queue.
type burstTable struct {
	db      *engine.Database
	queue   *engine.Queue
	analyze string // the statement that updates the statistics
	end     func()
}

// burst compares consuming a backlog with current and with stale table statistics. The stale ones
// were collected before the backlog arrived, and left is the number of rows at that time.
func burst(left int, open func(context.Context) (burstTable, error)) comparison {
	const known, unknown = "analyzed when full", "analyzed before"
	one := func(name string) contestant {
		return contestant{name: name, settings: "lease, 8 workers", done: "the row's DELETE is committed", prepare: func(ctx context.Context, n int) (run, error) {
			t, err := open(ctx)
			if err != nil {
				return run{}, err
			}
			if err = t.quietThen(ctx, left, n); err == nil && name == known {
				_, err = t.db.DB.Exec(ctx, t.analyze)
			}
			return runtimeRun(left+n, t.queue, settle.Options{Workers: 8}, t.end), err
		}}
	}
	return comparison{
		name: "burst with stale statistics", messages: 50000, base: known,
		work:        fmt.Sprintf("Consume a backlog that arrived after the table was last analyzed, with %d rows.", left),
		contestants: []contestant{one(unknown), one(known)},
	}
}

// quietThen inserts and deletes a few rows, and analyzes the table with the rows that are left.
// It then inserts n rows.
func (t burstTable) quietThen(ctx context.Context, left, n int) error {
	if err := fill(ctx, t.queue, 20); err != nil {
		return err
	}
	for _, text := range []string{fmt.Sprint("DELETE FROM bench_jobs WHERE id > ", left), t.analyze} {
		if _, err := t.db.DB.Exec(ctx, text); err != nil {
			return err
		}
	}
	return fill(ctx, t.queue, n)
}

func burstOnPostgres(ctx context.Context) (burstTable, error) {
	db, queue, pool, _, err := postgresQueue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return burstTable{}, err
	}
	return burstTable{db.Database(), queue.Queue, "ANALYZE bench_jobs", func() {
		db.Close()
		pool.Close()
	}}, nil
}

func burstOnSQLite(ctx context.Context) (burstTable, error) {
	path, remove, err := file()
	if err != nil {
		return burstTable{}, err
	}
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return burstTable{}, err
	}
	queue := db.Queue(sqlq.Standard("bench_jobs", "bench"))
	const analyze = "PRAGMA analysis_limit = 1000; ANALYZE bench_jobs" // without the limit, every claim of the base would be prepared again
	return burstTable{db.Database(), queue.Queue, analyze, func() {
		db.Close()
		remove()
	}}, queue.CreateTable(ctx)
}
