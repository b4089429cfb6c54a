package admin

import (
	"context"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes the matching jobs that are enqueued during a deletion. A selected job may run before it is
// deleted, and enqueue another with the same data. The command does not use it, because it deletes only what
// its user has confirmed.

// followerRounds bounds the searches for such jobs, so that a busy queue cannot prolong the call.
const followerRounds = 3

// markEnd records the highest row id before a search in all states. It records none if ids do not increase.
func (s *selection) markEnd(ctx context.Context, e *erasure) (err error) {
	if !e.dead && s.Filter.AsOf == "" && e.l.Column(schema.RoleID).Kind == schema.KindInteger {
		s.end, err = e.asOf(ctx)
	}
	return err
}

// eraseFollowers deletes the matching rows that the table has gained since it was searched, and adds them to sum.
func (s *selection) eraseFollowers(ctx context.Context, sum sqlq.JobResult) (_ sqlq.JobResult, err error) {
	f := s.Filter
	if s.end == "" || f.ID+f.RowID+f.MessageID != "" {
		return sum, nil
	}
	// The first round runs even if nothing has matched, because a job may have enqueued another and left the
	// table before the search reached it. After a running job, the caller repeats the call anyway.
	table := s.parts[0]
	for round := 0; round < followerRounds && (round == 0 || len(table.ids) > 0) && sum.Skipped+sum.Failed == 0; round++ {
		s.after = s.end
		if table.ids, err = table.find(ctx); err != nil {
			return sum, err
		}
		table.result = sum
		table.result.Total += len(table.ids)
		err = table.eraseAll(ctx, table.ids)
		if sum = table.result; err != nil {
			return sum, err
		}
	}
	return sum, nil
}
