package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file pipelines statements, so that a transaction takes one round trip including BEGIN and COMMIT.

const (
	begin  = "BEGIN ISOLATION LEVEL READ COMMITTED"
	commit = "COMMIT"
)

// pipeline sends head and then steps in one round trip, and reads their results.
func pipeline(ctx context.Context, q querier, steps []driver.Step, head ...driver.Step) error {
	if len(steps) == 0 {
		return nil
	}
	var b pgx.Batch
	queueSteps(&b, head)
	queueSteps(&b, steps)
	results := q.SendBatch(ctx, &b)
	err := readResults(results, head, -len(head))
	if err == nil {
		err = readResults(results, steps, 0)
	}
	closed := results.Close()
	if err == nil {
		err = closed
	}
	return err
}

// autocommit runs one step without the overhead of a pipeline. An error that follows the command
// tag comes from the commit, not from the step.
func autocommit(ctx context.Context, c *pgx.Conn, s *driver.Step) error {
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
	return &driver.StepError{Err: err}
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
	step *driver.Step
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

// transact sends BEGIN, first, steps, COMMIT and after in one round trip.
func transact(ctx context.Context, c *pgx.Conn, first, steps, after []driver.Step) error {
	head := make([]driver.Step, 0, 1+len(first))
	head = append(append(head, driver.Step{SQL: begin}), first...)
	return commitSteps(ctx, c, head, steps, after)
}

// commitSteps sends head, steps, COMMIT and after in one round trip. It leaves no transaction open.
func commitSteps(ctx context.Context, c *pgx.Conn, head, steps, after []driver.Step) error {
	committed, err := tryCommit(ctx, c, head, steps, after)
	switch {
	case err == nil, committed && len(after) == 0: // the next call detects a later failure
		return nil
	case committed:
		return &driver.AfterError{Err: err}
	default:
		return errors.Join(commitError(err), rollbackAfter(c, err))
	}
}

// tryCommit is like commitSteps, but leaves the transaction open if a step fails.
func tryCommit(ctx context.Context, c *pgx.Conn, head, steps, after []driver.Step) (committed bool, err error) {
	var b pgx.Batch
	queueSteps(&b, head)
	queueSteps(&b, steps)
	b.Queue(commit)
	queueSteps(&b, after)
	results := c.SendBatch(ctx, &b)
	err = readResults(results, head, -len(head))
	if err == nil {
		err = readResults(results, steps, 0)
	}
	if err == nil {
		var tag pgconn.CommandTag
		if tag, err = results.Exec(); err == nil && tag.String() == "ROLLBACK" {
			err = pgx.ErrTxCommitRollback
		}
		committed = err == nil
	}
	if err == nil {
		err = readResults(results, after, 0)
	}
	closed := results.Close()
	if err == nil {
		err = closed
	}
	return committed, err
}

// commitError returns the error of a pipelined commit. It marks the result as unknown unless the
// transaction has certainly not committed.
func commitError(err error) error {
	refused, answered := errors.AsType[*pgconn.PgError](err)
	if errors.Is(err, pgx.ErrTxCommitRollback) || pgconn.SafeToRetry(err) || answered && rulesOutCommit(refused) {
		return err
	}
	return driver.Unsure(err)
}

// rulesOutCommit reports whether an error proves that its transaction has not committed. A shutdown may
// follow the commit, and so may the FATAL error of a pooler that has lost its server, whatever its code.
func rulesOutCommit(e *pgconn.PgError) bool {
	code := sqlState(e)
	class := (code + "  ")[:2]
	switch {
	case cmp.Or(e.SeverityUnlocalized, e.Severity) == "PANIC":
		return false
	case isFatal(e): // a transaction's timeout, a conflict, or a login that a pooler has deferred
		return class == "25" || class == "40" || class == "28" || class == "3D" || code == codeTooManyConns
	}
	return code == codeQueryCanceled || class != "57" && class != "08"
}

func queueSteps(b *pgx.Batch, steps []driver.Step) {
	for i := range steps {
		b.Queue(steps[i].SQL, steps[i].Args...)
	}
}

// readResults reads the results of steps. base is added to the index of a failed step.
func readResults(results pgx.BatchResults, steps []driver.Step, base int) error {
	for i := range steps {
		if err := readStep(results, &steps[i]); err != nil {
			return &driver.StepError{Index: max(base+i, 0), Err: err}
		}
	}
	return nil
}

func readStep(results stepResult, s *driver.Step) error {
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
	_ driver.DB   = (*pool)(nil)
	_ driver.Conn = (*conn)(nil)
	_ driver.Tx   = (*tx)(nil)
)
