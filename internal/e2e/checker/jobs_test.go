package checker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file has the parts of the worker and the workload that use the job record, durable steps and
// job batches.

// completion is the completion job of a job batch. Its argument is the batch's number.
var completion = job.Define[int]("completion")

const completionQueue = "completions"

func (s setup) jobBatches(db *database) *batch.Batches {
	return batch.New(db.queue(s.table()), batch.Options{Every: poll, Logger: silent})
}

func (w *worker) runName(d *settle.Delivery) string {
	return history.RunName(w.Process, w.journal.Number(d))
}

// report stores the name of the run as its progress and its result. It uses the writer behind
// job.SetResult, so that handlers without a router are checked too.
func (w *worker) report(d *settle.Delivery) {
	writer := record.Of(d.Native)
	writer.SetProgress(record.Progress{Message: w.runName(d)})
	must(writer.SetResult(fmt.Appendf(nil, "%q", w.runName(d))))
}

// durableSteps runs the job's step and its sleep. If sleeps is true, err is the error of job.Sleep.
func (w *worker) durableSteps(ctx context.Context, d *settle.Delivery, s script) (sleeps bool, err error) {
	result, err := w.db.stepTx(ctx, "write", func(ctx context.Context, tx engine.Execer) (string, error) {
		w.journal.RecordDelivery(d, history.Event{Kind: history.Step})
		_, err := tx.Exec(ctx, fmt.Sprintf("INSERT INTO step_effects (message) VALUES (%d)", s.ID))
		return w.runName(d), err
	})
	if err != nil {
		return false, err
	}
	w.journal.RecordDelivery(d, history.Event{Kind: history.Stored, Note: result})
	if s.Sleep {
		err = job.Sleep(ctx, "sleep", retryDelay)
	}
	_, sleeps = errors.AsType[*settle.SnoozeError](err)
	return sleeps, err
}

func (w *worker) finished(_ context.Context, d *settle.Delivery) settle.Outcome {
	number, err := completion.Decode(d)
	must(err)
	status, _ := batch.Finished(d)
	finish := history.Finish{Job: d.ID, At: status.Finished, Total: status.Total, Succeeded: status.Succeeded, Expired: status.Expired}
	w.journal.Record(history.Event{Kind: history.Finished, Count: number, Finish: &finish})
	return settle.Ack()
}

// addedIDs is above the id of every message that the workload publishes.
const addedIDs = 1000

// addMember adds a new job to the batch of a running member, in its transaction if it has one.
func (w *worker) addMember(ctx context.Context, tx engine.Execer, d *settle.Delivery, s script, step int) error {
	id := s.ID + addedIDs*(step+1)
	name := fmt.Sprint("added-", id)
	m, err := oldType.Message(script{ID: id, Steps: []history.Outcome{history.Snooze, history.Ack}}, job.ID(name), job.Key(name), job.Header("tenant", "small"))
	must(err)
	b, ok := w.batches.Of(d)
	if !ok {
		must(fmt.Errorf("message %d has lost its batch", s.ID))
	}
	var to settle.Publisher = b
	if tx != nil {
		to = b.In(tx)
	}
	w.journal.Record(history.Event{Kind: history.Publish, ID: id, Message: w.describe(m, s.AddsTo)})
	err = to.Publish(ctx, m)
	if errors.Is(err, batch.ErrFinished) { // the member was cancelled or redriven
		w.journal.Record(history.Event{Kind: history.Aborted, ID: id})
		return nil
	}
	if err == nil && tx == nil {
		w.journal.Record(history.Event{Kind: history.Accepted, ID: id})
	}
	return err
}

// parents has the number of each child batch's parent, which is the batch before it.
var parents = map[int]int{3: 2, 4: 3}

// nextBatch opens a batch for the following messages, and closes the previous one.
func (w *workload) nextBatch() {
	number := w.batchNumber + 1
	options := []batch.Option{batch.OnFinish(completion, number, job.To(completionQueue))}
	if parents[number] != 0 {
		options = append(options, batch.Parent(w.jobBatch))
	}
	next, err := w.jobBatches(w.db).Create(w.t.Context(), options...)
	require.NoError(w.t, err)
	if w.jobBatch != nil {
		w.closeBatch()
	}
	w.jobBatch = next
	w.batchNumber = number
}

func (w *workload) closeBatch() {
	w.journal.Record(history.Event{Kind: history.Close, Count: w.batchNumber, Parent: parents[w.batchNumber]})
	require.NoError(w.t, w.jobBatch.Close(w.t.Context()))
}

// readRecords records the stored job record of each job.
func (w *workload) readRecords() {
	queue := w.db.queue(w.table())
	for _, id := range slices.Sorted(maps.Keys(w.rowIDs)) {
		info, err := queue.Get(w.t.Context(), w.rowIDs[id])
		require.NoError(w.t, err, "message %d", id)
		stored := history.Record{State: string(info.Final), Attempts: len(info.History), Progress: info.Progress.Message}
		for _, attempt := range info.History {
			if attempt.Outcome == "" {
				stored.Unended++
			}
		}
		if len(info.Result) > 0 {
			require.NoError(w.t, json.Unmarshal(info.Result, &stored.Result))
		}
		w.journal.Record(history.Event{Kind: history.Recorded, ID: id, Record: &stored})
	}
	if !w.Config.has(durableSteps) {
		return
	}
	written, err := readEffects(w.t.Context(), w.db.Database().DB, "step_effects")
	require.NoError(w.t, err)
	counts := map[int]int{}
	for _, id := range written {
		counts[id]++
	}
	for id := 1; id <= w.published; id++ {
		w.journal.Record(history.Event{Kind: history.StepWrite, ID: id, Count: counts[id]})
	}
}
