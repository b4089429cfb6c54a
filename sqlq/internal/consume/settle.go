package consume

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// settler applies verdicts to rows. It settles in batches, and one by one if batches are
// unsupported or a row fails.
type settler struct {
	*core
	accepted     atomic.Int64  // successful settlements and renewals
	hadRejection atomic.Bool   // a settlement was rejected, so row locks now use a savepoint
	verifies     atomic.Bool   // the table may suppress a settlement, see applyVerified
	acksRejected atomic.Bool   // the database rejects every ack
	unacked      unacked       // evidence for that from failed acks
	reductions   throttle.Gate // the warning about a settlement that stored less
}

// settleTogether settles rows in one transaction. If a row is rejected, the others are settled
// without it.
func (s *settler) settleTogether(ctx context.Context, jobs []job) {
	if len(jobs) == 0 {
		return
	}
	todo := pointers(jobs)
	var until time.Duration // when the rows need a renewal, or 0
	if limit := s.shareOf(rowsOf(todo)...).limit(1); limit > 0 {
		until = s.now() + limit
	}
	if !slices.ContainsFunc(todo, waits) {
		s.settleGroup(ctx, todo, until)
		return
	}
	late := slices.DeleteFunc(slices.Clone(todo), func(j *job) bool { return !j.waits || j.locked })
	locked := slices.DeleteFunc(slices.Clone(todo), func(j *job) bool { return !j.locked })
	if todo = slices.DeleteFunc(todo, waits); len(todo) > 0 {
		s.settleGroup(ctx, todo, until)
	}
	if len(locked) > 0 { // check again, because the lock may have belonged to an abandoned try
		s.settleUnlocked(ctx, locked, until)
	}
	slices.SortStableFunc(late, func(a, b *job) int { return a.timeouts - b.timeouts })
	s.settleEach(ctx, late, until)
}

// waits reports whether a row may have blocked its last settlement. Such rows are settled last.
func waits(j *job) bool { return j.waits }

func rowsOf(todo []*job) []*row {
	rows := make([]*row, len(todo))
	for i, j := range todo {
		rows[i] = j.row
	}
	return rows
}

// write is [core.writeLeased] for the rows of some jobs.
func (s *settler) write(ctx context.Context, todo []*job, write func(context.Context) error) (locked bool, err error) {
	timeouts := 0
	for _, j := range todo {
		timeouts = max(timeouts, j.timeouts)
	}
	return s.writeLeased(ctx, rowsOf(todo), timeouts, write)
}

func (s *settler) settleGroup(ctx context.Context, todo []*job, until time.Duration) {
	locked, err := s.write(ctx, todo, func(ctx context.Context) error { return s.settleOnce(ctx, todo) })
	switch {
	case err == nil:
		s.conclude(ctx, todo)
	case locked && s.stmts.LockFree != nil:
		for _, j := range todo {
			j.unsure = j.unsure || driver.IsUnsure(err)
		}
		s.failedSettlement(todo, err).Repeat(func() bool {
			s.settleUnlocked(ctx, slices.Clone(todo), until)
			return allSettled(todo)
		})
	case !locked && s.timedOut(err):
		s.failTimedOut(todo, err)
	default:
		s.rejectsAllAcks(ctx, err) // check early, because claims continue meanwhile
		s.settleBisecting(todo, s.failedSettlement(todo, err), s.alone(ctx, until))
	}
}

// failTimedOut fails a group that has reached its time limit. If that happens twice, one row may be at
// fault, so the rows continue one by one.
func (s *settler) failTimedOut(todo []*job, err error) {
	s.fail(todo, err)
	for _, j := range todo {
		j.timeouts++
		if len(todo) > 1 && j.timeouts > 1 {
			j.waits = true
			j.timeouts = 0
		}
	}
}

// pointers returns the addresses of a slice's elements.
func pointers[T any](of []T) []*T {
	all := make([]*T, len(of))
	for i := range of {
		all[i] = &of[i]
	}
	return all
}

// errRenewFirst ends a long series of transactions, because rows are not renewed while they are being settled.
var errRenewFirst = errors.New("postponed until the lease is renewed")

// alone settles rows in a separate transaction, unless the time until has passed.
func (s *settler) alone(ctx context.Context, until time.Duration) settleFunc {
	ctx = database.Bisecting(ctx)
	return func(todo []*job) error {
		if until > 0 && s.now() > until {
			return errRenewFirst
		}
		_, err := s.write(ctx, todo, func(ctx context.Context) error { return s.settleOnce(ctx, todo) })
		if j := todo[0]; len(todo) == 1 {
			j.waits = s.classify(err).Waited
			if errors.Is(err, database.ErrWaited) {
				j.timeouts++
			}
		}
		if err == nil {
			s.conclude(ctx, todo)
		}
		return err
	}
}

// settleOnce settles rows in one transaction.
func (s *settler) settleOnce(ctx context.Context, todo []*job) error {
	if !s.inLists(todo) {
		return s.run.run(ctx, func(ex driver.Execer) error { return s.applyAll(ctx, ex, todo) })
	}
	if done, err := s.settlePlainly(ctx, todo); done {
		return err
	}
	steps := func() []driver.Step { return s.steps(todo) }
	if d, ok := s.autocommitter(todo); ok {
		return s.queue.DB.Batch(ctx, d.Autocommit(s.queue.DB.DB), steps)
	}
	return s.run.batch(ctx, steps)
}

func (s *settler) fail(todo []*job, err error) {
	for _, j := range todo {
		j.unsure = j.unsure || driver.IsUnsure(err)
		j.s.Err = s.wrapError(j, err)
	}
}

// wrapError adds the settlement's identity to an error.
func (s *core) wrapError(j *job, err error) error {
	return fmt.Errorf("%s: %s of row %s: %w", s.source, j.s.Verdict, schema.IDText(j.row.id), err)
}

// event returns the event that applies the verdict of j.
func (s *core) event(j *job) schema.Event {
	e := schema.EventFor(j.s.Verdict, s.reg.NoDeadLetter)
	if e == schema.EventRelease && j.fit != fitAll {
		return schema.EventFree
	}
	if j.row.ordered && !s.yieldsOnDelay && j.s.Verdict.Cause != errYields {
		switch e {
		case schema.EventRetryAfter:
			return schema.EventRetryInPlace
		case schema.EventSnooze:
			return schema.EventSnoozeInPlace
		}
	}
	return e
}

// inLists reports whether the batch statements cover all of todo.
func (s *settler) inLists(todo []*job) bool {
	for _, j := range todo {
		if !s.listed(j) {
			return false
		}
	}
	return true
}

// listed reports whether a batch statement covers j, or j needs no statement.
func (s *core) listed(j *job) bool {
	e := s.event(j)
	return !s.lacksDestination(e) && !j.resetsAttempts(e) && j.s.Verdict.Cause != errSuperseded && j.s.Verdict.Event == nil && !j.row.recorder.hasLongResult() && (s.statementsFor(e).Many[e] != nil || len(s.statementsFor(e).Events[e]) == 0)
}

// lacksDestination reports whether e is a dead letter that has no dead-letter queue. It fails like a
// statement that the database rejects, so the row stays in its queue.
func (s *core) lacksDestination(e schema.Event) bool {
	return e == schema.EventDeadLetter && s.reg.DeadLetter == ""
}

// applyAll applies the verdicts, in batches where possible and individually otherwise.
func (s *settler) applyAll(ctx context.Context, ex driver.Execer, todo []*job) error {
	listed := make([]*job, 0, len(todo))
	for _, j := range todo {
		if s.listed(j) {
			listed = append(listed, j)
		} else if err := s.apply(ctx, ex, j); err != nil {
			return err
		}
	}
	if len(listed) == 0 {
		return nil
	}
	return ex.Batch(ctx, s.steps(listed))
}

// apply applies a verdict to its row and records whether the delivery still owned the row.
func (s *settler) apply(ctx context.Context, ex driver.Execer, j *job) (err error) {
	if j.s.Verdict.Event != nil {
		return s.applyCustomEvent(ctx, ex, j)
	}
	if j.s.Verdict.Cause == errSuperseded {
		if err := s.confirmSuperseded(ctx, ex, j); err != nil {
			return err
		}
	}
	r := j.row
	e := s.event(j)
	if s.lacksDestination(e) {
		return settle.ErrNoDeadLetter
	}
	vs := s.settlementValues(j, e, s.markedCause(j))
	j.touched, err = s.exec(ctx, ex, e, r, &vs)
	if errors.Is(err, ErrSuppressed) {
		return s.suppressedError(j)
	}
	if j.touched && j.resetsAttempts(e) {
		return s.resetAttempts(ctx, ex, j, e, vs)
	}
	return err
}

// settlementValues returns the arguments of the statements that apply an event to one job's row.
func (s *settler) settlementValues(j *job, e schema.Event, cause error) schema.Values {
	vs := s.valuesOf(j.row)
	vs.Delay = schema.Micros(j.s.Verdict.Delay)
	vs.Cause = s.causeOf(j, cause)
	vs.Record = j.row.recorder.values(e, j.s.Verdict)
	return vs
}

// exec runs an event's statements for a row. The first is fenced. It fails if a dead letter was
// copied but not deleted.
func (s *core) exec(ctx context.Context, ex driver.Execer, e schema.Event, r *row, vs *schema.Values) (bool, error) {
tokens:
	for vs.Token = range r.flight.Fence().Tokens {
		for i, st := range s.statementsFor(e).Events[e] {
			n, err := st.Exec(s.statementContext(ctx), ex, vs)
			if err != nil {
				return false, err
			}
			switch {
			case n > 0:
			case i == 0:
				continue tokens
			case e == schema.EventDeadLetter && len(s.layout.Statements.DeadLetter) == 0:
				return false, ErrSuppressed
			}
		}
		return true, nil
	}
	return false, nil
}

// rowGone reports whether a row has changed since its claim. Either an unconfirmed commit took
// effect, or another consumer settled the row.
func (s *core) rowGone(ctx context.Context, r *row) (bool, error) {
	vs := s.valuesOf(r)
	vs.Token = nil // a renewal may be changing it
	var n int
	_, err := driver.QueryOne(s.statementContext(ctx), database.Primary(s.queue.DB), s.stmts.Present.SQL, s.stmts.Present.Args(&vs), &n)
	if err == nil && n == 0 {
		err = s.hiddenRowsError(ctx)
	}
	return err == nil && n == 0, err
}

// releaseClaimed releases rows that were claimed but cannot be delivered, and refunds their
// attempts.
func (s *settler) releaseClaimed(ctx context.Context, rows []*row) error {
	ctx = driver.WithTimeLimit(ctx, database.CallTimeout) // replace the claim's shorter limit
	todo := make([]*job, len(rows))
	for i, r := range rows {
		one := settle.Settlement{Delivery: &r.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}
		todo[i] = &job{tries: new(tries), s: &one, row: r}
	}
	return s.settleOnce(ctx, todo)
}

// freeAll releases rows without refunding their attempts. One rejected row does not affect the
// others.
func (s *settler) freeAll(ctx context.Context, rows []*row) error {
	by := func(from, to int) error {
		return s.run.run(ctx, func(ex driver.Execer) error { return s.free(ctx, ex, rows[from:to]) })
	}
	return errors.Join(s.operation("free").Apart(len(rows), by)...)
}

// free releases rows on ex without refunding their attempts.
func (s *settler) free(ctx context.Context, ex driver.Execer, rows []*row) error {
	for _, r := range rows {
		vs := s.valuesOf(r)
		if _, err := s.exec(ctx, ex, schema.EventFree, r, &vs); err != nil {
			return err
		}
	}
	return nil
}

var (
	errNothing = errors.New("the event's first statement changed no row")
	errStays   = errors.New("the event leaves the message in its queue, so it would be redelivered; delete the row, change its group or set ProcessedAt")
)

// applyCustomEvent applies a custom event to a row and records whether the delivery still owned the
// row.
func (s *settler) applyCustomEvent(ctx context.Context, ex driver.Execer, j *job) (err error) {
	e := j.s.Verdict.Event
	d := s.queue.DB.Dialect
	texts, known := s.layout.Events[e.Name]
	if !known { // the runtime validates events first
		return fmt.Errorf("%q: %w", e.Name, settle.ErrNoEvent)
	}
	args := schema.Args{"id": d.Argument(j.row.id)}
	for name, v := range e.Args {
		if v, err = sqldriver.DefaultParameterConverter.ConvertValue(v); err != nil {
			return err
		}
		args[name] = d.Argument(v)
	}
	if j.touched, err = s.matches(ctx, ex, s.stmts.LockClaimed, j.row); err != nil || !j.touched {
		return err
	}
	vs := s.valuesOf(j.row)
	vs.Record = j.row.recorder.values(schema.EventAck, j.s.Verdict)
	if st := s.stmts.BeforeEvent; st != nil {
		if _, err := st.Exec(s.statementContext(ctx), ex, &vs); err != nil {
			return err
		}
	}
	for i, text := range texts {
		sql, values, err := schema.Bind(d, text, args)
		if err != nil {
			return err
		}
		n, err := ex.Exec(s.statementContext(ctx), sql, values...)
		if err != nil {
			return err
		}
		if i == 0 && n == 0 {
			return &settle.RefusedError{Reason: "the SQL of " + schema.EventSetting(e.Name), Err: errNothing}
		}
	}
	if st := s.stmts.AfterEvent; st != nil {
		if _, err := st.Exec(s.statementContext(ctx), ex, &vs); err != nil {
			return err
		}
	}
	if stays, err := s.matches(ctx, ex, s.stmts.StillQueued, j.row); err != nil || !stays {
		return err
	}
	return &settle.RefusedError{Reason: "the SQL of " + schema.EventSetting(e.Name), Err: errStays}
}
