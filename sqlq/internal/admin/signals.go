package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file delivers signals. Concurrent deliveries share a transaction. A repeated delivery changes nothing, so
// each is repeated alone if that transaction fails.

// maxSharedSignals bounds the jobs, and so the stored steps, that one transaction reads.
const maxSharedSignals = 64

// signalDelivery is one signal in a transaction.
type signalDelivery struct {
	workflow.Signal
	progress workflow.Progress
	err      error // why the job will never receive it
}

// DeliverSignal makes the job of a signal due if it waits for that signal.
func (q *Queue) DeliverSignal(ctx context.Context, signal workflow.Signal) (workflow.Progress, error) {
	mine := &signalDelivery{Signal: signal}
	alone := func() error {
		mine = &signalDelivery{Signal: signal} // a shared transaction may still use the earlier one
		return q.deliverSignals(ctx, []*signalDelivery{mine})
	}
	result := func(err error) (workflow.Progress, error) {
		if err != nil {
			return 0, err
		}
		return mine.progress, mine.err
	}
	if q.db.SessionsVary { // a shared transaction would lack the values of ctx
		return result(alone())
	}
	operation := q.operation(ctx, "deliver signals")
	joined := mine
	shared, err := database.CommitInGroup(ctx, &q.signalCommits, struct{}{}, database.GroupCall[*signalDelivery]{
		Parallel: 1, Size: 1, MaxSize: maxSharedSignals,
		Alone: alone,
		Join:  func() *signalDelivery { return joined },
		Commit: func(ctx context.Context, parts func() []*signalDelivery) error {
			all := parts()
			return operation.SharedError(len(all), q.deliverSignals(ctx, all))
		},
	})
	if shared && err != nil {
		database.GroupOf(err).RepeatPart(func() bool {
			err = alone()
			return err == nil
		})
	}
	return result(err)
}

// deliverSignals delivers signals in their order, in one transaction. If that commits, each has its own result.
func (q *Queue) deliverSignals(ctx context.Context, deliveries []*signalDelivery) error {
	ids := make([]string, len(deliveries))
	for i, d := range deliveries {
		ids[i] = d.Job
	}
	noting, wakeConsumers := q.db.Noting(ctx)
	err := database.CommitLimited(ctx, q.db, func(tx driver.Execer) error {
		j, err := q.jobsOn(ctx, tx)
		if err != nil {
			return err
		}
		all, err := j.lockWaiters(ctx, tx, ids)
		if err != nil {
			return err
		}
		for _, d := range deliveries {
			if err := j.deliver(ctx, tx, all, d); err != nil {
				return err
			}
		}
		return j.save(noting, tx, all)
	})
	if err == nil {
		wakeConsumers()
	}
	return err
}

var errReplaced = settle.Permanent(errors.New("a debounce has replaced the job's arguments since the signal was sent; send it again if it applies to the new ones"))

// deliver sets the result of d, and changes the waiter of its job. Its own error fails the transaction.
func (j *jobs) deliver(ctx context.Context, tx driver.Execer, all waiters, d *signalDelivery) error {
	if d.Unstamped && j.l.Has(schema.RoleCreatedAt) {
		d.progress, d.err = workflow.JobRunsAndWaits, nil // the next delivery has the time
		return j.stampSignals(ctx, tx, d.Signal)
	}
	w, err := all.of(d.Job)
	if d.err = err; errors.Is(err, sqlq.ErrInFlight) {
		d.progress, d.err = w.progressWhileHeld(d.Signal), nil
	}
	if err != nil {
		return nil
	}
	known, err := d.LookUp(ctx, StepRows{Queue: j.q, Ex: tx}, d.Job, w.log)
	if err != nil {
		return err
	}
	isReplaced, err := d.WasReplaced(w.created, func() (sqlq.Info, error) { return j.q.GetIn(ctx, tx, d.Job) })
	if err != nil {
		return err
	}
	if !d.Inserted.IsZero() {
		d.Sent = d.Inserted.Add(w.ahead)
	}
	if d.err = errReplaced; !isReplaced {
		d.progress, d.err = w.receive(d.Signal, known)
	}
	return nil
}

// progressWhileHeld returns the result for a signal whose job cannot be changed now.
func (w *waiter) progressWhileHeld(signal workflow.Signal) workflow.Progress {
	log, err := steplog.Parse([]byte(w.heldSteps))
	if err == nil && w.isClaimed && len(log.OpenFor(signal.Topic())) == 0 {
		return workflow.JobRuns
	}
	return workflow.JobRunsAndWaits
}

// receive offers a signal to the job. known is the result of [workflow.Signal.LookUp]. After an error, the job is
// unchanged.
func (w *waiter) receive(signal workflow.Signal, known steplog.Log) (workflow.Progress, error) {
	if isNew, err := signal.IsNewTo(known, w.hasEnded); !isNew {
		return workflow.Received, err
	}
	waits := w.log.OpenFor(signal.Topic())
	isAwait := len(waits) == 1 && waits[0].Kind == steplog.Await
	if isAwait && signal.IsLateFor(waits[0]) {
		return 0, settle.Permanent(fmt.Errorf("%w: the deadline of the job's wait was %s", steplog.ErrTooLate, waits[0].Until.Format(time.RFC3339)))
	}
	w.wakes = w.wakes || slices.ContainsFunc(waits, func(e steplog.Entry) bool { return e.Waits(w.next) })
	if !isAwait || !signal.Push {
		return workflow.Unread, nil
	}
	log := w.log
	log.Revision = steplog.NewRevision()
	log.Entries = slices.Clone(log.Entries)
	log.Entries[log.Index(waits[0].Name)] = signal.Ends(waits[0], time.Now())
	steps, err := log.Encode()
	if err != nil { // the column is full, but the job itself can move entries to rows
		return workflow.Unread, nil
	}
	w.log = log
	w.steps = steps
	return workflow.Received, nil
}

// stampSignals gives the rows of a signal their time of creation. An INSERT in plain SQL leaves it NULL on
// SQLite, and a snooze is about to replace the due time, which has the same value.
func (j *jobs) stampSignals(ctx context.Context, tx driver.Execer, signal workflow.Signal) error {
	l := j.l
	text := fmt.Sprintf("UPDATE %s SET %s = %s WHERE %[2]s IS NULL AND %[4]s", l.Ref(), l.Q(schema.RoleCreatedAt), l.Q(schema.RoleRetryAfter), unreadIn(l, "", ":queue"))
	return j.writeRows(ctx, tx, []rowWrite{{text: text, args: schema.Args{"key": signal.Job, "queue": workflow.SignalQueue(signal.Name)}}})
}
