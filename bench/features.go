package main

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file times each feature of features_list.go at its usual size and at ten times that, alongside plain SQL.

const (
	featuresSet   = "features"
	featureRounds = 3
)

// feature is one row of the benchmark.
type feature struct {
	name, via string // via is the interface: Go, the command or the UI
	size      int    // the usual size
	setUp     task   // optional; not timed
	settle    task
	plain     task // optional
}

// task is work of size n on new tables.
type task func(ctx context.Context, b *featureBench, n int) error

// featureBench has the tables of one measurement. It is empty for a feature that needs no database.
type featureBench struct {
	largeService
	jobs    *engine.Queue
	box     *outbox.Box
	batches *batch.Batches
	batch   *batch.Batch // for a set-up to fill
}

func featuresParts() []part {
	all := []part{{name: featuresSet + "-memory", set: featuresSet, extras: []extra{{"features", database{}.measureFeatures(memoryFeatures)}}}}
	for _, d := range []database{postgresDatabase, mysqlDatabase} {
		all = append(all, part{name: featuresSet + "-" + d.name, set: featuresSet, about: d.about, extras: []extra{{"features", d.measureFeatures(sqlFeatures)}}})
	}
	return all
}

func (d database) measureFeatures(features []feature) func(context.Context, *sheet, int) error {
	return func(ctx context.Context, w *sheet, scale int) error {
		dir, err := os.MkdirTemp("", "settle-features")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		tools := largeService{command: filepath.Join(dir, "settle")}
		if slices.ContainsFunc(features, func(f feature) bool { return f.via == viaCommand }) {
			if err := tools.buildCommand(ctx); err != nil {
				return err
			}
		}
		fmt.Fprintf(w, "Each time is the median of %d runs on new tables. Growth is the time for ten times the size, divided by that for the usual size.\n\n", featureRounds)
		rows := [][]string{{"feature", "interface", "size", "ms", "× plain SQL", "ms at 10× the size", "× plain SQL", "growth"}}
		for _, f := range features {
			usual := max(1, f.size/scale)
			row := []string{f.name, f.via, thousands(float64(usual))}
			var times []float64
			for _, n := range []int{usual, 10 * usual} {
				ms, err := d.timeTask(ctx, tools.command, f.setUp, f.settle, n)
				ratio := ""
				if err == nil && f.plain != nil {
					var plain float64
					plain, err = d.timeTask(ctx, tools.command, f.setUp, f.plain, n)
					ratio = fmt.Sprintf("%.1f", ms/plain)
					w.keep(f.name, fmt.Sprintf("plain SQL, size %d, ms", n), plain)
				}
				if err != nil {
					return fmt.Errorf("%s: %w", f.name, err)
				}
				w.keep(f.name, fmt.Sprintf("%s, size %d, ms", f.via, n), ms)
				times = append(times, ms)
				row = append(row, fmt.Sprintf("%.1f", ms), ratio)
			}
			rows = append(rows, append(row, fmt.Sprintf("%.0f", times[1]/times[0])))
		}
		table(w, rows)
		return nil
	}
}

// timeTask returns the median time of work in milliseconds.
func (d database) timeTask(ctx context.Context, command string, setUp, work task, n int) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	times := make([]time.Duration, featureRounds)
	for i := range times {
		b := &featureBench{largeService: largeService{command: command}}
		var err error
		if d.connect != nil {
			err = b.create(ctx, d)
		}
		if err == nil && setUp != nil {
			err = setUp(ctx, b, n)
		}
		if began := time.Now(); err == nil {
			err = work(ctx, b, n)
			times[i] = time.Since(began)
		}
		if b.queueTable != nil {
			b.end()
		}
		if err != nil {
			return 0, err
		}
	}
	return medianOf(times).Seconds() * 1000, nil
}

// create creates the tables, and lets settle read their columns.
func (b *featureBench) create(ctx context.Context, d database) (err error) {
	if b.queueTable, err = d.create(ctx, jobsTable(), 0); err != nil {
		return err
	}
	db := b.queue.(outbox.DB)
	b.jobs = engine.NewQueue(db.Database(), jobsTable())
	b.box = outbox.New(db, outbox.Standard("bench_outbox"), outbox.Options{})
	b.batches = batch.New(b.jobs, batch.Options{})
	first := uniqueMessages(keyedAs{prefix: "first"}, 1)
	return cmp.Or(b.exec(ctx, "DROP TABLE IF EXISTS bench_outbox, bench_outbox_relay, bench_outbox_receipts, bench_jobs_batches, bench_jobs_batch_parts"),
		b.box.CreateTable(ctx), b.batches.CreateTable(ctx), b.jobs.Publish(ctx, first...), b.box.Publisher().Publish(ctx, first...))
}

func (b *featureBench) exec(ctx context.Context, text string) error {
	_, err := b.sql.ExecContext(ctx, text)
	return err
}

// either returns the SQL for the database.
func (b *featureBench) either(onPostgres, onMySQL string) string {
	if b.name == postgresDatabase.name {
		return onPostgres
	}
	return onMySQL
}

// inTx runs work in a transaction of the application.
func (b *featureBench) inTx(ctx context.Context, work func(*sql.Tx, engine.Execer) error) error {
	tx, err := b.sql.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // fails after the commit
	adapt := mysql.Tx
	if b.name == postgresDatabase.name {
		adapt = postgres.SQLTx
	}
	if err := work(tx, adapt(tx)); err != nil {
		return err
	}
	return tx.Commit()
}

// insertPlainly runs head, n rows and tail as multi-row statements in one transaction. row is a format for the
// row's number.
func (b *featureBench) insertPlainly(ctx context.Context, n int, head, row, tail string) error {
	rows := make([]string, n)
	for i := range rows {
		rows[i] = fmt.Sprintf(row, i)
	}
	return b.inTx(ctx, func(tx *sql.Tx, _ engine.Execer) error {
		for part := range slices.Chunk(rows, plainRows) {
			if _, err := tx.ExecContext(ctx, head+" VALUES "+strings.Join(part, ", ")+" "+tail); err != nil {
				return err
			}
		}
		return nil
	})
}

// readPlainly reads all rows of a query. It returns their number, and the first column of the last.
func (b *featureBench) readPlainly(ctx context.Context, query string) (n int, last string, err error) {
	rows, err := b.sql.QueryContext(ctx, query)
	if err != nil {
		return 0, "", err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	into := []any{&last}
	for len(into) < len(columns) {
		into = append(into, new(any))
	}
	for ; err == nil && rows.Next(); n++ {
		err = rows.Scan(into...)
	}
	return n, last, cmp.Or(err, rows.Err())
}
