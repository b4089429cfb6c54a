package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file measures what completed jobs occupy on PostgreSQL, and what a higher fill factor costs.

var storagePart = part{name: "storage", about: aboutPostgres, comparisons: fillFactorComparisons, extras: []extra{{"size of a completed job", jobSizes}}}

const (
	defaultFill = 0 // leaves the fill factor as settle sets it
	denseFill   = 80
	storedJobs  = 4000
)

func fillName(factor int) string {
	if factor == defaultFill {
		return "default fill factor"
	}
	return fmt.Sprint("fill factor ", factor)
}

// tableWithFill creates an empty job table.
func tableWithFill(ctx context.Context, factor int) (*queueTable, error) {
	t, err := postgresDatabase.create(ctx, jobsTable(), 0)
	if err != nil || factor == defaultFill {
		return t, err
	}
	if err := t.exec(ctx, fmt.Sprintf("ALTER TABLE bench_jobs SET (fillfactor = %d)", factor)); err != nil {
		t.end()
		return nil, err
	}
	return t, nil
}

func fillFactorComparisons() []comparison {
	withFill := func(factor int) contestant {
		return contestant{name: fillName(factor), prepare: func(ctx context.Context, n int) (run, error) {
			t, err := tableWithFill(ctx, factor)
			if err != nil {
				return run{}, err
			}
			if err := errors.Join(t.insert(ctx, n, "queue", "'bench'"), t.refresh(ctx, true)); err != nil {
				t.end()
				return run{}, err
			}
			r := plainRun(n, t.queue, jobOptions(manyWorkers), t.end)
			r.check = sqlCount(t.sql, "bench_jobs WHERE processed_at IS NOT NULL").is(n)
			return r, nil
		}}
	}
	return []comparison{{
		name: "peak throughput", messages: 50_000, base: fillName(defaultFill),
		work:        "Consume a backlog with the job presets and 2,000 workers.",
		contestants: []contestant{withFill(defaultFill), withFill(denseFill)},
	}}
}

// arrival is how the jobs of a measurement arrive.
type arrival struct {
	name        string
	unfinished  int // the jobs that are enqueued before the app starts; one more follows whenever a job runs
	vacuumEvery int // optional: the jobs between two runs of VACUUM
}

func jobSizes(ctx context.Context, w *sheet, scale int) error {
	n := max(1, storedJobs/scale)
	fmt.Fprintf(w, "An app with 8 workers completes %s jobs with about 200 bytes of arguments, each in one attempt and without a result. "+
		"Sizes are the growth of `pg_table_size` and `pg_indexes_size`, in bytes per job.\n\n", thousands(float64(n)))
	rows := [][]string{{"table", "jobs", "table bytes", "index bytes", "total"}}
	for _, factor := range []int{defaultFill, denseFill} {
		for _, how := range []arrival{
			{name: "one at a time", unfinished: 1},
			{name: "one at a time, with vacuum", unfinished: 1, vacuumEvery: max(1, n/20)}, // as often as the table's autovacuum
			{name: "one backlog", unfinished: n},
		} {
			size, err := sizeOfJobs(ctx, factor, n, how)
			if err != nil {
				return err
			}
			total := size.table + size.indexes
			w.keep(fillName(factor)+", "+how.name, "bytes per job", total)
			rows = append(rows, []string{fillName(factor), how.name, thousands(size.table), thousands(size.indexes), thousands(total)})
		}
	}
	table(w, rows)
	return nil
}

type tableSize struct{ table, indexes float64 }

func (t *queueTable) size(ctx context.Context) (s tableSize, err error) {
	err = t.sql.QueryRowContext(ctx, "SELECT pg_table_size('bench_jobs'), pg_indexes_size('bench_jobs')").Scan(&s.table, &s.indexes)
	return s, err
}

// sizeOfJobs returns the bytes per job that n completed jobs add to a new table.
func sizeOfJobs(ctx context.Context, factor, n int, how arrival) (tableSize, error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	t, err := tableWithFill(ctx, factor)
	if err != nil {
		return tableSize{}, err
	}
	defer t.end()
	before, err := t.size(ctx)
	if err != nil {
		return tableSize{}, err
	}
	if err := runJobs(ctx, t, n, how); err != nil {
		return tableSize{}, err
	}
	if err := sqlCount(t.sql, "bench_jobs WHERE processed_at IS NOT NULL").is(n)(ctx); err != nil {
		return tableSize{}, err
	}
	after, err := t.size(ctx)
	return tableSize{(after.table - before.table) / float64(n), (after.indexes - before.indexes) / float64(n)}, err
}

// runJobs runs n jobs in an app.
func runJobs(ctx context.Context, t *queueTable, n int, how arrival) error {
	db, err := postgres.Open(os.Getenv(postgresDatabase.variable), postgres.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	a := app.New(db, app.Config{TablePrefix: "bench_", Logger: errorLogger})
	queue := a.Queue("bench", presetWorkers)
	ran := make(chan struct{}, n)
	timedJob.Work(a.Router, func(context.Context, timedArgs, *settle.Delivery) error {
		ran <- struct{}{}
		return nil
	})
	if err := a.Migrate(ctx); err != nil {
		return err
	}
	for range how.unfinished {
		if _, err := timedJob.Enqueue(ctx, queue, newTimedArgs()); err != nil {
			return err
		}
	}
	ended := make(chan error, 1)
	go func() { ended <- a.Run(ctx) }()
	for i := 0; i < n && err == nil; i++ {
		select {
		case err := <-ended:
			return errors.Join(errors.New("the app ended early"), err)
		case <-ran:
		}
		if how.vacuumEvery > 0 && (i+1)%how.vacuumEvery == 0 {
			err = t.exec(ctx, "VACUUM bench_jobs")
		}
		if err == nil && i+how.unfinished < n {
			_, err = timedJob.Enqueue(ctx, queue, newTimedArgs())
		}
	}
	return errors.Join(err, a.Runtime.Shutdown(ctx))
}
