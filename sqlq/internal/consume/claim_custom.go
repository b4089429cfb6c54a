package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

var errDryRun = errors.New("dry run")

// checkClaimShape runs a custom claim with a limit of zero, in a transaction that it rolls back. It
// rejects an unknown shape, and notes what the claim omits.
func (s *core) checkClaimShape(ctx context.Context) error {
	q := s.queue
	l := s.layout
	claim := s.stmts.Claim
	if l.Statements.Claim == "" {
		return nil
	}
	var names []string
	known := false
	err := database.TransactLimited(ctx, q.DB, q.DB.DB, func(ex driver.Execer) error {
		vs := s.values()
		rows, err := ex.Query(database.StatementContext(ctx, q.DB), claim.SQL, claim.Args(&vs)...)
		if err != nil {
			return err
		}
		names, known = schema.ResultColumns(rows)
		if err := errors.Join(rows.Err(), rows.Close()); err != nil {
			return err
		}
		return errDryRun
	})
	full, short := schema.ClaimShapes(l)
	n := len(names)
	s.omitsExpiry = l.Has(schema.RoleExpiresAt) && n < len(full)
	switch {
	case !l.Has(schema.RoleSnoozes) || !known:
	case n == len(full)+1 && strings.EqualFold(names[n-1], l.Snoozes):
		n--
	default:
		s.uncountedSnoozes = fmt.Errorf("%s: Statements.Claim does not return column %q, so Delivery.Snoozes stays 0; return %s, %[2]s, in this order",
			q.Name, l.Snoozes, strings.Join(full, ", "))
	}
	switch {
	case !errors.Is(err, errDryRun) && q.DB.Refuses(err): // it ignores :limit and met a bad row, which claims deal with
		return nil
	case !errors.Is(err, errDryRun):
		return q.DB.Dialect.Explain(q.Name, fmt.Errorf("checking Statements.Claim: %w", err))
	case !known, n == len(full):
		return nil
	case n != len(short):
		want := strconv.Itoa(len(full))
		if len(short) < len(full) {
			want += fmt.Sprintf(" (or the first %d)", len(short))
		}
		return schema.ConfigError(q.Name, "Statements.Claim", fmt.Sprintf("returns %d columns, expected %s", n, want), "return "+strings.Join(full, ", ")+", in this order")
	}
	return nil
}

// A custom claim accepts a limit but no list of ids. A bad row is therefore identified by testing
// whether the statement succeeds without it.

// maxTrials is the most rows that are tested.
const maxTrials = 64

// claimFewer claims the rows ahead of the bad row after a claim of n rows failed with cause. Once
// the bad row is first, it is deferred.
func (s *claims) claimFewer(ctx context.Context, n int, in scope, cause error) ([]*row, error) {
	for ; n > 1; n /= 2 {
		var rows []*row
		var err error
		s.failedClaim(n, cause).Repeat(func() bool {
			rows, err = s.tryClaim(ctx, n/2, in)
			return err == nil
		})
		if err == nil || !s.queue.DB.Answered(err) {
			return rows, err
		}
		cause = err
	}
	ids, err := s.peek(ctx, in, maxTrials, false)
	for _, id := range ids {
		if s.blocks(ctx, id) {
			s.skipRow(ctx, id, cause, true)
			return nil, nil
		}
	}
	return nil, errors.Join(cause, err)
}

// blocks reports whether the custom claim succeeds without the row. The test is rolled back.
func (s *claims) blocks(ctx context.Context, id any) bool {
	call, cancel := s.callContext(ctx)
	defer cancel()
	errGoes := errors.New("the claim goes without the row")
	err := database.TransactLimited(call, s.queue.DB, s.queue.DB.DB, func(ex driver.Execer) error {
		vs := s.values()
		vs.ID = id
		vs.Limit = 1
		vs.Delay = schema.Micros(maxPause)
		if n, err := s.stmts.DeferUnclaimed.Exec(s.statementContext(call), ex, &vs); err != nil || n == 0 {
			return cmp.Or[error](err, errClaimSuppressed)
		}
		var rows []*row
		vs.Delay = 0
		if err := ex.Batch(s.statementContext(call), []driver.Step{s.claimStep(s.stmts.Claim, &vs, &rows, schema.NewScanner(s.layout))}); err != nil {
			return err
		}
		return errGoes
	})
	return errors.Is(err, errGoes)
}
