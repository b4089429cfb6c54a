package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file decides what happens when the database does not apply a settlement.
//
// The rules:
//
//  1. One bad row must not fail the others. A failed group is repeated in halves until the bad rows are
//     known. After a lock wait, the rows that nobody else has locked are settled first.
//  2. The verdict matters more than its details. A rejected row is retried with a shorter cause, and then
//     with none.
//  3. A row is at fault only if the error says so, or if the row keeps failing while other writes succeed.
//     Its error is then a [settle.RefusedError]. Any other failure is the server's, and is retried.
//  4. A statement that changed no row has not settled it. A further query finds out why.
//
// For example, eight retries fail as a group, because a CHECK constraint rejects the long cause of one.
// Halving settles the other seven (rule 1), and the eighth is stored with 50 bytes of its cause (rule 2).
//
// A row that is at fault waits in one of three ways. With a lease, the runtime parks its delivery, and
// retries the settlement with backoff. Under a lock or HandleTx, that would tie up a connection, so the row
// is deferred in the table and redelivered when it is due. If the database rejects the deferral too, this
// process skips the row until a backoff has passed; see quarantine.go.

// settleFunc settles all the given rows or none of them.
type settleFunc func([]*job) error

// failedSettlement returns the group of rows whose batch has failed with err.
func (s *settler) failedSettlement(todo []*job, err error) *fallback.Group {
	return s.operation("settle").Failed(len(todo), err)
}

func allSettled(todo []*job) bool {
	return !slices.ContainsFunc(todo, func(j *job) bool { return j.s.Err != nil })
}

// settleBisecting applies rule 1 to the rows of a failed group that are still held. It settles the good
// rows, and passes each bad one to settleAlone.
func (s *settler) settleBisecting(todo []*job, group *fallback.Group, by settleFunc) {
	before := s.accepted.Load()
	var errs []error
	group.Repeat(func() bool {
		errs = database.Bisect(s.queue.DB, len(todo), group.Err, func(from, to int) error {
			err := by(todo[from:to])
			if err == nil {
				s.accepted.Add(1)
			}
			return err
		})
		// The group failed without need only if all its rows succeed now. A lost row may have been the bad one.
		return cmp.Or(errs...) == nil && len(todo) == group.Size && allSettled(todo)
	})
	for i, err := range errs {
		if err == nil {
			continue
		}
		if j := todo[i]; len(todo) > 1 && j.failedAtWrite == 0 {
			j.failedAtWrite = before + 1 // it first failed with the group, so the halves that succeeded count for rule 3
		}
		s.settleAlone(todo[i], err, by)
	}
}

// settleAlone applies rule 2 to a row that has failed alone with err. A transient error, such as a lock
// wait, does not reduce what is stored.
func (s *settler) settleAlone(j *job, err error, by settleFunc) {
	rejection := err
	for s.queue.DB.Refuses(err) && s.reduce(j) {
		if err = by([]*job{j}); err == nil {
			s.reportReduction(j, rejection)
			return
		}
	}
	s.setRejection(j, err)
}

// reportReduction logs why a settlement has stored less than its verdict asked for.
func (s *settler) reportReduction(j *job, rejection error) {
	if j.s.Err != nil || !s.reductions.Allow(time.Minute) {
		return
	}
	omitted := "part of the cause"
	switch {
	case j.s.Verdict.Action == settle.ActionRelease:
		omitted = "the refund of the attempt"
	case j.fit == fitNone:
		omitted = "the cause"
	}
	s.reg.Logger.Warn("settlement rejected; stored in a reduced form", "id", j.row.ID, "omitted", omitted, "error", rejection,
		"hint", "fix the column, constraint or trigger that the error names")
}

// reduce simplifies the next try of a settlement: first a shorter cause, then no cause, or a
// release without a refund. If nothing is left to omit, it undoes the reductions and returns false.
func (s *settler) reduce(j *job) bool {
	if s.event(j) == schema.EventRelease && j.fit == fitAll {
		j.fit = fitNone
		return true
	}
	if s.markedCause(j) != nil && j.fit != fitNone && s.stmts.StoresCause(s.event(j)) {
		j.fit++
		return true
	}
	j.fit = fitAll
	return false
}

// setRejection applies rule 3, and sets the error of a row that has failed alone. A timeout is never the
// row's fault.
//
// For example, "permission denied" usually concerns the whole table, so it is retried. But a policy or a
// trigger can raise it for one row. If another write succeeds between two failures of the row, the row is
// at fault. j.failedAtWrite remembers the count of accepted writes for that comparison.
func (s *settler) setRejection(j *job, err error) {
	r := j.row
	nextWrite := s.accepted.Load() + 1
	class := s.classify(err)
	if a := j.s.Verdict.Action; (a == settle.ActionAck || a == settle.ActionDrop) && class.Misconfigured() {
		s.unacked.add(r.id, err) // record early, because claims continue meanwhile
	}
	switch {
	case settle.IsRefused(err):
		j.s.Err = err
	case !class.Answered, errors.Is(err, database.ErrWaited):
		s.fail([]*job{j}, err)
	case class.Kind == schema.Refused || j.failedAtWrite != 0 && j.failedAtWrite < nextWrite:
		j.s.Err = &settle.RefusedError{Reason: class.Reason, Err: s.wrapError(j, err)}
	default:
		s.fail([]*job{j}, err)
		if class.Kind == schema.SetUp {
			j.s.Err = s.queue.DB.Dialect.Explain(s.source, s.wrapError(j, err))
		}
		j.failedAtWrite = nextWrite
	}
}

// conclude sets the results after a commit. A row that its statement changed is settled, and rule 4
// applies to the others.
func (s *settler) conclude(ctx context.Context, todo []*job) {
	s.concludeOn(ctx, database.Primary(s.queue.DB), todo)
}

// concludeOn is like conclude, and reads through ex.
func (s *settler) concludeOn(ctx context.Context, ex driver.Execer, todo []*job) {
	anySettled := false
	for _, j := range todo {
		j.s.Err = nil
		switch {
		case j.touched && j.row.standing() == inflight.Cancelled: // the event needed no write
			j.s.Err = cancelledRow(s.source, j.row.id)
		case j.touched:
			anySettled = true
		default:
			s.explainUntouched(ctx, ex, j)
		}
	}
	if anySettled {
		s.accepted.Add(1)
	}
}

// explainUntouched applies rule 4 to a settlement that changed no row:
//
//   - If the row is still claimed, the write was suppressed, unless it would only have stored the same cause.
//   - If an earlier try got no response and the claim has not lapsed, that try has committed.
//   - Otherwise the row was cancelled, or another consumer has it.
func (s *settler) explainUntouched(ctx context.Context, ex driver.Execer, j *job) {
	claimed, err := s.stillClaimed(ctx, ex, j.row)
	switch {
	case err != nil:
		s.fail([]*job{j}, fmt.Errorf("checking whether the row is still claimed: %w", err))
	case claimed && s.stmts.OnlyCause[s.event(j)]: // a caller's pool may count only changed rows
	case claimed:
		j.s.Err = s.suppressedError(j)
	case !j.unsure || !s.holder.ours(j.row) || j.row.standing() == inflight.Cancelled:
		j.s.Err = s.lossReason(ctx, j.row)
	default:
		j.s.Err = s.unconfirmedResult(ctx, ex, j)
	}
}

// unconfirmedResult returns the result of a settlement whose reply was lost and whose row has
// changed. Either the settlement committed or the job was cancelled, and only the job record shows
// which.
func (s *settler) unconfirmedResult(ctx context.Context, ex driver.Execer, j *job) error {
	if s.stmts.Cancelled == nil || j.s.Verdict.Action != settle.ActionAck {
		return nil
	}
	cancelled, err := s.matches(ctx, ex, s.stmts.Cancelled, j.row)
	switch {
	case err != nil:
		return s.wrapError(j, fmt.Errorf("checking whether the job was cancelled: %w", err))
	case cancelled:
		return cancelledRow(s.source, j.row.id)
	}
	return nil
}

// ErrSuppressed reports that a trigger, rule or policy has kept a statement from changing its row.
var ErrSuppressed = errors.New("the statement succeeded but left the row unchanged")

// suppressedError returns the error for a row that is still owned but was not changed.
func (s *settler) suppressedError(j *job) error {
	s.verifies.Store(true)
	return &settle.RefusedError{Reason: schema.SuppressorReason(s.layout), Err: s.wrapError(j, ErrSuppressed)}
}

// stillClaimed reports whether a row is as its claim or last renewal left it.
func (s *core) stillClaimed(ctx context.Context, ex driver.Execer, r *row) (bool, error) {
	return s.matches(ctx, ex, s.stmts.StillClaimed, r)
}

// matches is like stillClaimed with another statement, which returns a positive number for such a
// row.
func (s *core) matches(ctx context.Context, ex driver.Execer, by *schema.Statement, r *row) (bool, error) {
	vs := s.valuesOf(r)
	for vs.Token = range r.flight.Fence().Tokens {
		if found, err := s.counts(ctx, ex, by, &vs); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// counts reports whether a statement returns a positive number.
func (s *core) counts(ctx context.Context, ex driver.Execer, st *schema.Statement, vs *schema.Values) (bool, error) {
	var n int
	_, err := driver.QueryOne(s.statementContext(ctx), ex, st.SQL, st.Args(vs), &n)
	return n > 0, err
}

// deferRejected defers rows whose settlement was rejected, if retrying would tie up a connection or
// block other rows.
func (s *settler) deferRejected(ctx context.Context, todo []*job) {
	s.deferRejectedWith(ctx, s.run.run, todo)
}

func (s *settler) deferRejectedWith(ctx context.Context, run driver.Run, todo []*job) {
	for _, j := range todo {
		if err := j.s.Err; err != nil && !isDeferred(err) && s.queue.DB.Answered(err) && !isGone(err) {
			j.s.Err = s.deferRowWith(ctx, run, j.row, err)
		}
	}
}

// A change is suppressed if a trigger, rule or row-level security policy leaves the row as it was
// and the statement still succeeds.

// detectSuppression enables verification if the table may suppress a settlement. The lock forms
// call it: their commit releases the row, so a suppressed settlement must be found before that.
func (s *settler) detectSuppression(ctx context.Context) error {
	d, ok := s.queue.DB.Dialect.(schema.Suppressor)
	if !ok {
		return nil
	}
	may, err := d.Suppresses(ctx, s.queue.DB.DB, s.layout)
	if err != nil {
		return s.queue.DB.Dialect.Explain(s.source, err)
	}
	s.verifies.Store(may)
	return nil
}

// pipelines reports whether the settlements and their commit may be sent together.
func (s *settler) pipelines(todo []*job) bool { return s.inLists(todo) && !s.verifies.Load() }

// applyVerified is applyAll, but fails if a settlement left its row unchanged.
func (s *settler) applyVerified(ctx context.Context, tx driver.Execer, todo []*job) error {
	if err := s.applyAll(ctx, tx, todo); err != nil {
		return err
	}
	for _, j := range todo {
		if j.touched || s.stmts.OnlyCause[s.event(j)] {
			continue
		}
		switch claimed, err := s.stillClaimed(ctx, tx, j.row); {
		case err != nil:
			return err
		case claimed:
			return s.suppressedError(j)
		}
	}
	return nil
}

// cleanupContext returns a context for rollbacks and unlocks, which must run even if the settlement
// timed out.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), database.PingTimeout)
}

// ownedRows is the result of a statement that skips locked rows.
type ownedRows struct {
	// lockedByUs has the index of each entry whose delivery still owns its row. The value is false if another
	// session holds the row's lock.
	lockedByUs map[int]bool
}

// lockFreeStep returns the step that locks the rows that are available without waiting.
func (s *settler) lockFreeStep(st *schema.Statement, e *entries) (driver.Step, *ownedRows) {
	h := &ownedRows{lockedByUs: make(map[int]bool, e.len())}
	step := s.step(st, e, nil)
	step.Rows = func(rows driver.Rows) error {
		for rows.Next() {
			var n, locked int
			if err := rows.Scan(&n, &locked); err != nil {
				return err
			}
			h.lockedByUs[n] = locked == 1
		}
		return nil
	}
	return step, h
}

// settleUnlocked applies rule 1 after a lock wait. It settles the rows that nobody else has locked, and
// leaves the others for a retry. For example, an operator's open transaction on one row delays only that row.
func (s *settler) settleUnlocked(ctx context.Context, todo []*job, until time.Duration) {
	e := &entries{}
	for _, j := range todo {
		j.touched = false
		e.addRow(j, j.row)
	}
	var free, locked []*job
	_, err := s.write(ctx, todo, func(ctx context.Context) error {
		return s.run.run(ctx, func(ex driver.Execer) error {
			free = free[:0]
			locked = locked[:0]
			step, h := s.lockFreeStep(s.stmts.LockFree, e)
			if err := ex.Batch(ctx, []driver.Step{step}); err != nil {
				return err
			}
			for n, ours := range h.lockedByUs {
				if ours {
					e.jobs[n].unsure = false // unchanged since the claim, and the cancelled statement can no longer change it
					free = append(free, e.jobs[n])
				} else {
					locked = append(locked, e.jobs[n])
				}
			}
			if s.inLists(free) {
				return ex.Batch(ctx, s.steps(free))
			}
			return s.applyAll(ctx, ex, free)
		})
	})
	if err != nil && len(free) == 0 { // no row is at fault, because that query waits for none
		s.fail(todo, err)
		for i := 0; i < len(todo) && s.timedOut(err); i++ {
			todo[i].timeouts++
		}
		return
	}
	for _, j := range free {
		j.locked = false
	}
	for _, j := range locked {
		j.waits = true
		j.locked = true
	}
	s.fail(locked, database.ErrForeign)
	switch {
	case err != nil && s.classify(err).Waited:
		for _, j := range free {
			j.waits = true
		}
		s.failedSettlement(free, err).Repeat(func() bool {
			s.settleEach(ctx, free, until)
			return allSettled(free)
		})
	case err != nil:
		s.settleBisecting(free, s.failedSettlement(free, err), s.alone(ctx, until))
	}
	s.conclude(ctx, slices.DeleteFunc(todo, func(j *job) bool {
		return slices.Contains(locked, j) || err != nil && slices.Contains(free, j)
	}))
}

// maxWaits is the number of consecutive lock waits after which the remaining rows are left for a
// retry, because the whole table may be locked.
const maxWaits = 3

// settleEach settles rows one by one, so that a row that waits for a lock does not block the
// others.
func (s *settler) settleEach(ctx context.Context, todo []*job, until time.Duration) {
	by := s.alone(ctx, until)
	waits := 0
	for i, j := range todo {
		err := by([]*job{j})
		if err == nil {
			continue
		}
		s.settleAlone(j, err, by)
		if !j.waits || settle.IsRefused(j.s.Err) { // a trigger may raise the same error
			continue
		}
		if s.classify(err).Locked {
			j.s.Err = fmt.Errorf("%w: %w", database.ErrForeign, j.s.Err)
		}
		if waits++; waits == maxWaits {
			s.fail(todo[i+1:], err)
			return
		}
	}
}
