package admin

import (
	"context"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the matching jobs that are enqueued during a deletion. A selected job may run before it is
// deleted, and enqueue another with the same data. A deletion is complete only if its last search finds none.

// followerRounds bounds how often Go code deletes such jobs, so that a busy queue cannot prolong the call. The
// command deletes none, because its user has not confirmed them.
const followerRounds = 3

// errFollower is the outcome of a job that the last search has found.
var errFollower = followerError{}

type followerError struct{}

func (followerError) Error() string {
	return "it was enqueued after the jobs were selected; repeat the deletion"
}

func (followerError) Unwrap() error { return sqlq.ErrInFlight }

// markEnd records where the next search for followers begins. If ids do not increase, it reads the whole table.
func (s *selection) markEnd(ctx context.Context, e *erasure) (err error) {
	if e.dead || s.Filter.AsOf != "" {
		return nil
	}
	s.hasFollowers = s.Filter.ID+s.Filter.RowID+s.Filter.MessageID == ""
	if e.l.Column(schema.RoleID).Kind == schema.KindInteger {
		s.end, err = e.asOf(ctx)
	}
	return err
}

// eraseFollowers deletes the matching rows that the table has gained since it was searched, in at most the given
// number of rounds. It adds them to sum, and those that it leaves count as skipped.
func (s *selection) eraseFollowers(ctx context.Context, sum sqlq.JobResult, rounds int) (_ sqlq.JobResult, err error) {
	if !s.hasFollowers {
		return sum, nil
	}
	// The first search runs even if nothing has matched, because a job may have enqueued another and left the
	// table before the search reached it. After a running job, the caller repeats the call anyway.
	table := s.parts[0]
	for round := 0; sum.Skipped+sum.Failed == 0; round++ {
		s.after = s.end
		if table.ids, err = table.find(ctx); err != nil {
			return sum, err
		}
		if len(table.ids) == 0 {
			break
		}
		table.result = sum
		if round < rounds {
			table.result.Total += len(table.ids)
			if err = table.eraseAll(ctx, table.ids); err == nil {
				err = table.concludeChildren(ctx)
			}
		} else {
			err = table.leaveFollowers(ctx)
		}
		if sum = table.result; err != nil || round == rounds {
			break
		}
	}
	return sum, err
}

// leaveFollowers counts the selected rows as skipped, except those that the deletion would spare anyway.
func (p *selectedRows) leaveFollowers(ctx context.Context) error {
	rows, err := p.describe(ctx, p.ids)
	for _, row := range rows {
		if p.stateOf(row) == sqlq.JobRunning || p.spares(row) == nil {
			p.result.Total++
			p.record(schema.IDText(row.ID), errFollower)
		}
	}
	return p.failed("reading the jobs to delete", err)
}
