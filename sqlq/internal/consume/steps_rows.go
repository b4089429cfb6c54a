package consume

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/steprows"
)

// This file reads and writes the rows of a long workflow in the table of steps.

// recheckStepRows is the longest time until a consumer notices that the table was created or granted.
const recheckStepRows = time.Second

// stepRowsCheck caches whether a session can use the table of steps. A usable table is checked again only after a
// statement on it has failed.
type stepRowsCheck struct {
	loading database.SharedLoad
	last    atomic.Pointer[stepRowsVerdict]
}

type stepRowsVerdict struct {
	unusable error
	at       time.Time
}

// current returns the cached verdict, or nil.
func (c *stepRowsCheck) current() *stepRowsVerdict {
	if v := c.last.Load(); v != nil && (v.unusable == nil || time.Since(v.at) < recheckStepRows) {
		return v
	}
	return nil
}

func (s *core) stepRows() *steprows.Table {
	return steprows.Of(s.queue.DB, s.layout.Place(), s.layout.Name)
}

// CheckRows implements [steplog.Store].
func (st *stepStore) CheckRows(ctx context.Context) error {
	s := st.r.sess
	// The sweep finds a job by the text of its id, and would take the job for deleted if that is another id.
	job := schema.IDText(st.r.id)
	if id, err := schema.ParseID(s.layout, job); err != nil || schema.MapKey(id) != schema.MapKey(st.r.id) || job == "" || len(job) > steprows.MaxJobID {
		return fmt.Errorf("%w: it cannot hold the id %.40q; use ids of the column's own type, with at most %d bytes", errors.ErrUnsupported, job, steprows.MaxJobID)
	}
	ctx = s.background.Replace(ctx)
	db, check := s.queue.DB, &s.stepRowsCheck
	defer check.loading.Join(ctx, db, db.DB, func() bool { return check.current() != nil })()
	verdict := check.current()
	if verdict == nil {
		unusable, err := s.stepRows().Check(ctx, db.DB, steprows.Select, steprows.Insert, steprows.Delete)
		if err != nil {
			return st.explain(err)
		}
		verdict = &stepRowsVerdict{unusable, time.Now()}
		check.last.Store(verdict)
	}
	if verdict.unusable != nil {
		return fmt.Errorf("%w: %w", errors.ErrUnsupported, verdict.unusable)
	}
	return nil
}

// LoadRows implements [steplog.Store].
func (st *stepStore) LoadRows(ctx context.Context, rowsID string) ([][]byte, error) {
	s := st.r.sess
	entries, err := s.stepRows().Load(s.background.Replace(ctx), database.Primary(s.queue.DB), steprows.Set{Job: schema.IDText(st.r.id), ID: rowsID}, nil)
	if err != nil {
		return nil, st.explain(s.stepRowsFailed(err))
	}
	return entries, nil
}

// stepRowsFailed returns the error for a statement on the table of steps.
func (s *core) stepRowsFailed(err error) error {
	if err == nil {
		return nil
	}
	if s.queue.DB.Answered(err) { // the table or a privilege may be gone
		s.stepRowsCheck.last.Store(nil)
	}
	return fmt.Errorf("in the table of steps: %w", err)
}

// takeSignal returns the statement that deletes the row of a signal which a job has read.
func (s *core) takeSignal(row string) (take driver.Step, err error) {
	l := s.layout
	id, err := schema.ParseID(l, row)
	if err != nil {
		return take, err
	}
	take.ByID = true
	take.SQL, take.Args, err = schema.Bind(s.queue.DB.Dialect,
		fmt.Sprintf("DELETE FROM %s WHERE %s = %s", l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id")), schema.Args{"id": id})
	return take, err
}

// apply runs an update of the column in tx, or in a durable transaction if tx is nil. It runs the changes only if
// the update has found its job, which is then locked. A repetition after a lost reply therefore changes nothing.
func (st *stepStore) apply(ctx context.Context, tx driver.Execer, update *schema.Statement, vs *schema.Values, changes rowChanges) (written bool, err error) {
	s := st.r.sess
	column := writeStepsOne(update, vs, &written)
	if len(changes.steps) == 0 {
		err = st.run(ctx, tx, column)
		return written && err == nil, err
	}
	both := func(tx driver.Execer) error {
		if err := st.run(ctx, tx, column); err != nil || !written {
			return err
		}
		return s.stepRowsFailed(st.run(ctx, tx, changes.steps...))
	}
	switch {
	case tx != nil:
		err = both(tx)
	case changes.large: // its statements together might exceed MySQL's packet limit
		err = database.CommitLimited(ctx, s.queue.DB, both)
	default:
		err = s.commitWithRows(ctx, func() []driver.Step { return []driver.Step{column} }, func() []driver.Step {
			if !written {
				return nil
			}
			return changes.steps
		})
	}
	return written && err == nil, err
}

// rowChanges has the statements that follow the update of the column.
type rowChanges struct {
	steps []driver.Step
	large bool // the write is too large to share a transaction
}

func (st *stepStore) rowChangesOf(w *steplog.Write) (changes rowChanges, err error) {
	s := st.r.sess
	changes.large = w.Size() > database.MaxSharedCall
	changes.steps, err = s.stepRows().Changes(schema.IDText(st.r.id), w)
	if err != nil || w.Taken == "" {
		return changes, err
	}
	take, err := s.takeSignal(w.Taken)
	changes.steps = append(changes.steps, take)
	return changes, err
}

// commitWithRows runs a durable transaction that updates columns, and then changes the rows of the jobs that it
// has found.
func (s *core) commitWithRows(ctx context.Context, columns, rows func() []driver.Step) error {
	inRows := false
	err := database.CommitTwoBatches(ctx, s.queue.DB, func() []driver.Step {
		inRows = false
		return columns()
	}, func() []driver.Step {
		inRows = true
		return rows()
	})
	if inRows {
		return s.stepRowsFailed(err)
	}
	return err
}
