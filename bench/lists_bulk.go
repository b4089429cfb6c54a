package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
	"github.com/settlemq/settle/sqlq"
)

// This file times a search by argument and changes to many jobs, each beside one plain SQL statement.

const (
	bulkListsPrefix = "lists-bulk-"

	bulkSearched = 200_000
	bulkChanged  = 20_000
	bulkReadings = 3
	firstOrder   = 1_000_001

	// The names of the stored series.
	bulkSettle = "settle, ms"
	bulkPlain  = "plain SQL, ms"

	bulkListsMethod = "A search finds one order by its argument among 200,000 ready jobs of 200 bytes; plain SQL is a `LIKE` on the payload.\n" +
		"A change applies to 20,000 scheduled jobs, 100 per transaction; plain SQL is one `UPDATE`. On SQLite, a change leaves half of\n" +
		"the time to other writers. Times are in milliseconds, as the median of 3 calls."
)

var bulkListsHeader = []string{"Database", "Task", "settle", "Plain SQL", "Relative speed"}

func bulkListsParts() (all []part) {
	for _, d := range []database{postgresDatabase, mysqlDatabase, sqliteDatabase} {
		all = append(all, part{name: bulkListsPrefix + d.name, set: listsSet, about: d.about, extras: []extra{{d.title, d.bulkLists}}})
	}
	return all
}

// bulkTask is work that settle and plain SQL each do once per reading. Both return the number of jobs.
type bulkTask struct {
	name          string
	want          int
	settle, plain func() (int, error)
}

func (d database) bulkLists(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "%s\n\n", bulkListsMethod)
	n := bulkSearched / scale
	order := firstOrder + n*2/3
	return d.timeBulk(ctx, w, func(t *queueTable) error { return t.insertOrders(ctx, n, string(payload), "queue", "'bench'") },
		func(t *queueTable, reading int) ([]bulkTask, error) {
			changes, err := t.changeTasks(ctx, reading, bulkChanged/scale)
			return append(changes, t.searchTask(ctx, order)), err
		})
}

// timeBulk fills a new table, and times the tasks of each reading.
func (d database) timeBulk(ctx context.Context, w *sheet, fill func(*queueTable) error, tasksOf func(t *queueTable, reading int) ([]bulkTask, error)) error {
	t, err := d.create(ctx, sqlq.Jobs("bench_jobs", "bench"), 0)
	if err != nil {
		return err
	}
	defer t.end()
	if err := fill(t); err != nil {
		return err
	}
	var names []string
	times := make(map[[2]string][]float64) // by task and series
	for reading := range bulkReadings {
		tasks, err := tasksOf(t, reading)
		if err != nil {
			return err
		}
		names = nil
		for _, task := range tasks {
			names = append(names, task.name)
			for series, run := range map[string]func() (int, error){bulkSettle: task.settle, bulkPlain: task.plain} {
				start := time.Now()
				n, err := run()
				if err == nil && n != task.want {
					err = fmt.Errorf("got %d jobs, want %d", n, task.want)
				}
				if err != nil {
					return fmt.Errorf("%s (%s): %w", task.name, series, err)
				}
				key := [2]string{task.name, series}
				times[key] = append(times[key], time.Since(start).Seconds()*1000)
			}
		}
	}
	rows := [][]string{{"task", bulkSettle, bulkPlain, "relative speed"}}
	for _, name := range names {
		own := times[[2]string{name, bulkSettle}]
		plain := times[[2]string{name, bulkPlain}]
		w.keep(name, bulkSettle, own...)
		w.keep(name, bulkPlain, plain...)
		rows = append(rows, []string{name, spreadText(own, 0), spreadText(plain, 0), relativeSpeed(own, plain)})
	}
	table(w, rows)
	return nil
}

// insertOrders adds n jobs, each with its own order number in place of the template's 1000. values are the SQL
// expressions for the further columns.
func (t *queueTable) insertOrders(ctx context.Context, n int, template, columns, values string) error {
	before, after, _ := strings.Cut(template, "1000")
	backslash := "CHAR(92)" // a literal would depend on MySQL's mode
	if t.name == postgresDatabase.name {
		backslash = "chr(92)"
	}
	after = "REPLACE('" + strings.ReplaceAll(after, `\`, "^") + "', '^', " + backslash + ")"
	body := fmt.Sprintf("CONCAT('%s', %d + e.i * 1000 + d.i, %s)", before, firstOrder, after)
	if t.name == postgresDatabase.name {
		body = "convert_to(" + body + ", 'UTF8')"
	}
	_, err := t.sql.ExecContext(ctx, fmt.Sprintf("INSERT INTO bench_jobs (headers, payload, %s) "+
		"WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 999), e (i) AS (SELECT i FROM d WHERE i <= %d) "+
		"SELECT '%s', %s, %s FROM e CROSS JOIN d WHERE e.i * 1000 + d.i < %d ORDER BY e.i, d.i", columns, n/1000, typeHeader, body, values, n))
	return err
}

// searchTask reads to the end of the queue, as plain SQL does.
func (t *queueTable) searchTask(ctx context.Context, order int) bulkTask {
	search := func() (found int, err error) {
		query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Argument: fmt.Sprint("order=", order)}}
		for more := true; more && err == nil; more = query.After != "" {
			var page sqlq.JobPage
			page, err = t.queue.(sqlq.Browser).Jobs(ctx, query)
			found += len(page.Jobs)
			query.After = page.Next
		}
		return found, err
	}
	return bulkTask{"Find one order by argument", 1, search, t.plainScan(ctx, order)}
}

// plainScan returns a function that counts the rows which mention an order.
func (t *queueTable) plainScan(ctx context.Context, order int) func() (int, error) {
	like := sqlCount(t.sql, fmt.Sprintf("bench_jobs WHERE payload LIKE '%%%d%%'", order))
	return func() (int, error) { return like(ctx) }
}

// changeTasks adds n scheduled jobs for settle and n for plain SQL, and returns the changes in their order.
func (t *queueTable) changeTasks(ctx context.Context, reading, n int) (tasks []bulkTask, err error) {
	own := fmt.Sprint("settle", reading)
	plain := fmt.Sprint("plain", reading)
	for _, queue := range []string{own, plain} {
		if err := t.insert(ctx, n, "queue, retry_after", "'"+queue+"', "+t.after("3600")); err != nil {
			return nil, err
		}
	}
	if err := t.refresh(ctx, true); err != nil {
		return nil, err
	}
	jobs := t.queue.(sqlq.Browser).WithQueue(own)
	ids, err := jobs.SelectJobs(ctx, sqlq.JobFilter{State: sqlq.JobScheduled})
	add := func(name string, what sqlq.JobAction, set string) {
		change := func() (int, error) {
			result, err := jobs.ChangeJobs(ctx, ids, sqlq.JobChange{Action: what, Priority: 1})
			return result.Done, err
		}
		update := func() (int, error) {
			result, err := t.sql.ExecContext(ctx, fmt.Sprintf("UPDATE bench_jobs SET %s WHERE queue = '%s' AND processed_at IS NULL", set, plain))
			if err != nil {
				return 0, err
			}
			changed, err := result.RowsAffected()
			return int(changed), err
		}
		tasks = append(tasks, bulkTask{name, n, change, update})
	}
	add("Set the priority", sqlq.JobSetPriority, "priority = 1")
	add("Run now", sqlq.JobRunNow, "retry_after = "+t.now)
	add("Cancel", sqlq.JobCancel, "final_state = 'cancelled', processed_at = "+t.now)
	return tasks, err
}

func relativeSpeed(own, plain []float64) string {
	return fmt.Sprintf("%.2f×", median(plain)/median(own))
}

// bulkListsRows returns a database's rows of the table of searches and changes.
func bulkListsRows(series []figures.Series) (rows [][]string) {
	for i, s := range series {
		if s.Figure == bulkPlain { // it follows the time of settle
			own := series[i-1].Values
			rows = append(rows, []string{s.Measurement, s.Row, thousands(median(own)), thousands(median(s.Values)), relativeSpeed(own, s.Values)})
		}
	}
	return rows
}
