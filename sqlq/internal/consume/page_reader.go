package consume

import (
	"context"
	"database/sql"
	"errors"
	"iter"
	"math"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/pick"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// pageReader implements [pick.Reader] for a session's queue. It is not safe for concurrent use.
type pageReader struct{ *claims }

func (r *row) position() pick.Position { return pick.Position{Due: r.due, ID: r.id} }

// picked describes the row to package pick.
func (r *row) picked() pick.Job {
	in := pick.Segment{Priority: r.priority, NullPriority: r.noPriority, NullDue: r.due == math.MinInt64 && nullable(r.sess.layout, schema.RoleRetryAfter)}
	return pick.Job{Segment: in, Position: r.position(), Delivery: &r.Delivery}
}

func nullable(l *schema.Layout, r schema.Role) bool { return l.Has(r) && !l.Column(r).NotNull }

// Withheld implements pick.Reader.
func (s pageReader) Withheld() []any { return s.aside() }

// Segments implements pick.Reader.
func (s pageReader) Segments(ctx context.Context) iter.Seq2[pick.Segment, error] {
	l := s.variants.Load().layout
	return func(yield func(pick.Segment, error) bool) {
		yieldLevel := func(level pick.Segment) bool {
			undated := level
			undated.NullDue = true
			return (!nullable(l, schema.RoleRetryAfter) || yield(undated, nil)) && yield(level, nil)
		}
		var level pick.Segment
		if !l.Has(schema.RolePriority) {
			yieldLevel(level)
			return
		}
		found, err := s.nextLevel(ctx, false, &level.Priority)
		for found && err == nil {
			if !yieldLevel(level) {
				return
			}
			found, err = s.nextLevel(ctx, true, &level.Priority)
		}
		if err != nil {
			yield(level, err)
		} else if nullable(l, schema.RolePriority) {
			yieldLevel(pick.Segment{NullPriority: true})
		}
	}
}

// nextLevel sets level to the queue's highest priority, or with below, to the next lower one.
func (s pageReader) nextLevel(ctx context.Context, below bool, level *int64) (found bool, err error) {
	vs := s.values()
	vs.Priority = *level
	compile := func(l *schema.Layout) (*schema.Statement, error) { return schema.NextLevel(l, below) }
	err = s.query(ctx, below, compile, &vs, func(rows driver.Rows) error {
		if found = rows.Next(); !found {
			return nil
		}
		return rows.Scan(level)
	})
	return found, err
}

// Read implements pick.Reader.
func (s pageReader) Read(ctx context.Context, page pick.Page, visit func(pick.Row) bool) error {
	window := schema.Window{NullPriority: page.NullPriority, NullDue: page.NullDue, From: page.From.ID != nil}
	q := schema.WindowQuery{Window: window, Key: page.Key, Headers: page.Headers, Listed: page.IDs != nil}
	vs := s.values()
	vs.Priority = page.Priority
	vs.Floor = page.From.Due
	vs.FloorID = page.From.ID
	vs.Limit = int64(page.Limit)
	if q.Listed {
		vs.Among = s.queue.DB.Dialect.List(page.IDs)
	}
	return s.query(ctx, q, q.Compile, &vs, func(rows driver.Rows) error {
		var row pick.Row
		var key sql.NullString
		dest := []any{&row.ID, &row.Due, &key, &row.Headers}
		for rows.Next() {
			if err := rows.Scan(dest...); err != nil {
				return err
			}
			row.Key = key.String
			if !visit(row) {
				break
			}
		}
		return nil
	})
}

// query runs a read-only statement, which it compiles once per name.
func (s pageReader) query(ctx context.Context, name any, compile func(*schema.Layout) (*schema.Statement, error), vs *schema.Values, read func(driver.Rows) error) (err error) {
	if err := stopError(ctx, s.stopped); err != nil {
		return err
	}
	by := s.variants.Load()
	st := by.scans[name]
	if st == nil {
		if st, err = compile(by.layout); err != nil {
			return err
		}
		by.scans[name] = st
	}
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	if !s.queue.DB.OneWriter {
		return s.run.batch(ctx, func() []driver.Step { return []driver.Step{{SQL: st.SQL, Args: st.Args(vs), Walk: true, Rows: read}} })
	}
	rows, err := s.queue.DB.DB.Query(s.statementContext(ctx), st.SQL, st.Args(vs)...) // without the write lock
	if err != nil {
		return err
	}
	return errors.Join(read(rows), rows.Err(), rows.Close())
}
