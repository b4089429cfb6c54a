package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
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
	err error // why it was not stored
}

// DeliverSignal stores a signal in the steps of its job, and makes the job due if it waits for that signal.
func (q *Queue) DeliverSignal(ctx context.Context, signal workflow.Signal) error {
	alone := func() error {
		d := &signalDelivery{Signal: signal}
		if err := q.deliverSignals(ctx, []*signalDelivery{d}); err != nil {
			return err
		}
		return d.err
	}
	if q.db.SessionsVary { // a shared transaction would lack the values of ctx
		return alone()
	}
	operation := q.operation(ctx, "deliver signals")
	mine := &signalDelivery{Signal: signal}
	shared, err := database.CommitInGroup(ctx, &q.signalCommits, struct{}{}, database.GroupCall[*signalDelivery]{
		Parallel: 1, Size: 1, MaxSize: maxSharedSignals,
		Alone: alone,
		Join:  func() *signalDelivery { return mine },
		Commit: func(ctx context.Context, parts func() []*signalDelivery) error {
			all := parts()
			return operation.SharedError(len(all), q.deliverSignals(ctx, all))
		},
	})
	switch {
	case !shared:
	case err == nil:
		err = mine.err
	default:
		database.GroupOf(err).RepeatPart(func() bool {
			err = alone()
			return err == nil
		})
	}
	return err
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
			var w *waiter
			if w, d.err = all.of(j.l, d.Job); d.err != nil {
				continue
			}
			known, err := d.LookUp(ctx, StepRows{q, tx}, schema.IDText(w.id), w.log)
			if err != nil {
				return err
			}
			d.err = w.receive(d.Signal, known)
		}
		return j.save(noting, tx, all)
	})
	if err == nil {
		wakeConsumers()
	}
	return err
}

// receive adds a signal to the job's steps. known is the result of [workflow.Signal.LookUp]. After an error, the job
// is unchanged.
func (w *waiter) receive(signal workflow.Signal, known steplog.Log) error {
	if isNew, err := signal.IsNewTo(known, w.hasEnded); !isNew {
		return err
	}
	log := w.log
	log.Entries = slices.Clone(log.Entries)
	waited := log.Receive(signal.Entry(), signal.Value, w.next)
	steps, err := log.Encode()
	if err != nil {
		return settle.Permanent(fmt.Errorf("the job's steps and signals together: %w", err))
	}
	w.log = log
	w.steps = steps
	w.wakes = w.wakes || waited
	return nil
}

// SignalPending reports whether the queue of a signal holds that signal undelivered. It reads the queue's backlog.
func (q *Queue) SignalPending(ctx context.Context, signal workflow.Signal) (pending bool, err error) {
	j, err := q.jobsOn(ctx, q.db.DB)
	if err != nil {
		return false, err
	}
	l := j.l
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND t.%s = %s", l.Out(schema.RoleHeaders, "t"), l.Ref(), l.Mine("t"), l.Q(schema.RoleKey), l.In(schema.RoleKey, ":key"))
	args := schema.Args{"group": workflow.SignalQueue(signal.Name), "key": signal.Job}
	err = j.runOn(ctx, database.Primary(q.db), driver.Step{Walk: true}, text, args, func(rows driver.Rows) error {
		var stored []byte
		if err := rows.Scan(&stored); err != nil {
			return err
		}
		headers, _ := schema.DecodeHeaders(stored) // the delivery finds no round in unreadable headers either
		pending = pending || headers.Get(workflow.RoundHeader) == signal.Round
		return nil
	})
	return pending, err
}
