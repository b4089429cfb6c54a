package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/outbox/internal/dispatch"
)

// This file saves the results of records in the database. If the database rejects a record's
// result, the record moves to the unsavedQueue and the lane continues.

// saveResults saves the results of records. The caller must not use the records afterwards, because
// the unsavedQueue may own them.
func (s *session) saveResults(ctx context.Context, records []*record) {
	s.settleAll(ctx, s.confirm(ctx, records))
}

// settleAll applies the verdicts. It retries until each is saved or in the unsavedQueue, or ctx
// ends.
func (s *session) settleAll(ctx context.Context, records []*record) {
	for try := 1; len(records) > 0; try++ {
		refused, left, err := s.settle(ctx, records)
		if s.keepsFailing(try, err) {
			refused = append(refused, left...)
			left = nil
		}
		records = append(left, s.unsaved.put(refused)...)
		switch {
		case len(records) == 0:
			return
		case len(left) > 0:
			s.Box.log.report(slog.LevelWarn, "saving send results failed; retrying", len(left), left[0].idText, err)
		default:
			s.Box.log.report(slog.LevelError, "too many unsaved send results; relay paused", len(records), records[0].idText, err)
		}
		if !s.wait(ctx, try) {
			return // their leases expire
		}
	}
}

// maxStrikes is how often the database must fail a statement before a record counts as the cause.
const maxStrikes = 3

// keepsFailing reports whether the database has failed a statement maxStrikes times. Even an error that
// looks transient, such as a deadlock, may then be caused by one record, which must not block the
// others.
func (s *session) keepsFailing(try int, err error) bool {
	return try >= maxStrikes && err != nil && s.Box.db.Answered(err)
}

// settle applies the verdicts once. It returns the records whose verdict the database rejected, and
// in left those that failed for another reason.
func (s *session) settle(ctx context.Context, records []*record) (refused, left []*record, failed error) {
	batch := make([]settle.Settlement, len(records))
	for i, r := range records {
		batch[i] = settle.Settlement{Delivery: r.d, Verdict: r.verdict}
	}
	call, done := detached(ctx, defaultTimeout)
	s.c.Settle(call, batch)
	done()
	for i, r := range records {
		var refusal *settle.RefusedError
		err := batch[i].Err
		r.locked = errors.Is(err, database.ErrForeign)
		switch {
		case err == nil, errors.Is(err, settle.ErrLeaseLost), errors.Is(err, settle.ErrSessionLost), errors.Is(err, settle.ErrCancelled), settle.IsPermanent(err):
		case errors.As(err, &refusal) && refusal.PutOff: // the record will be claimed again
		case r.locked: // usually by its handler; see [Box.MarkIn]
			refused = append(refused, r)
			failed = err
		case refusal != nil, s.Box.db.Refuses(err):
			s.Box.log.report(slog.LevelError, "database rejected a send result; retrying", 1, r.idText, err)
			refused = append(refused, r)
			failed = err
		default:
			left = append(left, r)
			failed = err
		}
	}
	return refused, left, failed
}

// confirm marks the records that finish without a consumer: confirmed ones with OnConfirm or that
// are sent once, and expired ones. This must precede the ack of their side table rows. It returns records without
// those that moved to the unsavedQueue because both tables rejected the mark.
func (s *session) confirm(ctx context.Context, records []*record) []*record {
	var todo []*record
	for _, r := range records {
		if r.found && !r.marked && r.verdict.Action == settle.ActionAck {
			todo = append(todo, r)
		}
	}
	for try := 1; len(todo) > 0; try++ {
		refused, err := s.markWithFallback(ctx, todo, try)
		put := refused[:len(refused)-len(s.unsaved.put(refused))]
		records = slices.DeleteFunc(slices.Clone(records), func(r *record) bool { return slices.Contains(put, r) })
		todo = slices.DeleteFunc(todo, func(r *record) bool { return slices.Contains(put, r) || r.marked })
		if len(todo) == 0 {
			break
		}
		s.Box.log.report(slog.LevelWarn, "marking failed; retrying", len(todo), todo[0].idText, cmp.Or(err, todo[0].rejection))
		if !s.wait(ctx, try) {
			break
		}
	}
	for _, r := range todo { // the session is ending
		r.verdict = settle.Verdict{Action: settle.ActionRetry, Delay: s.pause(r.d.Attempt)}
	}
	return records
}

// markWithFallback marks records in the records table, or in the side table if the database rejects
// that. It returns the records that must move to the unsavedQueue.
func (s *session) markWithFallback(ctx context.Context, records []*record, try int) (refused []*record, err error) {
	refused, err = s.mark(ctx, records)
	if s.keepsFailing(try, err) {
		for _, r := range records {
			if !r.marked && !slices.Contains(refused, r) {
				r.rejection = err
				refused = append(refused, r)
			}
		}
	}
	return s.markInSide(ctx, refused), err
}

// errSuppressed reports a statement that succeeded but changed nothing.
var errSuppressed = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that suppresses the change"}

// mark marks records and returns those whose mark the database rejects. err is the failure of any
// other records that remain unmarked.
func (s *session) mark(ctx context.Context, records []*record) (refused []*record, err error) {
	call, done := detached(ctx, defaultTimeout)
	defer done()
	refuse := func(r *record, why error) {
		r.rejection = why
		refused = append(refused, r)
	}
	db := s.Box.db
	errs := s.Box.operation(ctx, "outbox mark").Apart(len(records), func(from, to int) error {
		some := records[from:to]
		n, err := s.markRows(call, some)
		if err != nil {
			return err
		}
		var left map[string]bool
		if n < int64(len(some)) && !s.t.marksInSide && s.Done == OnConfirm {
			if left, err = s.unmarked(call, some); err != nil {
				return err
			}
		}
		for _, r := range some {
			if r.marked = !left[r.idText]; !r.marked {
				refuse(r, errSuppressed)
			}
		}
		return nil
	})
	othersSucceeded := slices.Contains(errs, nil)
	for i, why := range errs {
		switch {
		case why == nil:
		case db.Refuses(why) || othersSucceeded && db.Answered(why):
			refuse(records[i], why)
		default:
			err = why
		}
	}
	return refused, err
}

// markInSide stores marks in the side table if the records table rejects them permanently. It
// returns the records that remain unmarked: those without this fallback, those that the side table
// rejects too, and those with a transient error such as a lock timeout.
func (s *session) markInSide(ctx context.Context, records []*record) (left []*record) {
	var permanent []*record
	if s.Done == OnConfirm && !s.t.marksInSide {
		for _, r := range records {
			if database.Classify(s.Box.db, r.rejection).Recurs() {
				permanent = append(permanent, r)
			}
		}
	}
	if len(permanent) > 0 {
		call, done := detached(ctx, defaultTimeout)
		defer done()
		errs := s.Box.operation(ctx, "outbox mark in relay table").Apart(len(permanent), func(from, to int) error {
			_, err := s.finishRows(call, permanent[from:to], ":done")
			return err
		})
		for i, r := range permanent {
			r.marked = errs[i] == nil
		}
	}
	for _, r := range records {
		what := "mark rejected; stored in the relay table instead"
		if !r.marked {
			what = "marking failed: mark rejected; retrying"
			left = append(left, r)
		}
		s.Box.log.report(slog.LevelError, what, 1, r.idText, s.Box.asRefused(r.rejection))
	}
	return left
}

// asRefused wraps the database error of one record in a [*settle.RefusedError] that names its cause.
func (b *Box) asRefused(err error) error {
	if settle.IsRefused(err) {
		return err
	}
	return &settle.RefusedError{Reason: database.Classify(b.db, err).Reason, Err: err}
}

// unmarked returns the ids of the given records that exist and have no mark.
func (s *session) unmarked(ctx context.Context, records []*record) (map[string]bool, error) {
	t := s.t.records
	args := schema.Args{}
	left := make(map[string]bool)
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND NOT (%s)", t.Out(schema.RoleID, "t"), t.Ref(), s.Box.among(t, "t", idsOf(records), args), s.t.isMarked())
	err := s.Box.store.Query(ctx, database.Primary(s.Box.db), text, args, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id)
		left[schema.IDText(id)] = true
		return err
	})
	return left, err
}

// markRows marks records with one statement, and returns the number of new marks.
func (s *session) markRows(ctx context.Context, records []*record) (int64, error) {
	switch {
	case s.Done == OnMark:
		return s.finishUnmarked(ctx, records)
	case s.t.marksInSide:
		return s.finishRows(ctx, records, ":done")
	}
	args := schema.Args{}
	return s.Box.store.Write(ctx, s.t.markRecords(s.Box.db.Dialect, s.Box.among(s.t.records, "", idsOf(records), args)), args)
}

// finishUnmarked ends the sends of records that have expired, or that are sent once and are confirmed.
// They get no mark, because a consumer would then skip the copy that the broker has.
func (s *session) finishUnmarked(ctx context.Context, records []*record) (total int64, err error) {
	byEnd := make(map[string][]*record)
	for _, r := range records {
		end := ":expired"
		if r.entry.Verdict.Action == dispatch.Sent {
			end = ":sent"
		}
		byEnd[end] = append(byEnd[end], r)
	}
	for end, some := range byEnd {
		n, err := s.finishRows(ctx, some, end)
		if total += n; err != nil {
			return total, err
		}
	}
	return total, nil
}

// finishRows sets the final state of records in the side table. It skips those that no longer wait.
func (s *session) finishRows(ctx context.Context, records []*record, end string) (int64, error) {
	args := schema.Args{"reason": nil}
	which := s.Box.among(s.t.side, "", idsOf(records), args) + andUnindexed(s.t.in(":waiting"))
	return s.Box.store.Write(ctx, s.t.finishInSide(s.Box.db.Dialect, end, which), args)
}

func idsOf(records []*record) []any {
	ids := make([]any, len(records))
	for i, r := range records {
		ids[i] = r.id
	}
	return ids
}
