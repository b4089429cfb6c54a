package batch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const (
	// cancelRows is the number of members that are read and cancelled at a time.
	cancelRows = 1000
	// postponeBy outlasts any cancellation, including one that the service has to complete.
	postponeBy = 365 * 24 * time.Hour
	// oneWriterRows bounds a transaction that postpones members while it blocks all other writers.
	oneWriterRows = 20_000
)

// Cancel stops an open or closed batch. It cancels the waiting and running members as
// [sqlq.Queue.Cancel] does, and the child batches. The service then finishes the batch as
// [Cancelled]. Cancel returns [ErrFinished] if the batch has finished in another state.
//
// Cancel first stores the state [Cancelling] and locks the waiting members, so that only members
// that are already claimed can still start. If it fails after storing the state, or ctx ends, the
// service cancels the remaining members. On SQLite, it locks 20,000 members at a time and lets other
// writers in between, so further members of a larger batch may start.
func (b *Batch) Cancel(ctx context.Context) error {
	return b.bs.runOnPool(ctx, b.doing("cancelling"), func(ctx context.Context, s *store) error { return s.cancel(ctx, b.id) })
}

func (s *store) cancel(ctx context.Context, id string) error {
	var state State
	err := database.CommitLimited(ctx, s.db, func(tx engine.Execer) (err error) {
		state, err = s.move(ctx, tx, id, Cancelling, Open, Closed)
		return err
	})
	switch {
	case err != nil, state == Cancelled:
		return err
	case state != Cancelling:
		return settle.Permanent(ErrFinished)
	}
	_, err = s.cancelMembers(ctx, id)
	return err
}

// resumeCancel is like [store.cancelMembers], but does not search the dead members at each call. A
// cancelled batch can have to wait, for example for a child or an open transaction.
func (s *store) resumeCancel(ctx context.Context, id string) (covered []string, err error) {
	// The dead members of a call may have children, and a call has at most 10,000 members.
	large, err := s.ids(ctx, fmt.Sprintf("SELECT b.id FROM %s AS b WHERE b.id = :id AND NOT (%s) AND %s", s.batches, schema.HoldsChildren, s.hasMany()), schema.Args{"id": id})
	if err != nil {
		return nil, err
	}
	if len(large) == 0 {
		return s.cancelMembers(ctx, id)
	}
	v, _, err := s.findPending(ctx, s.examined, surveyKey{id, Cancelling})
	if err != nil {
		return nil, err
	}
	if len(v.pending) > 0 {
		return s.cancelMembers(ctx, id)
	}
	_, _, err = s.cancelDescendants(ctx, id) // the service resumes each of them
	return nil, err
}

// cancelMembers cancels the members and descendants of a batch that have not ended, and returns the batches
// that it has covered. Cancelling takes many transactions and frees workers, so it first stops the waiting
// members of all of them.
func (s *store) cancelMembers(ctx context.Context, id string) (covered []string, err error) {
	plain, calls, err := s.cancelDescendants(ctx, id)
	if err != nil {
		return nil, cmp.Or(s.cancelJobs(ctx, id, "1 = 1"), err)
	}
	first := s.leased()
	if len(plain) > 0 && !s.postpone(ctx, plain) {
		first = "NOT " + first // keep the workers busy instead
	}
	rest, err := s.cancelWaitingChildren(ctx, calls)
	for _, condition := range []string{first, "1 = 1"} {
		for _, id := range slices.Concat(plain, rest) {
			err = cmp.Or(err, s.cancelJobs(ctx, id, condition))
		}
	}
	covered = slices.Concat(plain, calls)
	for _, id := range covered {
		s.announce(database.BatchNotice{ID: id})
	}
	return covered, err
}

// cancelDescendants sets the unfinished descendants of a batch to Cancelling, a level at a time. Those are its
// child batches, and the calls of its members if it is a call itself. It returns the batches of the tree that
// are cancelling, with each before its descendants.
func (s *store) cancelDescendants(ctx context.Context, id string) (plain, calls []string, err error) {
	err = database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
		plain, calls = nil, nil
		for todo := []string{id}; len(todo) > 0; {
			level := todo[:min(len(todo), cancelRows)]
			todo = todo[len(level):]
			var allCalls []string
			among, args := s.among("", level)
			text := fmt.Sprintf("SELECT b.id, b.state, %s FROM %s AS b WHERE b.id %s", schema.HoldsChildren, s.batches, among)
			err := s.query(ctx, tx, text, args, func(rows driver.Rows) error {
				var id, state string
				var isCall bool
				err := rows.Scan(&id, &state, &isCall)
				if isCall {
					allCalls = append(allCalls, id)
				}
				switch {
				case State(state) != Cancelling:
				case isCall:
					calls = append(calls, id)
				default:
					plain = append(plain, id)
				}
				return err
			})
			if err != nil {
				return err
			}
			children, err := s.idsIn(ctx, tx, fmt.Sprintf("SELECT id FROM %s WHERE parent_id %s AND %s ORDER BY id", s.batches, among, in("state", Open, Closed, Cancelling)), args)
			for i := 0; err == nil && i < len(children); i++ {
				_, err = s.move(ctx, tx, children[i], Cancelling, Open, Closed)
			}
			if err != nil {
				return err
			}
			below, err := s.cancelCallsOf(ctx, tx, allCalls)
			if err != nil {
				return err
			}
			todo = append(append(todo, children...), below...)
		}
		return nil
	})
	return plain, calls, err
}

// leased returns the condition that a consumer has claimed the member t.
func (s *store) leased() string {
	return fmt.Sprintf("((%s > %s) IS TRUE)", s.column(schema.RoleLockedUntil), s.db.Dialect.Now(s.layout.Column(schema.RoleLockedUntil)))
}

var postponeTask = outage.Task{Name: "postponing the members of a cancelled batch", Effect: "members may start until each is cancelled", Once: true}

// postpone keeps consumers from claiming the waiting members of batches, and reports whether that
// succeeded. The cancellation continues in any case.
func (s *store) postpone(ctx context.Context, batches []string) bool {
	l := s.layout
	if !l.Has(schema.RoleRetryAfter) {
		return false
	}
	update := fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", l.Ref(), l.Q(schema.RoleRetryAfter), s.afterDelay(), l.Among(""))
	var postponed int64
	some := func(tx engine.Execer) error {
		rows, err := s.lockWaiting(ctx, tx, batches)
		if err != nil {
			return err
		}
		for chunk := range slices.Chunk(rows, schema.RowsPerStatement(s.db.Dialect, cancelRows)) {
			step, err := s.side.Step(update, schema.Args{"among": s.db.Dialect.List(chunk), "delay": postponeBy.Microseconds()})
			if err != nil {
				return err
			}
			step.ByID = true
			step.Touched = func(n int64) { postponed += n }
			if err := tx.Batch(database.StatementContext(ctx, s.db), []driver.Step{step}); err != nil {
				return err
			}
		}
		return nil
	}
	for {
		postponed = 0
		err := database.Paced(ctx, s.db, func() error { return database.CommitLimited(ctx, s.db, some) })
		if err != nil || !s.db.OneWriter || postponed < oneWriterRows {
			s.postponeCheck.Record(ctx, s.logger(ctx), postponeTask, err)
			return err == nil
		}
	}
}

// afterDelay returns the due time that is :delay microseconds from now.
func (s *store) afterDelay() string {
	return s.db.Dialect.Later(s.layout.Column(schema.RoleRetryAfter), ":delay")
}

// lockWaiting locks the waiting members of batches that are yet to be postponed, and returns their ids.
// Claims skip them from then on.
func (s *store) lockWaiting(ctx context.Context, tx engine.Execer, batches []string) (ids []any, err error) {
	waiting := fmt.Sprintf("NOT %s AND (%s > %s) IS NOT TRUE", s.leased(), s.column(schema.RoleRetryAfter), s.afterDelay())
	text := fmt.Sprintf("SELECT %s FROM %s", s.layout.Out(schema.RoleID, "t"), s.pendingIf(":id", waiting, "ASC"))
	if s.db.OneWriter {
		text += fmt.Sprintf(" LIMIT %d", oneWriterRows)
	}
	for _, batch := range batches {
		err = s.query(ctx, tx, s.unlocked(text), schema.Args{"id": batch, "delay": postponeBy.Microseconds() / 2}, func(rows driver.Rows) error {
			ids = append(ids, nil)
			return rows.Scan(&ids[len(ids)-1])
		})
		if err != nil || s.db.OneWriter && len(ids) >= oneWriterRows {
			break
		}
	}
	return ids, err
}

// cancelJobs cancels the pending members t of one batch that meet a condition.
func (s *store) cancelJobs(ctx context.Context, id, condition string) error {
	text := fmt.Sprintf("SELECT %s, %s FROM %s LIMIT %d", s.layout.Out(schema.RoleID, "t"), s.group(), s.pendingIf(":id", condition, "DESC"), cancelRows)
	for {
		byQueue := make(map[string][]string)
		err := s.query(ctx, database.Primary(s.db), text, schema.Args{"id": id}, func(rows driver.Rows) error {
			var row any
			var queue string
			err := rows.Scan(&row, &queue)
			byQueue[queue] = append(byQueue[queue], schema.IDText(row))
			return err
		})
		if err != nil {
			return err
		}
		progress := false
		failed := error(nil)
		for queue, rows := range byQueue {
			result, err := admin.Of(s.jobs.WithQueue(queue)).CancelMembers(ctx, id, rows)
			if err != nil {
				return err
			}
			progress = progress || result.Done > 0
			for _, e := range result.Errors {
				progress = progress || errors.Is(e.Err, sqlq.ErrNotFound)
				if !e.Skipped {
					failed = e.Err
				}
			}
		}
		if !progress { // the rest are FIFO members whose handlers keep running
			return failed
		}
	}
}
