// Package triage builds the list of problems that the settle command, the web UI and the metrics show.
// It also has the checks that need no worker's report.
package triage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
)

const (
	// recheckAfter separates the two readings that distinguish a stalled backlog from one that is draining.
	recheckAfter = 2 * time.Second
	// maxSampleAge is the age up to which a recorded backlog is current. Samples are 10 s apart.
	maxSampleAge = 25 * time.Second
)

// Backlog returns an item if a queue whose consumers are unknown stands still. d was read before taken.
// If its oldest message is late, Backlog calls read for a second depth, 2 s after taken.
func Backlog(ctx context.Context, queue string, d settle.Depth, taken time.Time, read func() (settle.Depth, error)) ([]control.Attention, error) {
	if !isOlder(d, symptom.DefaultAfter) {
		return nil, nil
	}
	ctxtime.Sleep(ctx, recheckAfter-time.Since(taken))
	after, err := read()
	if err != nil || !standsStill(d, after) {
		return nil, err
	}
	text := fmt.Sprintf("The oldest due message has waited for %v, and the backlog is not shrinking.", after.Age.Round(time.Second))
	return []control.Attention{{Kind: symptom.Stalled, Queue: queue, Text: text}}, nil
}

func count(n *int) int { return *cmp.Or(n, new(0)) }

func isOlder(d settle.Depth, age time.Duration) bool { return d.Age != nil && *d.Age >= age }

// standsStill reports whether two readings, recheckAfter apart, have the same oldest message and a
// backlog that has not shrunk. before must have an Age.
func standsStill(before, after settle.Depth) bool {
	size := func(d settle.Depth) int { return count(cmp.Or(d.Ready, d.Unsettled)) }
	return isOlder(after, *before.Age+recheckAfter*9/10) && size(after) >= size(before)
}

// Batches returns an item for each stalled batch. With an error, it returns those that it has found.
func Batches(ctx context.Context, bs *batch.Batches) (all []control.Attention, err error) {
	stalls, err := bs.Stalled(ctx)
	if errors.Is(err, batch.ErrNoTable) { // an app runs without the tables until it uses batches
		return nil, nil
	}
	for _, s := range stalls {
		severity := settle.Severity(symptom.BatchSeverity(s.LeftOpen, s.Job))
		all = append(all, control.Attention{Kind: symptom.Batch, Name: s.ID, Text: s.Text, Err: s.Err, Since: s.Since, Severity: severity})
	}
	return all, err
}

// HideOldFigures removes from f each backlog that was not just read, unless a process keeps recording
// it. It returns the queues that are left without a backlog, with the figures that they had.
func HideOldFigures(f *control.Fleet) (unknown []control.QueueHealth) {
	for i := range f.Queues {
		q := &f.Queues[i]
		age := f.Now.Sub(q.Sampled)
		recorderEnded := q.Processes == 0 && slices.ContainsFunc(f.Workers, func(w control.Worker) bool {
			return q.Sampled.Before(w.Seen.Add(time.Second)) && // a sample's time is an estimate
				slices.ContainsFunc(w.Queues, func(own control.WorkerQueue) bool { return own.Name == q.Name })
		})
		switch {
		case q.Backlog == nil:
			unknown = append(unknown, *q)
		case age > maxSampleAge, age != 0 && recorderEnded:
			unknown = append(unknown, *q)
			q.Backlog = nil
			q.Age = nil
			q.Trend = control.Trend{}
			for i, a := range f.Attention {
				if a.Queue == q.Name && a.Kind == symptom.NoWorkers {
					f.Attention[i].Text = "No live worker reports this queue, and its backlog is unknown."
				}
			}
		}
	}
	return unknown
}
