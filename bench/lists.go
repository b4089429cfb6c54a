package main

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq"
)

const (
	listPage     = 50
	listReadings = 5
	listDead     = "bench.dead"

	// The names of the stored series.
	listTime    = "first page, ms"
	listStopped = "stopped early"
	listCounts  = "counts"

	listMethod = "The table has a million rows: 500,000 completed, 490,000 ready, 5,000 scheduled, 3,980 dead, 1,000 retrying and 20 running.\n" +
		"A page has 50 jobs. Times are in milliseconds, as the median of 5 calls."
)

// listPart returns a part that times the job browser.
func (d database) listPart() part {
	return part{name: "lists-" + d.name, set: listsSet, about: d.about, extras: []extra{{d.title, d.lists}}}
}

// fillStates fills a table with jobs in every state, oldest first, and returns their numbers.
func (t *queueTable) fillStates(ctx context.Context, scale int) (map[sqlq.JobState]int, error) {
	counts := make(map[sqlq.JobState]int)
	later := t.after("3600")
	for _, s := range []struct {
		state           sqlq.JobState
		n               int
		columns, values string
	}{
		{sqlq.JobCompleted, 500_000, "queue, processed_at", "'bench', " + t.after("e.i - 1000")}, // acked 1,000 at a time
		{sqlq.JobDead, 3980, "queue, cause", "'" + listDead + "', 'failed'"},
		{sqlq.JobRetrying, 1000, "queue, attempt, retry_after", "'bench', 2, " + later},
		{sqlq.JobRunning, 20, "queue, attempt, locked_until", "'bench', 2, " + later},
		{sqlq.JobReady, 490_000, "queue", "'bench'"},
		{sqlq.JobScheduled, 5000, "queue, retry_after", "'bench', " + later},
	} {
		counts[s.state] = max(1, s.n/scale)
		if err := t.insert(ctx, counts[s.state], s.columns, s.values); err != nil {
			return nil, err
		}
	}
	return counts, t.refresh(ctx, true)
}

// lists times the first page of each state, and the counts of all states.
func (d database) lists(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "%s\n\n", listMethod)
	t, err := d.create(ctx, keptTable(), 0)
	if err != nil {
		return err
	}
	defer t.end()
	browser, ok := t.queue.(sqlq.Browser)
	if !ok {
		return fmt.Errorf("%T is not a sqlq.Browser", t.queue)
	}
	counts, err := t.fillStates(ctx, scale)
	if err != nil {
		return err
	}
	rows := [][]string{{"state", "ms", listStopped}}
	measure := func(row string, call func() (stopped bool, err error)) error {
		var times []float64
		var early float64
		for range listReadings {
			start := time.Now()
			stopped, err := call()
			if err != nil {
				return fmt.Errorf("%s: %w", row, err)
			}
			times = append(times, time.Since(start).Seconds()*1000)
			if stopped {
				early++
			}
		}
		w.keep(row, listTime, times...)
		w.keep(row, listStopped, early)
		rows = append(rows, []string{row, spreadText(times, 1), fmt.Sprintf("%.0f of %d", early, listReadings)})
		return nil
	}
	for _, state := range sqlq.JobStates() {
		if err := measure(string(state), func() (bool, error) {
			page, err := browser.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state, DeadLetter: listDead}, Limit: listPage, Preview: 200})
			if want := min(counts[state], listPage); err == nil && !page.Stopped && len(page.Jobs) != want {
				err = fmt.Errorf("the page has %d jobs, want %d", len(page.Jobs), want)
			}
			return page.Stopped && len(page.Jobs) < min(counts[state], listPage), err
		}); err != nil {
			return err
		}
	}
	if err := measure(listCounts, func() (bool, error) {
		_, err := browser.CountJobs(ctx, listDead)
		return false, err
	}); err != nil {
		return err
	}
	table(w, rows)
	return nil
}
