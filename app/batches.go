package app

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// unusedBatchInterval is how often a process that does not use batches checks those of other processes.
const unusedBatchInterval = 15 * time.Second

// loginRetryInterval is the pause after the database has rejected the login of the batch service.
const loginRetryInterval = 2 * time.Second

// Batches returns the job batches whose members and completion jobs go to a queue of this app.
//
// Every running app finishes batches. It checks them every 15 s until Batches is called or
// Config.Batches is set, and then at the interval of [batch.Options].
func (a *App[Q]) Batches(queue Q) *batch.Batches {
	a.batches.markUsed()
	return batch.New(queue, a.batches.options)
}

// batchService runs the service of package batch, at a long interval until the app uses batches.
type batchService struct {
	*batch.Batches
	db       *engine.Database
	slow     *batch.Batches
	options  batch.Options
	used     context.Context // ends when the app uses batches
	markUsed context.CancelFunc
	// sweep deletes the steps of deleted jobs until its context ends. Only a table with batches can have such steps.
	sweep func(context.Context)
}

func newBatchService(jobs batch.Queue, o batch.Options, ctl *control.Control) *batchService {
	isSet := o != batch.Options{}
	o.Control = cmp.Or(o.Control, ctl)
	s := &batchService{Batches: batch.New(jobs, o), db: jobs.Database(), options: o}
	s.used, s.markUsed = context.WithCancel(context.Background())
	if isSet {
		s.markUsed()
	}
	s.slow = batch.New(jobs, batch.Options{Every: unusedBatchInterval, Control: ctl})
	return s
}

// Serve implements settle.Service. Missing tables stop the app only if it has used batches before Run.
func (s *batchService) Serve(ctx context.Context, report func(error)) error {
	var sweeping sync.WaitGroup
	defer sweeping.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	sweeping.Go(func() { s.sweep(ctx) })
	if s.used.Err() != nil {
		return s.Batches.Serve(ctx, report)
	}
	unused, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.used, cancel)()
	s.serveIfPossible(unused, s.slow, report)
	s.serveIfPossible(ctx, s.Batches, report)
	return nil
}

// serveIfPossible serves until ctx ends. If the tables are unusable, it logs that and waits. It retries
// a rejected login, because the first call of [App.Batches] may come during a password rotation.
func (s *batchService) serveIfPossible(ctx context.Context, batches *batch.Batches, report func(error)) {
	if ctx.Err() != nil {
		return
	}
	logger := logs.For(ctx, nil)
	retry := outage.Retry{
		Pause: func(int) time.Duration { return loginRetryInterval },
		Retryable: func(err error) bool {
			rejected := isRejectedLogin(s.db, err)
			if rejected {
				report(symptom.Tolerate(err))
			}
			return rejected
		},
		Log: &outage.Log{Failure: func(err error) { logger.Warn("job batches cannot connect; retrying", "error", err) }},
	}
	err := retry.Do(ctx, func(ctx context.Context) error { return batches.Serve(ctx, report) })
	if err != nil && ctx.Err() == nil {
		logger.Warn("job batches disabled", "reason", err, "hint", "to use batches, call Migrate and restart")
		report(nil)
		<-ctx.Done()
	}
}

// isRejectedLogin reports whether the server has rejected a connection, and not a statement.
func isRejectedLogin(db *engine.Database, err error) bool {
	config, ok := errors.AsType[*settle.ConfigError](err)
	return ok && config.Setting == hook.SettingDatabase && config.Err != nil && !db.Answered(err)
}
