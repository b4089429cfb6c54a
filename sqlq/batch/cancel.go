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
	return s.cancelMembers(ctx, id)
}

// resumeCancel is like [store.cancelMembers], but does not search the dead members at each call. A
// cancelled batch can have to wait, for example for a child or an open transaction.
func (s *store) resumeCancel(ctx context.Context, id string) error {
	large, err := s.ids(ctx, fmt.Sprintf("SELECT b.id FROM %s AS b WHERE b.id = :id AND %s", s.batches, s.hasMany()), schema.Args{"id": id})
	if err != nil {
		return err
	}
	if len(large) == 0 {
		return s.cancelMembers(ctx, id)
	}
	v, _, err := s.findPending(ctx, s.examined, surveyKey{id, Cancelling})
	if err != nil {
		return err
	}
	if len(v.pending) > 0 {
		return s.cancelMembers(ctx, id)
	}
	_, err = s.cancelDescendants(ctx, id) // the service resumes each of them
	return err
}

// cancelMembers cancels the members and descendants of a batch that have not ended. Cancelling takes
// many transactions and frees workers, so it first postpones the waiting members of all of them.
func (s *store) cancelMembers(ctx context.Context, id string) error {
	tree, err := s.cancelDescendants(ctx, id)
	if err != nil {
		tree = []string{id}
	}
	first := s.leased()
	if !s.postpone(ctx, tree) {
		first = "NOT " + first // keep the workers busy instead
	}
	for _, condition := range []string{first, "1 = 1"} {
		for _, id := range tree {
			err = cmp.Or(err, s.cancelJobs(ctx, id, condition))
		}
	}
	return err
}

// cancelDescendants sets the unfinished descendants of a batch to Cancelling. It returns their ids
// after that of the batch.
func (s *store) cancelDescendants(ctx context.Context, id string) (tree []string, err error) {
	text := fmt.Sprintf("SELECT id FROM %s WHERE parent_id = :id AND %s ORDER BY id", s.batches, in("state", Open, Closed, Cancelling))
	err = database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
		tree = []string{id}
		for i := 0; i < len(tree); i++ {
			children, err := s.idsIn(ctx, tx, text, schema.Args{"id": tree[i]})
			if err != nil {
				return err
			}
			for _, child := range children {
				state, err := s.move(ctx, tx, child, Cancelling, Open, Closed)
				if err != nil {
					return err
				}
				if state == Cancelling {
					tree = append(tree, child)
				}
			}
		}
		return nil
	})
	return tree, err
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
