package checker

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file has what an app on a broker adds: enqueues through Jobs, a second queue that shares the outbox,
// and a schedule that enqueues to it. The test consumes that queue itself.

// jobsQueue is the result of a broker's Jobs.
type jobsQueue interface {
	settle.Source
	settle.Publisher
	schedule.Target
}

var (
	secondJob    = job.Define[int]("second")
	scheduledJob = job.Define[time.Time]("scheduled")
)

// enqueuesToJobs reports whether the run has a second queue.
func (c config) enqueuesToJobs() bool { return c.has(inApp) && c.has(brokers...) }

func (s setup) secondName() string { return s.Name + "-second" }

// secondTable returns the second queue of a run with regularSchedule.
func (s setup) secondTable() sqlq.Table {
	t := s.table()
	t.GroupValue = s.secondName()
	return t
}

// loseConfirms fails half of the scheduler's publishes after the broker has confirmed them.
func loseConfirms(next settle.PublishFunc) settle.PublishFunc {
	return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
		err := next(ctx, to, msgs)
		if err == nil && msgs[0].Type == scheduledJob.Name() && rand.N(2) == 0 {
			return settle.ErrUnconfirmed
		}
		return err
	}
}

const scheduleEvery = 2 * time.Second

func (w *worker) scheduleTo(second schedule.Target) error {
	return w.app.scheduler.Add(schedule.Entry{
		Name: "second", When: schedule.Every(scheduleEvery), To: second,
		Message: scheduledJob.Periodic(func(at time.Time) time.Time { return at }),
	})
}

// consumeSecond records the jobs of the second queue until stop is called.
func (w *workload) consumeSecond(second settle.Source) (stop func()) {
	rt := &settle.Runtime{Logger: silent, StartTimeout: services.Patience(2 * time.Minute), DrainTimeout: time.Minute}
	sub := rt.Handle(second, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		e := history.Event{Kind: history.Misrouted, ID: history.BodyID(d.Body)}
		var err error
		switch d.Type {
		case secondJob.Name():
			e.Kind = history.SecondRan
			e.Count, err = secondJob.Decode(d)
		case scheduledJob.Name():
			e.Kind = history.ScheduledRan
			e.Note = d.ID
			e.Instant, err = scheduledJob.Decode(d)
		}
		assert.NoError(w.t, err)
		w.journal.Record(e)
		return settle.Ack()
	}, settle.Options{})
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	require.NoError(w.t, sub.WaitOpen(ctx))
	return func() {
		cancel()
		assert.NoError(w.t, <-done)
	}
}

// enqueueSecond enqueues one job for the second queue, through the outbox if the mode has a transaction.
func (w *workload) enqueueSecond(ctx context.Context, mode publishMode) {
	w.secondJobs++
	enqueue := func(to settle.Publisher) error {
		_, err := secondJob.Enqueue(ctx, to, w.secondJobs, job.To(w.secondName()))
		return err
	}
	var err error
	if mode < direct {
		err = w.db.Database().Commit(ctx, func(tx engine.Execer) error { return enqueue(w.outbox.In(tx)) })
	} else {
		err = enqueue(w.enqueuer.second)
	}
	if err == nil {
		w.journal.Record(history.Event{Kind: history.SecondAccepted, Count: w.secondJobs})
		return
	}
	require.True(w.t, w.disconnected && !settle.IsPermanent(err), "enqueuing to the second queue: %v", err)
}

// drainSecond waits until the second queue has run its jobs, and at least one scheduled run.
func (w *workload) drainSecond() {
	w.awaitRecovery(func() bool { return len(w.history.PendingInSecond()) == 0 && w.count(history.ScheduledRan) > 0 })
}

// enqueueInOutage enqueues to both queues while the broker is unavailable: through the outbox, and directly
// with a deadline.
func (w *workload) enqueueInOutage() {
	w.disconnected = true
	w.publish(3, committed)
	ctx, cancel := context.WithTimeout(w.t.Context(), longWork)
	defer cancel()
	w.publishIn(ctx, 3, direct)
}

// isCertainFailure reports whether an enqueue through Jobs has promised that its job does not run.
func (w *workload) isCertainFailure(err error) bool {
	return w.Config.enqueuesToJobs() && !errors.Is(err, settle.ErrUnconfirmed)
}
