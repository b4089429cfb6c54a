package main

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq/schedule"
)

// This file compares Store.Sync with the multi-row SQL that an application would write for the same rows.

const (
	plainRows       = 1000 // of one statement
	plainRowsSQLite = 16   // its driver is fastest with few parameters
)

func (b *storedBench) measureSync(ctx context.Context, w *sheet, scale int) error {
	names := make([]string, max(storedFew, storedCount/scale))
	for i := range names {
		names[i] = fmt.Sprintf("report/%06d", i)
	}
	cases := []struct{ name, version string }{{"new", "1"}, {"unchanged", "1"}, {"changed", "2"}}
	rates := make([][2]float64, len(cases))
	for i, write := range []func(ctx context.Context, names []string, argument string) error{b.syncPlainly, b.sync} {
		if err := b.recreate(ctx); err != nil {
			return err
		}
		for j, c := range cases {
			began := time.Now()
			if err := write(ctx, names, c.version+string(payload)); err != nil {
				return err
			}
			rates[j][i] = float64(len(names)) / time.Since(began).Seconds()
		}
		if err := sqlCount(b.sql, storedTable).is(len(names))(ctx); err != nil {
			return err
		}
	}
	fmt.Fprintf(w, "One call syncs %s schedules. Plain SQL is one transaction of multi-row upserts that replace a job if it differs. "+
		"It validates nothing, computes no instant, and deletes no schedule.\n\n", thousands(float64(len(names))))
	rows := [][]string{{"schedules", "plain SQL, rows/s", "`Sync`, schedules/s", "ratio"}}
	for j, c := range cases {
		plain, synced := rates[j][0], rates[j][1]
		w.keep(b.title, "plain SQL, "+c.name+", rows/s", plain)
		w.keep(b.title, "`Sync`, "+c.name+", schedules/s", synced)
		rows = append(rows, []string{c.name, fmt.Sprintf("%.0f", plain), fmt.Sprintf("%.0f", synced), fmt.Sprintf("%.2f", synced/plain)})
	}
	table(w, rows)
	return nil
}

func (b *storedBench) sync(ctx context.Context, names []string, argument string) error {
	when := schedule.Cron("0 7 * * mon", "Europe/Berlin")
	list := make([]schedule.Stored, len(names))
	for i, name := range names {
		list[i] = schedule.Stored{Name: name, When: when, Job: storedJob.Template(argument)}
	}
	return b.store.Sync(ctx, "report/", list)
}

func (b *storedBench) syncPlainly(ctx context.Context, names []string, argument string) error {
	tx, err := b.sql.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // fails after the commit
	size := plainRows
	if b.name == "sqlite" {
		size = plainRowsSQLite
	}
	next := time.Now().Add(time.Hour).UTC().Truncate(time.Hour)
	values := []any{"0 7 * * mon", "Europe/Berlin", "bench", []byte(`"` + argument + `"`), `{"headers":` + typeHeader + `}`, next.Format(time.RFC3339), next.UnixMicro()}
	statements := make(map[int]*sql.Stmt) // by the number of rows
	for part := range slices.Chunk(names, size) {
		if statements[len(part)] == nil {
			if statements[len(part)], err = tx.PrepareContext(ctx, b.plainUpsert(len(part), 1+len(values))); err != nil {
				return err
			}
		}
		var args []any
		for _, name := range part {
			args = append(append(args, name), values...)
		}
		if _, err := statements[len(part)].ExecContext(ctx, args...); err != nil {
			return err
		}
	}
	return tx.Commit()
}

func (b *storedBench) plainUpsert(rows, params int) string {
	lists := make([]string, rows)
	for i := range lists {
		for j := range params {
			if b.name == "postgres" {
				lists[i] += fmt.Sprintf("$%d, ", i*params+j+1)
			} else {
				lists[i] += "?, "
			}
		}
		lists[i] = "(" + lists[i] + "0, 0, '', '', 0, '', 0)"
	}
	conflict := "ON DUPLICATE KEY UPDATE job_body = VALUES(job_body)"
	if b.name == "postgres" || b.name == "sqlite" {
		conflict = "ON CONFLICT (schedule_name) DO UPDATE SET job_body = excluded.job_body WHERE " + storedTable + ".job_body <> excluded.job_body"
	}
	return "INSERT INTO " + storedTable + " (schedule_name, times, zone, queue, job_body, job_options, next_instants, due_at, " +
		"missed, paused, last_instant, run_requested, failures, last_error, failing) VALUES " + strings.Join(lists, ", ") + " " + conflict
}
