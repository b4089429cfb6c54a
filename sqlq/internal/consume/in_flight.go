package consume

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file connects a session to package inflight. It supplies the clock, the waiting and the errors.

// now returns the time since the session's start.
func (s *core) now() time.Duration { return time.Since(s.epoch) }

// track puts rows in flight whose claim began at the given time.
func (s *session) track(rows []*row, began time.Duration) {
	// On a single-writer database, a renewal would change the token that the transaction checks.
	claim := inflight.Claim{Began: began, Ended: s.now(), InTx: s.txs != nil}
	for _, r := range rows {
		claim.Redelivery = r.Attempt != 1 || r.Crashes > 0
		r.flight.Claimed(claim)
	}
	if len(rows) > 0 {
		s.renewals.start(s.core)
		s.watcher.start(s.core)
	}
}

// job is one try of a settlement that has its row.
type job struct {
	*tries
	s        *settle.Settlement
	row      *row
	touched  bool // the delivery still owned the row
	unlocked bool // its advisory lock was released by a commit
	// afterProgress is set if the run has stored progress in an attempt after the first. It is read once for each
	// try, because a handler that a drain has abandoned may still be storing a step.
	afterProgress bool
}

// tries is what a settlement keeps from one try to the next.
type tries struct {
	unsure        bool   // a try may have committed
	asks          int    // tries spent waiting to count the attempt
	fit           fit    // how much of a cause to store
	waits         bool   // it may have blocked its last try, so it is settled alone
	locked        bool   // another session held the row's lock at the last check
	timeouts      int    // how many tries have reached their time limit, or alone their lock timeout
	failedAtWrite int64  // settler.accepted plus one when the row first failed alone, or 0
	accepted      string // the cancellation request that was accepted
	undone        bool   // the handler's transaction did not commit
	refund        bool   // because of an outage, so its attempt does not count
	owed          error  // why the row must still be deferred, or nil
}

// queuedJob is a settlement that waits for the renewal of its row.
type queuedJob struct {
	job
	renewed <-chan struct{}
}

// beginSettlements returns a job for each settlement that has its row, and those that must be passed to
// awaitRenewals. It sets the errors of the others.
func (s *core) beginSettlements(batch []settle.Settlement) (jobs []job, queued []queuedJob) {
	jobs = make([]job, 0, len(batch))
	for i := range batch {
		one := &batch[i]
		r, ok := s.rowOf(one.Delivery)
		if !ok {
			one.Err = fmt.Errorf("%s: delivery belongs to another session: %w", s.source, settle.ErrLeaseLost)
			continue
		}
		one.Err = nil
		j := job{s: one, row: r, afterProgress: r.Attempt > 1 && r.Progressed()}
		if turn := r.flight.BeginSettlement(); turn.Answer == inflight.Queued {
			queued = append(queued, queuedJob{j, turn.Renewed})
		} else if s.granted(&j, turn) {
			jobs = append(jobs, j)
		}
	}
	return jobs, queued
}

// awaitRenewals is like beginSettlements, and waits for one renewal of each row.
func (s *core) awaitRenewals(ctx context.Context, queued []queuedJob) (jobs []job) {
	for _, q := range queued {
		q.s.Err = awaitRenewal(ctx, q.renewed)
		if s.granted(&q.job, q.row.flight.EndWait()) {
			jobs = append(jobs, q.job)
		}
	}
	return jobs
}

// awaitSettlements is beginSettlements followed by awaitRenewals.
func (s *core) awaitSettlements(ctx context.Context, batch []settle.Settlement) []job {
	jobs, queued := s.beginSettlements(batch)
	return append(jobs, s.awaitRenewals(ctx, queued)...)
}

// granted reports whether a turn gives j its row, and otherwise sets the error of j.
func (s *core) granted(j *job, turn inflight.Turn[tries]) bool {
	switch turn.Answer {
	case inflight.Granted:
		j.s.Err = nil
		j.tries = turn.Settlement
	case inflight.Busy:
		if j.s.Err == nil {
			j.s.Err = fmt.Errorf("%s: row %s is already being settled", s.source, schema.IDText(j.row.id))
		}
	case inflight.Forfeited:
		s.holder.freed(j.row)
		j.s.Err = s.goneError(j.row)
	default:
		j.s.Err = s.goneError(j.row)
	}
	return turn.Answer == inflight.Granted
}

// rowOf returns the row of a delivery of this session.
func (s *core) rowOf(d *settle.Delivery) (r *row, ok bool) {
	r, ok = d.Native.(*row)
	return r, ok && r.sess == s
}

// goneError returns the error for a row that the delivery no longer has.
func (s *core) goneError(r *row) error {
	if r.standing() == inflight.Cancelled {
		return cancelledRow(s.source, r.id)
	}
	return lostRow(s.source, r.id)
}

// endSettlement records the result of a job. After success or a final error, it frees the row and
// returns true.
func (s *core) endSettlement(j *job) (over bool) {
	result := inflight.Undone
	switch {
	case isFinal(j.s.Err):
		result = inflight.Final
	case j.unsure, j.undone:
		result = inflight.Unknown
	}
	if !j.row.flight.EndSettlement(result) {
		return false
	}
	s.holder.freed(j.row)
	return true
}

// isFinal reports whether a settlement with this result is not tried again.
func isFinal(err error) bool {
	return err == nil || isGone(err) || settle.IsPermanent(err) || isDeferred(err)
}

// isGone reports whether err means that the delivery lost its row to another consumer or a
// cancellation.
func isGone(err error) bool {
	return errors.Is(err, settle.ErrLeaseLost) || errors.Is(err, settle.ErrCancelled)
}

// isDeferred reports whether err means that the row was deferred in place.
func isDeferred(err error) bool {
	var refused *settle.RefusedError
	return errors.As(err, &refused) && refused.PutOff
}

func awaitRenewal(ctx context.Context, renewed <-chan struct{}) error {
	select {
	case <-renewed:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("sqlq: waiting for a lease renewal: %w", context.Cause(ctx))
	}
}

// fenced runs a statement under the fence of a row that a renewal may be changing. It calls try with
// each token that the row may hold, until try finds the row or fails. It returns a lost lease only if
// no renewal has produced another token.
func (s *core) fenced(ctx context.Context, r *row, try func(*schema.Values) (found bool, err error)) error {
	vs := s.valuesOf(r)
	var tried []any
	for {
		token, ok, renewed := r.flight.UntriedToken(tried)
		if renewed != nil {
			if err := awaitRenewal(ctx, renewed); err != nil {
				return err
			}
			token, ok, _ = r.flight.UntriedToken(tried)
		}
		if !ok {
			return lostRow(s.source, r.id)
		}
		vs.Token = token
		if found, err := try(&vs); found || err != nil {
			return err
		}
		tried = append(tried, token)
	}
}
