package consume

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file keeps a late claim from starting a job that another consumer has claimed since. A claim is late
// if the process was suspended before it read the reply, or if the server is slow.

// staleUpTo returns the time up to which a token is stale: its lease may end before a statement that is
// sent now reaches the server.
func (s *core) staleUpTo() time.Duration { return s.now() - s.span*3/4 }

// confirmLeases returns the claimed rows that may start. It first renews stale leases, and releases the rows
// whose lease may have ended without a renewal. One renewal suffices however long it takes, so that a
// server that is slower than the lease still makes progress.
func (s *consumer) confirmLeases(ctx context.Context, rows []*row) []*row {
	if s.renewer == nil || s.txs != nil { // beginTx has checked the fence, and holds the only write lock
		return rows
	}
	upTo := s.staleUpTo()
	stale := make(map[*row]time.Duration) // when each token was written
	for _, r := range rows {
		if written := r.flight.Lease().Written; written <= upTo {
			stale[r] = written
		}
	}
	if len(stale) == 0 {
		return rows
	}
	s.renewClaimed(ctx, rows)
	var confirmed []*row
	var withheld []settle.Settlement
	var blocked []string // FIFO keys with a withheld row
	for _, r := range rows {
		written, wasStale := stale[r]
		renewed := wasStale && r.flight.Lease().Written > written
		held := r.flight.State().Phase.Held() && (renewed || s.holder.ours(r))
		if held && (!r.ordered || !slices.Contains(blocked, r.Key)) {
			confirmed = append(confirmed, r)
			continue
		}
		if r.ordered {
			blocked = append(blocked, r.Key)
		}
		withheld = append(withheld, settle.Settlement{Delivery: &r.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}})
	}
	s.settleWithheld(ctx, withheld)
	return confirmed
}

// renewClaimed tries once to renew rows that have not been delivered. It allows as much time as a claim
// has, because no handler waits to learn of a lost lease.
func (s *consumer) renewClaimed(ctx context.Context, rows []*row) {
	ctx, cancel := ctxtime.Detach(ctx, database.CallTimeout, callGrace)
	defer cancel()
	s.renewer.renew(ctx, database.CallTimeout, func() (begun []*row) {
		for _, r := range rows {
			if r.flight.BeginRenewal() {
				begun = append(begun, r)
			}
		}
		return begun
	})
	for _, r := range rows { // the periodic renewal may have been first
		if running := r.flight.RunningRenewal(); running != nil && awaitRenewal(ctx, running) != nil {
			return
		}
	}
}
