package consume

import (
	"context"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes rows due again whose ProcessedAt was cleared by SQL; see [schema.FindRevived].

const (
	reviveEvery = 30 * time.Second
	reviveRows  = 500 // per transaction
)

// watchRevived restores revived rows now, and then periodically until the session ends.
func (s *core) watchRevived(ctx context.Context) {
	if !schema.HidesCompleted(s.layout) {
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
		return max(reviveEvery, busyShare*time.Since(began))
	}
	pause := check(ctx)
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var loop sync.WaitGroup
	loop.Go(func() {
		for ctxtime.Sleep(ctx, pause) {
			pause = check(ctx)
		}
	})
	s.atEnd = append(s.atEnd, func() error {
		stop()
		loop.Wait()
		return nil
	})
}

// restoreRevived makes the queue's revived rows due, and wakes its consumers.
func (s *core) restoreRevived(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	db := s.queue.DB
	for {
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
			return nil
		}
	}
}
