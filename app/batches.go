package app

import (
	"context"
	"time"

	"github.com/settlemq/settle/internal/logs"
	"github.com/settlemq/settle/sqlq/batch"
)

// unusedBatchInterval is how often a process that does not use batches checks those of other processes.
const unusedBatchInterval = 15 * time.Second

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
	slow     *batch.Batches
	options  batch.Options
	used     context.Context // ends when the app uses batches
	markUsed context.CancelFunc
}

func newBatchService(jobs batch.Queue, o batch.Options) *batchService {
	s := &batchService{Batches: batch.New(jobs, o), options: o}
	s.used, s.markUsed = context.WithCancel(context.Background())
	if o != (batch.Options{}) {
		s.markUsed()
	}
	s.slow = batch.New(jobs, batch.Options{Every: unusedBatchInterval})
	return s
}

// Serve implements settle.Service. Missing tables stop the app only if it has used batches before Run.
func (s *batchService) Serve(ctx context.Context, report func(error)) error {
	if s.used.Err() != nil {
		return s.Batches.Serve(ctx, report)
	}
	unused, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.used, cancel)()
	serveIfPossible(unused, s.slow, report)
	serveIfPossible(ctx, s.Batches, report)
	return nil
}

// serveIfPossible serves until ctx ends. If the tables are unusable, it logs that and waits.
func serveIfPossible(ctx context.Context, batches *batch.Batches, report func(error)) {
	if ctx.Err() != nil {
		return
	}
	if err := batches.Serve(ctx, report); err != nil {
		logs.For(ctx, nil).Warn("job batches disabled", "reason", err, "hint", "to use batches, call Migrate and restart")
		report(nil)
		<-ctx.Done()
	}
}
