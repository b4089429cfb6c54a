package batch

import (
	"context"
	"sync"
	"time"
)

// This file slows the service's polls down while they find nothing, so that waiting costs little. Anything that may
// leave work to them, such as a member that ends before its batch is closed, restores their interval.

const (
	// A round of the sweep follows the previous one after a twelfth of the time without work, or after Options.Every.
	quietShare = 12
	// maxSlowdown limits that pause, in multiples of Options.Every. So does maxRest.
	maxSlowdown = 10
)

// quiet knows for how long the polls have had no work. It is safe for concurrent use.
type quiet struct {
	mu         sync.Mutex // guards the fields below
	since      time.Time
	lastRound  time.Time // of the sweep
	hasPassed  bool      // the sweep has read every page once
	hasBatches bool      // a closed or cancelling batch may exist
}

// end records that the polls may have work.
func (q *quiet) end() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.since = time.Now()
}

// noteBatch records that this process has created a closed batch, which another process may cancel.
func (q *quiet) noteBatch() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.hasBatches = true
}

// notePage records a round of the sweep. The first pass is never slowed, because a start may follow a crash.
func (q *quiet) notePage(hasBatches, isLast bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.lastRound = time.Now()
	q.hasBatches = hasBatches
	if !q.hasPassed {
		q.since = q.lastRound
	}
	q.hasPassed = q.hasPassed || isLast
}

// skips reports which polls are not due. Cancellations are delayed only while there is no batch to cancel.
func (q *quiet) skips(every time.Duration) (sweep, cancellations bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	pause := min(q.lastRound.Sub(q.since)/quietShare, maxSlowdown*every, maxRest)
	isSlowed := pause > every
	return isSlowed && time.Since(q.lastRound) < pause, isSlowed && !q.hasBatches
}

// sweepUnlessQuiet is [finishAll], if that is due.
func sweepUnlessQuiet(ctx context.Context, s *store) (time.Duration, error) {
	if skips, _ := s.quiet.skips(s.options.Every); skips {
		return s.options.Every, nil
	}
	return finishAll(ctx, s)
}

// cancelUnlessQuiet is [cancelAll], if that is due.
func cancelUnlessQuiet(ctx context.Context, s *store) (time.Duration, error) {
	if _, skips := s.quiet.skips(s.options.Every); skips {
		return 2 * s.options.Every, nil
	}
	return cancelAll(ctx, s)
}
