package consume

import (
	"context"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file implements settle.Traits.Exclude. While keys are excluded, a claim has two steps: the picker
// finds rows of other keys, and a statement claims those by id.

const (
	maxLostClaims = 8                     // consecutive claims that other consumers win, before a pause
	lostClaimWait = 10 * time.Millisecond // that pause
)

// exclude implements settle.Traits.Exclude.
func (s *consumer) exclude(all []settle.Exclusion) {
	if freed := s.claims.picker.Exclude(all); freed {
		s.sleeper.wakeAt(time.Now())
	}
}

// released records a row that a settlement returned to its old position.
func (s *claims) released(r *row, deferred bool) {
	if deferred {
		s.picker.Deferred(r.picked())
	} else {
		s.picker.Released(r.id)
	}
}

// claimUnexcluded claims up to n rows that are not excluded. It returns false if a normal claim must
// follow: the exclusions have ended, or the database rejected the scan because of a bad row or setting.
func (s *claims) claimUnexcluded(ctx context.Context, n int) (rows []*row, done bool, err error) {
	listed, err := s.variants.Load().listed()
	if err != nil {
		s.checks.scan.Record(ctx, s.reg.Logger, scanTask, err)
		return nil, false, nil
	}
	for range maxLostClaims {
		ids, next, err := s.picker.Unexcluded(ctx, n)
		s.nextScan.Store(int64(next.Sub(s.epoch)))
		if err == nil || s.queue.DB.Answered(err) { // claims report an outage
			s.checks.scan.Record(ctx, s.reg.Logger, scanTask, err)
		}
		if len(ids) == 0 {
			return nil, err == nil && s.picker.Excluding() || stopError(ctx, s.stopped) != nil, err
		}
		rows, err = s.claimListed(ctx, n, listed, ids)
		if len(rows) > 0 || err != nil {
			return rows, true, err
		}
	}
	s.nextScan.Store(int64(s.now() + lostClaimWait))
	return nil, true, nil
}

// claimListed claims those of the rows that are still claimable.
func (s *claims) claimListed(ctx context.Context, n int, listed *schema.Statements, ids []any) ([]*row, error) {
	rows, err := s.usual(ctx, n, scope{Statements: listed, ids: s.queue.DB.Dialect.List(ids), alone: true, routine: true})
	if err != nil {
		return s.afterFailedClaim(ctx, n, ids, err)
	}
	if len(rows) < min(n, len(ids)) {
		s.unclaimed.add(without(ids, rows))
	}
	return rows, nil
}

// afterFailedClaim isolates the bad rows among ids, and offers the unclaimed ones again.
func (s *claims) afterFailedClaim(ctx context.Context, n int, ids []any, cause error) (rows []*row, err error) {
	err = cause
	if in, unbuilt := s.these(ids); unbuilt == nil && ctx.Err() == nil && s.queue.DB.Answered(cause) {
		rows, err = s.isolate(ctx, n, in, cause)
	}
	for _, id := range without(ids, rows) {
		s.picker.Released(id)
	}
	return rows, err
}

// idleExcluding replaces the idle poll while values are excluded, because their rows are always
// due. It returns when the next scan should run.
func (s *consumer) idleExcluding(ctx context.Context) error {
	until := s.epoch.Add(min(time.Duration(s.claims.nextScan.Load()), s.now()+min(s.queue.DB.Poll, s.quarantine.next())))
	_, err := s.sleeper.sleep(ctx, s.stopped, until)
	return err
}
