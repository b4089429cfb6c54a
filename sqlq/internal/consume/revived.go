package consume

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/admission"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes rows due again whose ProcessedAt was cleared by SQL; see [schema.FindRevived].

const (
	reviveEvery  = 30 * time.Second
	reviveRows   = 500 // per transaction
	reviveQueues = 50  // per query of the table poller
)

// watchRevived restores revived rows now, and then periodically until the session ends.
func (s *consumer) watchRevived(ctx context.Context) {
	if s.checkRevived == nil {
		return
	}
	var failing outage.Memory
	check := func(ctx context.Context) (pause time.Duration) {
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
	pause := check(ctx)
	s.tasks.start(func(ctx context.Context) {
		for s.awaitRevived(ctx, pause) {
			pause = check(ctx)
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

// watchRevived periodically signals the consumers that may have revived rows, until ctx ends.
func (r *tablePoller) watchRevived(ctx context.Context) {
	for ctxtime.Sleep(ctx, reviveEvery) {
		for part := range slices.Chunk(r.hiding(), reviveQueues) {
			for _, c := range r.mayHaveRevived(part) {
				select {
				case c.checkRevived <- struct{}{}:
				default:
				}
			}
		}
	}
}

// hiding returns the consumers that hide completed rows.
func (r *tablePoller) hiding() (all []*consumer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.consumers {
		if c.checkRevived != nil {
			all = append(all, c)
		}
	}
	return all
}

// mayHaveRevived returns the consumers that need a check of their own. After an error, that is all.
func (r *tablePoller) mayHaveRevived(all []*consumer) (some []*consumer) {
	ctx, end := Admit(all[0].background, r.db, admission.Chore, all[0].queue.Table.Name, PingTimeout)
	defer end()
	layouts := make([]*schema.Layout, len(all))
	for i, c := range all {
		layouts[i] = c.layout
	}
	found, err := schema.MayHaveRevived(StatementContext(ctx, r.db), r.db.DB, layouts)
	if err == nil || r.db.Answered(err) { // claims report an outage
		r.revivedCheck.Record(all[0].background, all[0].reg.Logger, revivedTask, err)
	}
	if err != nil {
		return all
	}
	for _, i := range found {
		some = append(some, all[i])
	}
	return some
}

// restoreRevived makes the queue's revived rows due, and wakes its consumers.
func (s *core) restoreRevived(ctx context.Context) error {
	db := s.queue.DB
	ctx, end := Admit(ctx, db, admission.Chore, s.queue.Table.Name, callTimeout)
	defer end()
	for until := time.Now().Add(callTimeout); time.Now().Before(until); { // the next check continues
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
		WakeQueue(s.shared, s.queue.Key, 0)
		if restored < reviveRows {
			break
		}
	}
	return nil
}
