package batch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const (
	callTimeout = time.Minute      // for one poll, one finish or one transaction of a purge
	stallEvery  = 30 * time.Second // the interval of checks for stalled batches
	// pollRest is the shortest pause after a poll, in multiples of its duration. It bounds the load
	// that very many closed batches cause.
	pollRest = 4
	maxRest  = 5 * time.Second // the longest such pause, and the pause after a failure
)

var serviceMessages = chore.Messages{
	Level: slog.LevelError, Failed: "batch service failed; retrying", Recovered: "batch service recovered",
	Hint: "no completion job is lost; it is enqueued once the error is fixed",
}

var _ settle.Service = (*Batches)(nil)

// Serve implements [settle.Service]. It finishes batches, completes interrupted cancellations, and
// purges batches that finished more than Options.Keep ago. Any number of processes may run it, and
// at least one must. It returns a [*settle.ConfigError] if the tables are unusable at start. Other
// failures are logged, reported and retried. Once the service has read its tables, they do not fail
// [settle.Runtime.Ready]. Every 30 s, it reports [Batches.Stalled] to the runtime.
func (bs *Batches) Serve(ctx context.Context, report func(error)) error {
	start, end := database.Admit(hook.SQLOnce(ctx), bs.db, admission.Chore, bs.Name(), callTimeout)
	err := bs.run(start, bs.db.DB, "checking the tables", func(s *store) error {
		if bs.child.used.Load() {
			return s.checkChildrenTable(start)
		}
		return nil
	})
	end()
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && !config.Transient && ctx.Err() == nil {
		return err
	}
	var (
		loops  sync.WaitGroup
		mu     sync.Mutex // guards errs, and orders the reports
		errs   [3]error
		opened atomic.Bool // the service has reported that its set-up works
		purged purgePosition
	)
	notices := newNoticeQueue()
	defer database.ListenForBatches(bs.db, bs.Table().Name, func(n database.BatchNotice) { notices.add(notice{BatchNotice: n}) })()
	loops.Go(func() { bs.serveNotices(ctx, notices) })
	maintain := func(i int, wake <-chan struct{}, task func(context.Context, *store) (pause time.Duration, err error)) {
		chore.Chore{
			Every:   min(2*bs.options.Every, maxRest), // if the tables cannot be read
			AtStart: true, Wake: wake, WakeDelay: noticeRest, Logger: bs.logger(ctx), Log: serviceMessages,
		}.Run(ctx, func(ctx context.Context, round *chore.Round) error {
			err := bs.run(ctx, bs.db.DB, "maintaining batches", func(s *store) (err error) {
				round.Pause, err = task(ctx, s)
				return err
			})
			if err != nil && !bs.db.Refuses(err) { // a rejection lasts until someone removes its cause
				round.Pause = min(round.Pause, maxRest)
			}
			works := !opened.Load() && (err == nil || bs.canPoll(ctx))
			if ctx.Err() != nil {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			if works && !opened.Swap(true) {
				report(nil) // a restart may meet a bad batch in its first round
			}
			errs[i] = err
			report(symptom.Tolerate(errors.Join(errs[:]...)))
			return err
		})
	}
	loops.Go(func() { maintain(0, nil, sweepUnlessQuiet) })
	loops.Go(func() { maintain(1, bs.cancels, cancelUnlessQuiet) })
	loops.Go(func() { maintain(2, nil, purged.purgeOld) })
	chore.Chore{Every: stallEvery, Source: bs.Name(), Problem: "Stalled batches cannot be detected."}.Run(ctx, bs.reportStalls)
	loops.Wait()
	return nil
}

// canPoll reports whether the service can read its tables, which no single batch can prevent.
func (bs *Batches) canPoll(ctx context.Context) bool {
	ctx, end := database.Admit(ctx, bs.db, admission.Poll, bs.Name(), callTimeout)
	defer end()
	err := bs.run(ctx, bs.db.DB, "checking the tables", func(s *store) error {
		_, err := s.candidates(ctx, []string{"none"})
		return err
	})
	return err == nil
}

// reportStalls passes the stalled batches to the runtime. A failed check does not affect the service's
// readiness, because batches may still finish.
func (bs *Batches) reportStalls(ctx context.Context, round *chore.Round) error {
	ctx, end := database.Admit(ctx, bs.db, admission.Chore, bs.Name(), callTimeout)
	defer end()
	var found []symptom.Finding
	err := bs.run(ctx, bs.db.DB, checkingStalls, func(s *store) error {
		stalls, now, err := s.stalled(ctx)
		for _, stall := range stalls {
			since := time.Now().Add(stall.Since.Sub(now)) // by this process's clock
			f := symptom.Finding{Kind: symptom.Batch, Source: bs.Name(), Name: stall.ID, Since: since, Text: stall.Text}
			f.Severity = symptom.BatchSeverity(stall.LeftOpen, stall.Job)
			if stall.Err != "" {
				f.Err = errors.New(stall.Err)
			}
			found = append(found, f)
		}
		return err
	})
	round.Findings.Set(found...)
	return err
}

// cancelAll cancels the members that Cancel has not reached, or that were added or redriven since.
func cancelAll(ctx context.Context, s *store) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*callTimeout)
	defer cancel()
	poll, end := database.Admit(ctx, s.db, admission.Poll, s.Name(), callTimeout)
	// An id begins with its time, so a batch precedes its descendants, which its cancellation covers.
	cancelling := fmt.Sprintf("SELECT id FROM %s WHERE state = '%s' ORDER BY id", s.batches, Cancelling)
	ids, err := s.ids(poll, cancelling, schema.Args{})
	if len(ids) > 0 { // a batch may have finished since, and its dead members may be redriven
		ids, err = s.idsIn(poll, database.Primary(s.db), cancelling, schema.Args{})
	}
	end()
	covered := make(map[string]bool)
	for _, id := range ids {
		if covered[id] {
			continue
		}
		tree, failed := s.resumeCancel(ctx, id)
		if failed != nil && err == nil {
			err = fmt.Errorf("cancelling batch %q: %w", id, failed)
		}
		for _, id := range tree {
			covered[id] = true
		}
	}
	return 2 * s.options.Every, err
}
