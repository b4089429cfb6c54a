package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file sends together what goes together: a transaction of several statements is one round trip, its begin and its commit included.

const (
	begin  = "BEGIN ISOLATION LEVEL READ COMMITTED"
	commit = "COMMIT"
)

// together sends steps at once, behind those of head, and reads what comes back.
func together(ctx context.Context, q querier, steps []engine.Step, head ...engine.Step) error {
	if len(steps) == 0 {
		return nil
	}
	var b pgx.Batch
	queue(&b, head)
	queue(&b, steps)
	results := q.SendBatch(ctx, &b)
	err := read(results, head, -len(head))
	if err == nil {
		err = read(results, steps, 0)
	}
	if closed := results.Close(); err == nil {
		err = closed
	}
	return err
}

// autocommit is together for one step, without the cost of a pipeline. An error that follows the
// command tag is that of the commit, and not of the step.
func autocommit(ctx context.Context, c *pgx.Conn, s *engine.Step) error {
	result := singleResult{ctx: ctx, conn: c, step: s}
	err := readStep(&result, s)
	if err == nil {
		return nil
	}
	if result.rows != nil {
		result.tag = result.rows.CommandTag()
	}
	if result.tag.String() != "" {
		return err
	}
	return &engine.StepError{Err: err}
}

// stepResult is the part of pgx.BatchResults that reads one step.
type stepResult interface {
	Exec() (pgconn.CommandTag, error)
	Query() (pgx.Rows, error)
}

// singleResult runs a step when its result is read.
type singleResult struct {
	ctx  context.Context
	conn *pgx.Conn
	step *engine.Step
	tag  pgconn.CommandTag
	rows pgx.Rows
}

func (r *singleResult) Exec() (_ pgconn.CommandTag, err error) {
	r.tag, err = r.conn.Exec(r.ctx, r.step.SQL, r.step.Args...)
	return r.tag, err
}

func (r *singleResult) Query() (_ pgx.Rows, err error) {
	r.rows, err = r.conn.Query(r.ctx, r.step.SQL, r.step.Args...)
	return r.rows, err
}

// transact is a transaction of its own in one round trip: begin, steps, commit, and what comes after.
func transact(ctx context.Context, c *pgx.Conn, first, steps, after []engine.Step) error {
	head := make([]engine.Step, 0, 1+len(first))
	head = append(append(head, engine.Step{SQL: begin}), first...)
	return finish(ctx, c, head, steps, after)
}

// finish runs steps, commits, and runs what comes after, in one round trip. No transaction is open afterwards.
func finish(ctx context.Context, c *pgx.Conn, head, steps, after []engine.Step) error {
	committed, err := attempt(ctx, c, head, steps, after)
	switch {
	case err == nil, committed && len(after) == 0: // what broke after the commit, the next call finds
		return nil
	case committed:
		return &engine.AfterError{Err: err}
	default:
		return errors.Join(commitError(err), tidy(c, err))
	}
}

// attempt is finish without an end to what a step that fails leaves open.
func attempt(ctx context.Context, c *pgx.Conn, head, steps, after []engine.Step) (committed bool, err error) {
	var b pgx.Batch
	queue(&b, head)
	queue(&b, steps)
	b.Queue(commit)
	queue(&b, after)
	results := c.SendBatch(ctx, &b)
	err = read(results, head, -len(head))
	if err == nil {
		err = read(results, steps, 0)
	}
	if err == nil {
		var tag pgconn.CommandTag
		if tag, err = results.Exec(); err == nil && tag.String() == "ROLLBACK" {
			err = pgx.ErrTxCommitRollback
		}
		committed = err == nil
	}
	if err == nil {
		err = read(results, after, 0)
	}
	if closed := results.Close(); err == nil {
		err = closed
	}
	return committed, err
}

// commitError is what is known of a commit that was sent with others and ended with err.
func commitError(err error) error {
	var refused *pgconn.PgError // the class 57 is about servers that stop, which may be after the commit
	switch {
	case errors.Is(err, pgx.ErrTxCommitRollback), pgconn.SafeToRetry(err):
		return err
	case errors.As(err, &refused) && refused.SeverityUnlocalized != "PANIC" && (refused.Code == cancelled || refused.Code[:2] != "57" && refused.Code[:2] != "08"):
		return err // the server says so itself
	default:
		return engine.Unsure(err)
	}
}

func queue(b *pgx.Batch, steps []engine.Step) {
	for i := range steps {
		b.Queue(steps[i].SQL, steps[i].Args...)
	}
}

// read takes the results of steps. base is added to the index of the one that fails.
func read(results pgx.BatchResults, steps []engine.Step, base int) error {
	for i := range steps {
		if err := readStep(results, &steps[i]); err != nil {
			return &engine.StepError{Index: max(base+i, 0), Err: err}
		}
	}
	return nil
}

func readStep(results stepResult, s *engine.Step) error {
	if s.Rows == nil {
		tag, err := results.Exec()
		if err == nil && s.Touched != nil {
			s.Touched(tag.RowsAffected())
		}
		return err
	}
	r, err := results.Query()
	if err != nil {
		return err
	}
	err = s.Rows(rows{r})
	r.Close()
	if failed := r.Err(); failed != nil {
		return failed
	}
	if err != nil {
		return fmt.Errorf("reading the result: %w", err)
	}
	if s.Touched != nil {
		s.Touched(r.CommandTag().RowsAffected())
	}
	return nil
}

var (
	_ engine.DB   = (*pool)(nil)
	_ engine.Conn = (*conn)(nil)
	_ engine.Tx   = (*tx)(nil)
)
