package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file writes down what became of records. If the database refuses that of one, it goes to the shelf:
// it stays leased, so that it is not sent again, and is tried again with growing pauses, while others go on.

// conclude writes down what became of the records. They may be on the shelf then, so that nobody else is to look at them.
func (s *sending) conclude(ctx context.Context, records []*record) {
	records = s.confirm(ctx, records)
	var alone, others []*record // apart: some verdicts are settled one by one
	for _, r := range records {
		if v := r.verdict; v.Action == putOff || v.Action == settle.ActionRetry && v.Delay <= 0 {
			alone = append(alone, r)
		} else {
			others = append(others, r)
		}
	}
	s.settleAll(ctx, others)
	s.settleAll(ctx, alone)
}

// settleAll makes verdicts true, and tries again what the database did not take.
func (s *sending) settleAll(ctx context.Context, records []*record) {
	for try := 1; len(records) > 0; try++ {
		refused, left, err := s.settle(ctx, records)
		if s.insists(try, err) {
			refused, left = append(refused, left...), nil
		}
		records = append(left, s.shelf.put(refused)...)
		switch {
		case len(records) == 0:
			return
		case len(left) > 0:
			s.Box.voice.tell(slog.LevelWarn, "saving send results failed; retrying", len(left), left[0].text, err)
		default:
			s.Box.voice.tell(slog.LevelError, "too many unsaved send results; relay paused", len(records), records[0].text, err)
		}
		if !s.wait(ctx, try) {
			return // their leases end
		}
	}
}

// insists reports whether the database has given an answer a few times that may be about all it is asked, such as a deadlock: as long as
// there is one record it may be about that, and others wait behind it.
func (s *sending) insists(try int, err error) bool {
	return try >= maxStrikes && err != nil && s.Box.db.Answered(err)
}

// settle makes verdicts true, and returns the records that the database refused and those it did not answer about.
func (s *sending) settle(ctx context.Context, records []*record) (refused, left []*record, failed error) {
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
		r.locked = errors.Is(err, consume.ErrForeign)
		switch {
		case err == nil, errors.Is(err, settle.ErrLeaseLost), errors.Is(err, settle.ErrSessionLost), errors.Is(err, settle.ErrCancelled), settle.IsPermanent(err):
		case errors.As(err, &refusal) && refusal.PutOff: // it comes again
		case r.locked: // as a rule by its handler, see [Box.MarkIn]
			refused, failed = append(refused, r), err
		case refusal != nil, s.Box.db.Refuses(err):
			s.Box.voice.tell(slog.LevelError, "database rejected a send result; retrying", 1, r.text, err)
			refused, failed = append(refused, r), err
		default:
			left, failed = append(left, r), err
		}
	}
	return refused, left, failed
}

// confirm marks what is done with the broker's word alone, and what has expired, before its rows in the side table are settled. It returns the
// records without those whose mark the database refuses in both tables.
func (s *sending) confirm(ctx context.Context, records []*record) []*record {
	var todo []*record
	for _, r := range records {
		if r.found && !r.marked && r.verdict.Action == settle.ActionAck {
			todo = append(todo, r)
		}
	}
	for try := 1; len(todo) > 0; try++ {
		refused, err := s.markAnywhere(ctx, todo, try)
		put := refused[:len(refused)-len(s.shelf.put(refused))]
		records = slices.DeleteFunc(slices.Clone(records), func(r *record) bool { return slices.Contains(put, r) })
		todo = slices.DeleteFunc(todo, func(r *record) bool { return slices.Contains(put, r) || r.marked })
		if len(todo) == 0 {
			break
		}
		s.Box.voice.tell(slog.LevelWarn, "marking failed; retrying", len(todo), todo[0].text, cmp.Or(err, todo[0].refusal))
		if !s.wait(ctx, try) {
			break
		}
	}
	for _, r := range todo { // there is no time left
		r.verdict = settle.Verdict{Action: settle.ActionRetry, Delay: s.pause(r.d.Attempt)}
	}
	return records
}

// markAnywhere marks records: in their own rows, or in the side table alone if the database refuses that. It returns those that are for the
// shelf.
func (s *sending) markAnywhere(ctx context.Context, records []*record, try int) (refused []*record, err error) {
	refused, err = s.mark(ctx, records)
	if s.insists(try, err) {
		for _, r := range records {
			if !r.marked && !slices.Contains(refused, r) {
				r.refusal = err
				refused = append(refused, r)
			}
		}
	}
	return s.markBeside(ctx, refused), err
}

// errSwallowed says that the database reported no error, and that nothing has changed.
var errSwallowed = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that suppresses the change"}

// mark marks records, and returns those whose mark the database refuses. Its error is about the others
// that are not marked.
func (s *sending) mark(ctx context.Context, records []*record) (refused []*record, err error) {
	call, done := detached(ctx, defaultTimeout)
	defer done()
	refuse := func(r *record, why error) {
		r.refusal = why
		refused = append(refused, r)
	}
	db := s.Box.db
	errs := db.Apart(len(records), func(from, to int) error {
		some := records[from:to]
		n, err := s.markSome(call, some)
		if err != nil {
			return err
		}
		var left map[string]bool
		if n < int64(len(some)) && !s.t.aside && s.Done == OnConfirm {
			if left, err = s.unmarked(call, some); err != nil {
				return err
			}
		}
		for _, r := range some {
			if r.marked = !left[r.text]; !r.marked {
				refuse(r, errSwallowed)
			}
		}
		return nil
	})
	beside := slices.Contains(errs, nil)
	for i, why := range errs {
		switch {
		case why == nil:
		case db.Refuses(why) || beside && db.Answered(why):
			refuse(records[i], why)
		default:
			err = why
		}
	}
	return refused, err
}

// markBeside marks records in the side table alone, whose own rows take no mark. It returns those that have no other place, or are refused there too, and
// those whose own rows may take it later, such as after a lock.
func (s *sending) markBeside(ctx context.Context, records []*record) (left []*record) {
	var never []*record
	if s.Done == OnConfirm && !s.t.aside {
		for _, r := range records {
			if s.Box.lasts(r.refusal) {
				never = append(never, r)
			}
		}
	}
	if len(never) > 0 {
		call, done := detached(ctx, defaultTimeout)
		defer done()
		errs := s.Box.db.Apart(len(never), func(from, to int) error {
			_, err := s.endSome(call, never[from:to], ":done")
			return err
		})
		for i, r := range never {
			r.marked = errs[i] == nil
		}
	}
	for _, r := range records {
		what := "mark rejected; stored in the relay table instead"
		if !r.marked {
			what = "marking failed: mark rejected; retrying"
			left = append(left, r)
		}
		s.Box.voice.tell(slog.LevelError, what, 1, r.text, s.Box.refusal(r.refusal))
	}
	return left
}

// lasts reports whether an answer of the database stays the same until somebody changes the record, the table or a right.
func (b *Box) lasts(err error) bool {
	a, _ := b.db.Dialect.Answer(err)
	return a == schema.SetUp || b.db.Refuses(err)
}

// refusal is an answer of the database about one record, with what refused it by name.
func (b *Box) refusal(err error) error {
	if settle.IsRefused(err) {
		return err
	}
	_, reason := b.db.Dialect.Answer(err)
	return &settle.RefusedError{Reason: reason, Err: err}
}

// unmarked returns those of some records that are there and have no mark.
func (s *sending) unmarked(ctx context.Context, records []*record) (map[string]bool, error) {
	t, args, left := s.t.records, schema.Args{}, make(map[string]bool)
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND NOT (%s)", t.Out(schema.RoleID, "t"), t.Ref(), s.Box.among(t, "t", idsOf(records), args), s.t.isMarked())
	err := s.Box.store.Query(ctx, s.Box.db.DB, text, args, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id)
		left[schema.IDText(id)] = true
		return err
	})
	return left, err
}

// markSome marks records in one statement, and returns how many had no mark.
func (s *sending) markSome(ctx context.Context, records []*record) (int64, error) {
	switch {
	case s.Done == OnMark: // they have expired, and the broker may have copies
		return s.endSome(ctx, records, ":expired")
	case s.t.aside:
		return s.endSome(ctx, records, ":done")
	}
	args := schema.Args{}
	return s.Box.store.Write(ctx, s.t.markRecords(s.Box.db.Dialect, s.Box.among(s.t.records, "", idsOf(records), args)), args)
}

// endSome writes the end of records into the side table, but of those that have another by now.
func (s *sending) endSome(ctx context.Context, records []*record, end string) (int64, error) {
	args := schema.Args{"reason": nil}
	which := s.Box.among(s.t.side, "", idsOf(records), args) + also(s.t.in(":waiting"))
	return s.Box.store.Write(ctx, s.t.endAside(s.Box.db.Dialect, end, which), args)
}

func idsOf(records []*record) []any {
	ids := make([]any, len(records))
	for i, r := range records {
		ids[i] = r.id
	}
	return ids
}
