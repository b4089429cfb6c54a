package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// This file is about settlements that the database does not take: which row is at fault, whether it is the
// row at all, and what is left out of a verdict so that it goes.

// settleFunc settles rows together, or fails and settles none of them.
type settleFunc func([]*job) error

// settleApart settles rows that could not be settled together, because of err: those at fault are found, and have errors
// of their own.
func (s *settler) settleApart(todo []*job, err error, by settleFunc) {
	before := s.passed.Load()
	errs := s.queue.db.apart(len(todo), err, func(from, to int) error {
		err := by(todo[from:to])
		if err == nil {
			s.passed.Add(1)
		}
		return err
	})
	for i, err := range errs {
		if err == nil {
			continue
		}
		if r := todo[i].row; len(todo) > 1 && r.failed == 0 {
			r.failed = before + 1 // with others, and then alone
		}
		s.settleAlone(todo[i], err, by)
	}
}

// settleAlone settles a row that was refused by itself, with less beside its verdict. What may pass, such as a lock that somebody else has, costs it nothing.
func (s *settler) settleAlone(j *job, err error, by settleFunc) {
	for s.queue.db.Refuses(err) && s.reduce(j) {
		if err = by([]*job{j}); err == nil {
			return
		}
	}
	s.refused(j, err)
}

// reduce has the next try of a settlement go with less: a shorter cause, then none; a release without the attempt given
// back. It reports false, and takes that back, if nothing is left to leave out.
func (s *settler) reduce(j *job) bool {
	r := j.row
	if j.s.Verdict.Action == settle.ActionRelease && r.fit == fitAll {
		r.fit = fitNone
		return true
	}
	if j.s.Verdict.Cause != nil && r.fit != fitNone && s.texts.tells(s.event(j)) {
		r.fit++
		return true
	}
	r.fit = fitAll
	return false
}

// tells reports whether an event keeps its cause with the row.
func (t *texts) tells(e event) bool {
	for _, st := range t.events[e] {
		if st.names(paramCause) {
			return true
		}
	}
	return false
}

// refused sets the error of a row that failed by itself. A code that is usually about the whole database is believed
// the first time, and until something else goes and this row does not.
func (s *settler) refused(j *job, err error) {
	r, passed := j.row, s.passed.Load()+1
	answer, reason := s.queue.db.answer(err)
	if a := j.s.Verdict.Action; (a == settle.ActionAck || a == settle.ActionDrop) && s.ofSetUp(err) {
		s.unacked.add(r.id, err) // soon, as claims go on meanwhile
	}
	switch {
	case settle.IsRefused(err):
		j.s.Err = err
	case !s.queue.db.Answered(err):
		s.fail([]*job{j}, err)
	case answer == Refused || r.failed != 0 && r.failed < passed:
		j.s.Err = &settle.RefusedError{Reason: reason, Err: s.about(j, err)}
	default:
		s.fail([]*job{j}, err)
		if answer == SetUp {
			j.s.Err = s.queue.db.Dialect.Explain(s.source, s.about(j, err))
		}
		r.failed = passed
	}
}

// conclude takes what was touched as settled, and finds out about the rest.
func (s *settler) conclude(ctx context.Context, todo []*job) { s.concludeOn(ctx, s.queue.db.DB, todo) }

func (s *settler) concludeOn(ctx context.Context, ex Execer, todo []*job) {
	passed := false
	for _, j := range todo {
		j.s.Err = nil
		switch {
		case j.touched && j.row.cancelled: // there was nothing to be written
			j.s.Err = cancelledRow(s.source, j.row.id)
		case j.touched:
			passed = true
		default:
			s.untouched(ctx, ex, j)
		}
	}
	if passed {
		s.passed.Add(1)
	}
}

// untouched says why a settlement has found no row: it is another's by now, or it was settled before and the answer lost,
// or something keeps the database from changing it.
func (s *settler) untouched(ctx context.Context, ex Execer, j *job) {
	there, err := s.still(ctx, ex, j.row)
	switch {
	case err != nil:
		s.fail([]*job{j}, fmt.Errorf("checking whether the row is still claimed: %w", err))
	case there && s.texts.remains[s.event(j)]: // a pool of the caller's may count as touched only what has changed
	case there:
		j.s.Err = s.swallowed(j)
	case !j.row.unsure || !s.holder.ours(j.row) || j.row.cancelled:
		j.s.Err = s.parted(ctx, j.row)
	}
}

var errSwallowed = errors.New("the statement succeeded but left the row unchanged")

// swallowed is the error of a row that is still ours and was not changed.
func (s *settler) swallowed(j *job) error {
	s.verifies.Store(true)
	return &settle.RefusedError{Reason: s.layout.swallower(), Err: s.about(j, errSwallowed)}
}

// swallower names what keeps statements from changing rows, in silence.
func (l *Layout) swallower() string {
	return fmt.Sprintf("a trigger, rule or policy of table %q that suppresses changes", l.Name)
}

// still reports whether a row is as its claim, or a renewal, left it.
func (s *core) still(ctx context.Context, ex Execer, r *row) (bool, error) {
	return s.sees(ctx, ex, s.texts.still, r)
}

// sees is still by another statement, which returns a number over 0 for such a row.
func (s *core) sees(ctx context.Context, ex Execer, by *statement, r *row) (bool, error) {
	vs := s.valuesOf(r)
	for vs.token = range r.tokens {
		var n int
		if _, err := queryOne(s.bound(ctx), ex, by.sql, by.args(&vs), &n); err != nil || n > 0 {
			return n > 0, err
		}
	}
	return false, nil
}

// wasPutOff reports whether err says that its row was put off, and is nobody's now.
func wasPutOff(err error) bool {
	var r *settle.RefusedError
	return errors.As(err, &r) && r.PutOff
}

// putOffRefused puts rows off whose settlement was refused, if waiting for the database to take it would cost a
// connection or keep others from their turn.
func (s *settler) putOffRefused(ctx context.Context, todo []*job) {
	s.putOffRefusedBy(ctx, s.run.run, todo)
}

func (s *settler) putOffRefusedBy(ctx context.Context, run Run, todo []*job) {
	for _, j := range todo {
		if err := j.s.Err; err != nil && !wasPutOff(err) && s.queue.db.Answered(err) && !isGone(err) {
			j.s.Err = s.putOffBy(ctx, run, j.row, err)
		}
	}
}

// errSpoiled says whose fault it is that nothing can be committed.
var errSpoiled = errors.New("handler transaction aborted by a failed statement or a rollback; wrap statements that may fail in a savepoint")

// ackTx makes an ack true in the transaction of its handler and commits that. After an error open says that the transaction is not over, and
// refused that the settlement is at fault and not what the handler did. deferred has what the commit would look at looked at before, so that the
// transaction is still there if that fails.
func (s *settler) ackTx(ctx context.Context, tx Tx, j *job, deferred bool, after ...Step) (open, refused bool, err error) {
	if tx.Spoiled() {
		return true, false, errSpoiled
	}
	if err := s.patiently(ctx, func(ctx context.Context) error { return s.applyAll(ctx, tx, []*job{j}) }); err != nil {
		return true, s.queue.db.Answered(err), err
	}
	if !j.touched {
		there, err := s.still(ctx, tx, j.row)
		if there {
			return true, true, s.swallowed(j)
		}
		return true, false, errors.Join(errUntouched, err)
	}
	if deferred {
		if err := s.lookNow(ctx, tx); err != nil {
			return true, s.ofRow(ctx, err) || s.conflicts(err), err
		}
	}
	if err := tx.Commit(ctx, nil, after); err != nil {
		return false, s.ofRow(ctx, err) || s.conflicts(err), err
	}
	return false, false, nil
}

// conflicts reports whether a commit was refused for what others did at the same time, which is nobody's failure.
func (s *core) conflicts(err error) bool {
	return s.queue.db.Answered(err) && s.queue.db.Dialect.Again(err)
}

// lookNow has the database look at what it would look at when the transaction commits.
func (s *core) lookNow(ctx context.Context, tx Tx) error {
	if d, ok := s.queue.db.Dialect.(Server); ok && d.Immediate() != "" {
		return tx.Batch(ctx, []Step{{SQL: d.Immediate()}})
	}
	return nil
}

// ofRow reports whether a commit was refused for what became of the queue's row. The handler's own writes may be at fault as well.
func (s *core) ofRow(ctx context.Context, err error) bool {
	if !s.queue.db.Answered(err) {
		return false
	}
	ours, unclear := s.queue.db.Dialect.OfTable(s.bound(ctx), s.queue.db.DB, s.layout, err)
	return ours && unclear == nil
}

// undo frees a row whose transaction did not commit: what its handler wrote is
// gone, so the message must come again and cannot be acknowledged any more.
// If the row is not there to be freed, the transaction did commit.
func (s *settler) undo(ctx context.Context, j *job, cause error, by Run) {
	r := j.row
	r.undone = true
	vs := s.valuesOf(r)
	var touched bool
	err := by(ctx, func(ex Execer) (err error) {
		touched, err = s.exec(ctx, ex, eventFree, r, &vs)
		if err == nil && touched && j.s.Verdict.Event != nil { // which may have ended the message and left the fence as it was
			touched, err = s.sees(ctx, ex, s.texts.stays, r)
		}
		return err
	})
	switch {
	case err != nil:
		j.s.Err = fmt.Errorf("%s: row %s: commit outcome not yet known: %w", s.source, idText(r.id), errors.Join(cause, err))
	case touched:
		j.s.Err = settle.Permanent(fmt.Errorf("%s: row %s: commit failed; the handler's writes are rolled back and the message will be redelivered: %w",
			s.source, idText(r.id), errors.Join(cause, errUndone)))
	case s.holder.ours(r):
		j.s.Err = nil
	default:
		j.s.Err = lostRow(s.source, r.id)
	}
}

var errUndone = errors.New("transaction rolled back")

// errUntouched says that a handler's transaction was rolled back because its row was not there any more.
var errUntouched = errors.New("row missing at settlement; a handler must not change or delete its own row, Ack removes it")
