package schedule

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file publishes the jobs of stored schedules, and records in each row what became of them.

// idsRetry is how long a worker publishes without reading ids, after the database has rejected that.
const idsRetry = 10 * time.Minute

// idSupport remembers whether the target reports the ids of its rows. That needs a privilege that publishing
// does not, and a rule or policy can prevent it.
type idSupport struct {
	proven   atomic.Bool
	rejected atomic.Int64 // when, in Unix nanoseconds
}

// publishLinked publishes jobs that advance has returned for some of the rows, and returns how many were
// duplicates. It changes the rows only if it succeeds.
func (w *storeWorker) publishLinked(ctx context.Context, tx driver.Execer, rows []*storedRow, jobs []settle.Message) (skipped int, err error) {
	runs := make([]storedRun, len(jobs))
	ofRow := make(map[string][]int, len(rows)) // indexes of jobs
	for i, m := range jobs {
		name := m.Headers.Get(headerSchedule)
		runs[i] = storedRun{instant: stamp(m.Headers.Get(headerInstant)), queue: m.To}
		ofRow[name] = append(ofRow[name], i)
	}
	table, queue, err := w.targetTable(ctx, tx)
	if err != nil {
		return 0, err
	}
	var receipts []sqlq.Receipt
	var duplicates []bool
	err = w.withIDs(ctx, tx, queue != nil, func(ids bool) error {
		receipts = make([]sqlq.Receipt, len(jobs))
		duplicates = make([]bool, len(jobs))
		report := &schema.PublishReport{OnSkip: func(m *settle.Message) {
			for _, i := range slices.Backward(ofRow[m.Headers.Get(headerSchedule)]) { // a request may have the time of an instant
				if !duplicates[i] && string(runs[i].instant) == m.Headers.Get(headerInstant) {
					duplicates[i] = true
					return
				}
			}
		}}
		if ids {
			report.Queue = queue.Name()
			report.Receipts = receipts
		}
		return w.To.PublishIn(schema.WithReport(ctx, report), tx, jobs...)
	})
	if err != nil {
		return 0, err
	}
	for _, row := range rows {
		for n, i := range ofRow[row.name] {
			run := runs[i]
			run.id = receipts[i].ID
			run.manual = row.endsWithRequest && n == len(ofRow[row.name])-1
			if run.queue == "" && queue != nil {
				run.queue = queue.Table().GroupValue
			}
			duplicate := duplicates[i] || receipts[i].Duplicate
			row.record(run, table, duplicate)
			skipped += int(bit(duplicate))
		}
	}
	return skipped, nil
}

// withIDs calls publish, and asks for ids if they are wanted and the database allows it.
func (w *storeWorker) withIDs(ctx context.Context, tx driver.Execer, wanted bool, publish func(ids bool) error) error {
	switch {
	case !wanted || time.Since(time.Unix(0, w.ids.rejected.Load())) < idsRetry:
		return publish(false)
	case w.ids.proven.Load():
		err := publish(true)
		if mayRejectIDs(w.db, err) {
			w.ids.proven.Store(false) // the repetition finds out
		}
		return err
	}
	usable, idErr := attempt(ctx, tx, func() error { return publish(true) })
	if !usable || !mayRejectIDs(w.db, idErr) {
		w.ids.proven.Store(idErr == nil)
		return idErr
	}
	if err := publish(false); err != nil {
		return err
	}
	w.ids.rejected.Store(time.Now().UnixNano())
	if _, allow := w.warnings.Add("ids", 1, throttle.Limits{Interval: 24 * time.Hour, MaxKeys: 3}); allow {
		w.logger.WarnContext(ctx, "schedule: stored runs enqueued without their job ids", "table", w.tableName(), "reason", idErr,
			"hint", "the schedules cannot show their last jobs or report dead letters; grant SELECT on the queue table")
	}
	return nil
}
