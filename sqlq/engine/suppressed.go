package engine

import (
	"context"
	"errors"
)

// This file detects changes that the database suppresses: a trigger, rule or row-level security
// policy leaves a row as it was, and the statement succeeds.

// suppressor is implemented by the dialect of a server that can suppress changes.
type suppressor interface {
	// Suppresses reports whether the table has anything that may suppress an UPDATE or DELETE.
	Suppresses(ctx context.Context, db Execer, l *Layout) (bool, error)
}

// detectSuppression enables verification if the table may suppress a settlement. The lock forms
// call it: their commit releases the row, so a suppressed settlement must be found before that.
func (s *settler) detectSuppression(ctx context.Context) error {
	d, ok := s.queue.db.Dialect.(suppressor)
	if !ok {
		return nil
	}
	may, err := d.Suppresses(ctx, s.queue.db.DB, s.layout)
	if err != nil {
		return s.queue.db.Dialect.Explain(s.source, err)
	}
	s.verifies.Store(may)
	return nil
}

// pipelines reports whether the settlements and their commit may be sent together.
func (s *settler) pipelines(todo []*job) bool { return s.inLists(todo) && !s.verifies.Load() }

// applyVerified is applyAll, but fails if a settlement left its row unchanged.
func (s *settler) applyVerified(ctx context.Context, tx Execer, todo []*job) error {
	if err := s.applyAll(ctx, tx, todo); err != nil {
		return err
	}
	for _, j := range todo {
		if j.touched || s.texts.remains[s.event(j)] {
			continue
		}
		switch there, err := s.still(ctx, tx, j.row); {
		case err != nil:
			return err
		case there:
			return s.swallowed(j)
		}
	}
	return nil
}

// claimSuppressed reports whether a claim returns nothing for a row that this very transaction has
// locked. Without that lock a claim may simply have skipped a row that another session held. The
// transaction is rolled back.
func (s *claims) claimSuppressed(ctx context.Context, id any) (suppressed bool, err error) {
	in, err := s.these([]any{id})
	if err != nil {
		return false, err
	}
	err = s.run.run(ctx, func(ex Execer) error {
		suppressed = false
		call, vs := s.bound(ctx), s.values()
		vs.limit, vs.scan, vs.among, vs.lists = 1, 64, in.ids, &lists{ids: in.ids}
		lock := func() (there bool, err error) {
			for _, st := range in.hold {
				if there, err = finds(call, ex, st, &vs); there || err != nil {
					break
				}
			}
			return there, err
		}
		if err := ex.Batch(call, in.first); err != nil {
			return err
		}
		if there, err := lock(); !there || err != nil {
			return err
		}
		for _, st := range []*statement{in.claim, in.second, in.claimMany} {
			if st == nil {
				continue
			}
			var rows []*row
			if err := ex.Batch(call, []Step{s.claimStep(st, &vs, &rows, newScanner(s.layout))}); err != nil {
				return err
			}
			if len(rows) > 0 {
				return errDryRun
			}
		}
		var err error
		if suppressed, err = lock(); err != nil { // in a FIFO queue, another row of its key may have come first
			return err
		}
		return errDryRun
	})
	if errors.Is(err, errDryRun) {
		err = nil
	}
	return suppressed, err
}
