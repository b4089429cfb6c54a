package consume

import (
	"context"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes rows due again whose ProcessedAt was cleared by SQL; see [schema.FindRevived].

const (
	reviveEvery = 30 * time.Second
	reviveRows  = 500 // per transaction
)

// probe reads the queue's first rows, in one statement with the other queues that do so. After an error, the
// result calls for the queue's own claim and check, which report it.
func (s *consumer) probe(ctx context.Context, class admission.Class) schema.Probe {
	found, err := schema.ProbeRows(ctx, s.layout, database.Merged(s.queue.DB, class, s.queue.Table.Name))
	if err == nil || s.queue.DB.Answered(err) { // claims report an outage
		s.probeCheck.Record(ctx, s.reg.Logger, probeTask, err)
	}
	return found
}

// watchRevived restores revived rows now, and then periodically until the session ends.
func (s *consumer) watchRevived(ctx context.Context, first schema.Probe) {
	if s.checkRevived == nil {
		return
	}
	var failing outage.Memory
	check := func(ctx context.Context, found schema.Probe) (pause time.Duration) {
		if !found.MayBeRevived {
			return 0
		}
		began := time.Now()
		switch err := s.restoreRevived(ctx); {
		case err == nil:
			failing.Ends()
		case s.queue.DB.Answered(err) && failing.Begins(): // claims report an outage
			s.reg.Logger.Warn("cannot check for revived rows", "error", err,
				"hint", "SQL that clears ProcessedAt must also reset RetryAfter and ExpiresAt until this is fixed")
		}
		return busyShare * time.Since(began)
	}
	pause := check(ctx, first)
	s.tasks.start(func(ctx context.Context) {
		for s.awaitRevived(ctx, pause) {
			pause = check(ctx, s.probe(ctx, admission.Chore))
		}
	})
}

// awaitRevived waits for the next check, at least for pause. It reports false if ctx ends first.
func (s *consumer) awaitRevived(ctx context.Context, pause time.Duration) bool {
	if s.poller == nil {
		return ctxtime.Sleep(ctx, max(reviveEvery, pause))
	}
	earliest := time.Now().Add(pause)
	select {
	case <-s.checkRevived:
		return ctxtime.Sleep(ctx, time.Until(earliest))
	case <-ctx.Done():
		return false
	}
}

// watchRevived periodically signals all consumers together, so that they share a probe. It returns when ctx ends.
func (r *tablePoller) watchRevived(ctx context.Context) {
	for ctxtime.Sleep(ctx, reviveEvery) {
		r.mu.Lock()
		for c := range r.consumers {
			select {
			case c.checkRevived <- struct{}{}:
			default:
			}
		}
		r.mu.Unlock()
	}
}

// restoreRevived makes the queue's revived rows due, and wakes its consumers.
func (s *core) restoreRevived(ctx context.Context) error {
	db := s.queue.DB
	ctx, end := database.Admit(ctx, db, admission.Chore, s.queue.Table.Name, database.CallTimeout)
	defer end()
	for until := time.Now().Add(database.CallTimeout); time.Now().Before(until); { // the next check continues
		ids, err := schema.FindRevived(s.statementContext(ctx), s.layout, db.DB, reviveRows)
		if err != nil || len(ids) == 0 {
			return err
		}
		step, err := schema.RestoreRevived(s.layout, ids)
		if err != nil {
			return err
		}
		var restored int64
		step.Touched = func(n int64) { restored = n }
		if err := db.Batch(ctx, db.DB, func() []driver.Step { return []driver.Step{step} }); err != nil {
			return err
		}
		database.WakeQueue(s.shared.Shared, s.queue.Key, 0)
		if restored < reviveRows {
			break
		}
	}
	return nil
}
