package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Renewal runs renewSteps times per lease duration, and renews leases that would be more than half
// over at the next run.
const renewSteps = 10

// renewer extends the leases of a session's in-flight rows.
type renewer struct {
	s    *session
	late outage.Memory // leases that could not be renewed
}

// renewal is the renewal of one row.
type renewal struct {
	row   *row
	lease inflight.Lease
	next  any   // the token to write
	kept  bool  // the row has that token now
	err   error // why the row was not renewed, unless it is lost
}

func isKept(r renewal) bool { return r.kept }

func allKept(all []renewal) bool {
	return !slices.ContainsFunc(all, func(r renewal) bool { return !r.kept })
}

// renewLeases renews leases while rows are in flight.
func (s *session) renewLeases() {
	s.renewer = &renewer{s: s}
	s.renewals = newFlightLoop(s.span/renewSteps, s.renewer.renewDue)
	s.renewals.idle = s.renewer.reportRecovery
}

// renewDue renews the leases that are due, fenced like a settlement. It reports rows that were lost or
// whose lease expired before renewal. One rejected row does not affect the others.
func (l *renewer) renewDue(ctx context.Context, _ bool) {
	s := l.s
	if s.txs.busy() {
		s.txs.overdue(ctx)
		return // renewal would wait for a handler whose settlement waits for renewal
	}
	age := s.span/2 - s.span/renewSteps
	due := s.inFlight.Renewable(s.now() - age)
	if len(due) == 0 {
		return
	}
	l.renew(ctx, l.roundLimit(due), func() []*row { return s.inFlight.BeginRenewal(s.now() - age) })
}

// renew renews the rows whose renewal begin has started, within a time limit. It calls begin after the wait
// for a slot, so that the rows can be settled meanwhile.
func (l *renewer) renew(ctx context.Context, limit time.Duration, begin func() []*row) {
	s := l.s
	round, cancel := context.WithTimeout(s.asLease(ctx), limit)
	defer cancel()
	admitted, leave := s.admitWrite(round, s.lockTimeout())
	var all []renewal
	for _, r := range begin() {
		all = append(all, renewal{row: r, lease: r.flight.Lease()})
	}
	if len(all) == 0 {
		leave()
		return
	}
	began := l.write(admitted, all)
	leave()
	if slices.ContainsFunc(all, isKept) {
		s.accepted.Add(1)
	}
	for i := range all {
		l.explainMiss(round, &all[i])
	}
	l.reportUnrenewed(ctx, all)
	l.end(all, began)
}

// stallPatience returns the age at which a lease counts as expired if its renewals only time out. A
// stalled database serves no other consumer either, so a renewal can still succeed after the lease.
func (l *renewer) stallPatience() time.Duration { return l.s.span * 3 / 2 }

// roundLimit returns the time for a renewal of tokens that were written at the given times, including its
// wait for a slot. It ends in time to notify the next handler whose lease expires in a stall.
func (l *renewer) roundLimit(written []time.Duration) time.Duration {
	for _, at := range written {
		if left := at + l.stallPatience() - l.s.now(); left > 0 {
			return max(left, minTry)
		}
	}
	return l.s.span / 2
}

// write writes new tokens and sets the results. It returns the time that the tokens stand for.
func (l *renewer) write(ctx context.Context, all []renewal) (began time.Duration) {
	s := l.s
	advance := func() {
		began = s.now()
		for i, r := range all {
			all[i].next = s.queue.DB.Dialect.Advance(s.layout.Column(schema.RoleLockedUntil), r.lease.First, began-r.lease.FirstAt)
		}
	}
	advance() // the later tries need tokens even if the first transaction never begins
	locked, err := l.try(ctx, all, 0, func(ctx context.Context) error { return l.renewSome(ctx, all, advance) })
	switch {
	case locked && s.stmts.LockFreeToRenew != nil:
		s.operation("renew").Failed(len(all), err).Repeat(func() bool {
			_, err = l.try(ctx, all, 1, func(ctx context.Context) error { return l.renewUnlocked(ctx, all) })
			return err == nil && allKept(all)
		})
	case s.timedOut(err): // the connection may have been silent
		_, err = l.try(ctx, all, 1, func(ctx context.Context) error { return l.renewSome(ctx, all, func() {}) })
	}
	if err == nil {
		return began
	}
	// Bisect if a row is rejected.
	s.operation("renew").Failed(len(all), err).Repeat(func() bool {
		errs := database.Bisect(s.queue.DB, len(all), err, func(from, to int) error {
			part := all[from:to]
			_, err := l.try(ctx, part, 0, func(ctx context.Context) error { return l.renewSome(ctx, part, func() {}) })
			return err
		})
		for i := range all {
			all[i].err = errs[i]
		}
		return allKept(all)
	})
	return began
}

// try is [core.writeLeased] for a renewal.
func (l *renewer) try(ctx context.Context, part []renewal, timeouts int, write func(context.Context) error) (locked bool, err error) {
	rows := make([]*row, len(part))
	for i, r := range part {
		rows[i] = r.row
	}
	if locked, err = l.s.writeLeased(ctx, rows, timeouts, write); err == nil {
		return false, nil
	}
	for i, r := range part {
		part[i].kept = false
		if driver.IsUnsure(err) {
			r.row.flight.Propose(r.next)
		}
	}
	return locked, err
}

// renewSome renews rows in one transaction. It calls first when the transaction begins.
func (l *renewer) renewSome(ctx context.Context, part []renewal, first func()) error {
	if l.s.stmts.RenewMany == nil {
		return l.s.run.run(ctx, func(ex driver.Execer) error {
			first()
			return l.renewOn(ctx, ex, pointers(part))
		})
	}
	return l.s.run.batch(ctx, func() []driver.Step {
		first()
		return []driver.Step{l.renewStep(pointers(part))}
	})
}

// renewStep renews all rows in one statement.
func (l *renewer) renewStep(part []*renewal) driver.Step {
	for _, r := range part {
		r.kept = false
	}
	e, of := renewalEntries(part)
	return l.s.step(l.s.stmts.RenewMany, e, func(n int) { of[n].kept = true })
}

// renewalEntries returns the entries of a batch statement, and the renewal of each entry.
func renewalEntries(part []*renewal) (e *entries, of []*renewal) {
	e = &entries{}
	for _, r := range part {
		e.addRow(nil, r.row)
		for len(of) < e.len() {
			of = append(of, r)
			e.nextTokens = append(e.nextTokens, r.next)
		}
	}
	return e, of
}

// renewOn renews rows on ex, one by one if there is no batch statement.
func (l *renewer) renewOn(ctx context.Context, ex driver.Execer, part []*renewal) error {
	s := l.s
	if s.stmts.RenewMany != nil {
		return ex.Batch(ctx, []driver.Step{l.renewStep(part)})
	}
	for _, r := range part {
		vs := s.valuesOf(r.row)
		vs.NextToken = r.next
		for vs.Token = range r.row.flight.Fence().Tokens {
			n, err := s.stmts.Renew.Exec(s.statementContext(ctx), ex, &vs)
			if err != nil {
				return err
			}
			admission.Restart(ctx)
			if r.kept = n > 0; r.kept {
				break
			}
		}
	}
	return nil
}

// renewUnlocked renews the rows that nobody else has locked, and sets the errors of the others. A
// batch statement would wait for a row locked by a manual FOR UPDATE or a handler's own
// transaction, and all other leases would expire with it.
func (l *renewer) renewUnlocked(ctx context.Context, all []renewal) error {
	s := l.s
	e, of := renewalEntries(pointers(all))
	return s.run.run(ctx, func(ex driver.Execer) error {
		for i := range all {
			all[i].kept = false
			all[i].err = nil
		}
		step, h := s.lockFreeStep(s.stmts.LockFreeToRenew, e)
		if err := ex.Batch(ctx, []driver.Step{step}); err != nil {
			return err
		}
		var free []*renewal
		for n, ours := range h.lockedByUs {
			if ours {
				free = append(free, of[n])
			} else {
				of[n].err = database.ErrForeign
			}
		}
		if len(free) == 0 {
			return nil
		}
		return l.renewOn(ctx, ex, free)
	})
}

// explainMiss finds out why a renewal that succeeded has not found its row. The row is lost or
// cancelled, unless it is unchanged: then the write was suppressed.
func (l *renewer) explainMiss(ctx context.Context, r *renewal) {
	s := l.s
	if r.kept || r.err != nil || r.row.standing() == inflight.Unconfirmed {
		return
	}
	there, err := s.stillClaimed(ctx, database.Primary(s.queue.DB), r.row)
	if there || err != nil {
		r.err = cmp.Or(err, ErrSuppressed)
		return
	}
	switch err := s.lossReason(ctx, r.row); {
	case errors.Is(err, settle.ErrCancelled):
		s.notifyCancelled(r.row)
	case !errors.Is(err, settle.ErrLeaseLost):
		r.err = err
	}
}

// end records the results, and notifies the handlers whose lease is lost.
func (l *renewer) end(all []renewal, began time.Duration) {
	s := l.s
	now := s.now()
	var lost []renewal
	for _, r := range all {
		notify := false
		switch {
		case r.kept:
			r.row.flight.Renewed(r.next, began, now)
		case r.err == nil:
			notify = r.row.flight.Missed()
		case errors.Is(r.err, database.ErrWaited), errors.Is(r.err, context.DeadlineExceeded):
			notify = r.row.flight.Failed(now - l.stallPatience())
		default:
			notify = r.row.flight.Failed(now - s.span)
		}
		if notify {
			lost = append(lost, r)
		}
	}
	for _, r := range lost {
		cause := lostRow(s.source, r.row.id)
		if r.err != nil {
			cause = fmt.Errorf("%w: lease expired after failed renewals: %w", cause, r.err)
		}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &r.row.Delivery, Err: cause})
	}
}

// reportUnrenewed reports rows that were not renewed. It names them if other rows succeeded.
func (l *renewer) reportUnrenewed(ctx context.Context, all []renewal) {
	s := l.s
	others := slices.ContainsFunc(all, isKept)
	var away []error
	for _, r := range all {
		if r.err == nil {
			continue
		}
		class := s.classify(r.err)
		reason := class.Reason
		switch {
		case errors.Is(r.err, ErrSuppressed):
			reason = schema.SuppressorReason(s.layout)
		case !class.Answered || class.Kind != schema.Refused && !others:
			away = append(away, r.err)
			continue
		}
		refused := &settle.RefusedError{Reason: reason, Err: fmt.Errorf("%s: renewing the lease of row %s: %w", s.source, schema.IDText(r.row.id), r.err)}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: r.row.ID, Err: refused})
	}
	switch {
	case len(away) == 0:
		l.reportRecovery()
	case ctx.Err() == nil && l.late.Begins():
		s.reg.Logger.Warn("lease renewal failed; retrying", "rows", len(away), "error", errors.Join(slices.Compact(away)...))
	}
}

// reportRecovery reports the end of an outage, once all leases are renewed or no longer need
// renewal.
func (l *renewer) reportRecovery() {
	if after := l.late.Ends(); after > 0 {
		l.s.reg.Logger.Info("lease renewal recovered", "after", after)
	}
}
