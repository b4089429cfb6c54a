package batch

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file cancels child jobs. The transaction that cancels a job sets the batches of its calls to Cancelling, and
// the service continues from there; see [store.cancelDescendants]. The sweep finds the children of a job that has
// ended in any other way.

const (
	// maxAncestors bounds the search for a cancelled ancestor, so that a long chain costs the same at each link. A
	// cancellation from further above arrives in one pass.
	maxAncestors = 100
	// cancelledPerCommit is how many waiting children one transaction cancels.
	cancelledPerCommit = 5000
)

// fieldOf returns a column of the job with the given id. A scalar subquery makes the server look up each job by its
// id, whatever the size of the table.
func (s *store) fieldOf(r schema.Role, job string) string {
	return fmt.Sprintf("(SELECT %s FROM %s AS t WHERE %s = %s)", s.column(r), s.layout.Ref(), s.column(schema.RoleID), job)
}

// belowCancelled returns a query for the batches of children that have a cancelled ancestor. It searches those whose
// link c meets a condition.
func (s *store) belowCancelled(condition string) string {
	return fmt.Sprintf("WITH RECURSIVE ancestors (batch_id, job_id, depth) AS (SELECT c.batch_id, c.job_id, 1 FROM %[1]s AS c WHERE %[2]s "+
		"UNION ALL SELECT a.batch_id, c.job_id, a.depth + 1 FROM ancestors AS a JOIN %[1]s AS c ON c.batch_id = %[3]s WHERE a.depth < %[4]d) "+
		"SELECT DISTINCT a.batch_id FROM ancestors AS a WHERE %[5]s = '%[6]s'",
		s.children, condition, s.fieldOf(schema.RoleBatch, "a.job_id"), maxAncestors, s.fieldOf(schema.RoleFinalState, "a.job_id"), sqlq.FinalCancelled)
}

// findOrphans returns those of the batches whose children nobody waits for: their parent has completed or is gone, or
// it is dead and has a cancelled ancestor. The children of any other dead job continue, because it may be resumed.
func (s *store) findOrphans(ctx context.Context, batches []string) ([]string, error) {
	if err := s.checkChildrenTable(ctx); err != nil || len(batches) == 0 {
		return nil, err
	}
	among, args := s.among("c.batch_id", batches)
	unfinished := exists(s.parentOf() + " AND p." + s.layout.Q(schema.RoleProcessedAt) + " IS NULL")
	isDead := fmt.Sprintf("%s AND %s = '%s'", among, s.fieldOf(schema.RoleFinalState, "c.job_id"), sqlq.FinalDead)
	ended, err := s.ids(ctx, fmt.Sprintf("SELECT c.batch_id FROM %s AS c WHERE %s AND NOT (%s)", s.children, among, unfinished), args)
	if err != nil {
		return nil, err
	}
	belowDead, err := s.ids(ctx, s.belowCancelled(isDead), args)
	return append(ended, belowDead...), err
}

// cancelOrphan begins to cancel a result of findOrphans. The parent stays locked until the batch is cancelling. A
// resume therefore either prevents the cancellation, or follows it and revives the children.
func (s *store) cancelOrphan(ctx context.Context, batch string) error {
	err := database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
		job, err := s.parentJob(ctx, tx, batch)
		if err != nil || job == "" {
			return err
		}
		hasCompleted, isDead, err := s.admin.LockParent(ctx, tx, job)
		if err != nil || !hasCompleted && !isDead {
			return err
		}
		if isDead {
			if below, err := s.idsIn(ctx, tx, s.belowCancelled("c.batch_id = :id"), schema.Args{"id": batch}); len(below) == 0 {
				return err
			}
		}
		_, err = s.move(ctx, tx, batch, Cancelling, Closed)
		return err
	})
	signal(s.cancels)
	return err
}

// cancelCallsOf sets the closed batches of the unfinished members of batches to Cancelling, and returns all
// their batches.
func (s *store) cancelCallsOf(ctx context.Context, tx engine.Execer, batches []string) ([]string, error) {
	if len(batches) == 0 || !s.child.checked.Load() { // the cancellation of each member then reaches its children
		return nil, nil
	}
	among, args := s.among("", batches)
	parents, err := s.memberIDs(ctx, tx, fmt.Sprintf("%s AND %s IS NULL AND %s", s.membersWhere("", among),
		s.column(schema.RoleProcessedAt), schema.HasChildren(s.column(schema.RoleSteps))), args)
	if err != nil {
		return nil, err
	}
	return s.admin.CancelCalls(ctx, tx, parents)
}

// memberIDs returns the ids of the rows t that from selects.
func (s *store) memberIDs(ctx context.Context, tx engine.Execer, from string, args schema.Args) (ids []any, err error) {
	err = s.query(ctx, tx, "SELECT "+s.layout.Out(schema.RoleID, "t")+" FROM "+from, args, func(rows driver.Rows) error {
		ids = append(ids, nil)
		return rows.Scan(&ids[len(ids)-1])
	})
	return ids, err
}

// cancelWaitingChildren cancels the waiting members of many batches together, and returns the batches that still have
// a pending member. Unlike the members of other batches, children are not postponed first, because a resume needs
// their due times.
func (s *store) cancelWaitingChildren(ctx context.Context, batches []string) (rest []string, err error) {
	waiting := fmt.Sprintf(" AND %s IS NULL AND NOT %s AND %s", s.column(schema.RoleProcessedAt), s.leased(), s.live())
	if s.layout.Has(schema.RoleUnique) { // a handler has added such a member, and its key needs further statements
		waiting += " AND " + s.column(schema.RoleUnique) + " IS NULL"
	}
	for page := range slices.Chunk(batches, cancelRows) {
		among, args := s.among("", page)
		from := s.unlocked(fmt.Sprintf("%s%s LIMIT %d", s.membersWhere("", among), waiting, cancelledPerCommit))
		for cancelled := int64(cancelledPerCommit); cancelled == cancelledPerCommit && err == nil; {
			err = database.Paced(ctx, s.db, func() error {
				return database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
					ids, err := s.memberIDs(ctx, tx, from, args)
					if err == nil {
						cancelled, err = s.admin.CancelLocked(ctx, tx, ids)
					}
					return err
				})
			})
		}
	}
	for page := range slices.Chunk(batches, cancelRows) {
		if err != nil {
			break
		}
		among, args := s.among("b.id", page)
		var more []string
		more, err = s.idsIn(ctx, database.Primary(s.db), fmt.Sprintf("SELECT b.id FROM %s AS b WHERE %s AND %s", s.batches, among, exists(s.pending("b.id"))), args)
		rest = append(rest, more...)
	}
	if err != nil { // a row that the database rejects must not keep the others from being cancelled
		return batches, err
	}
	slices.Sort(rest)
	return rest, nil
}

// awaitsCancellation reports whether a job is a pending member of a batch that is being cancelled.
func (s *store) awaitsCancellation(ctx context.Context, tx engine.Execer, job string) (bool, error) {
	text := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s AND %s IS NULL AND %s AND (SELECT b.state FROM %s AS b WHERE b.id = %s) = '%s'",
		s.layout.Ref(), s.layout.Among("t"), s.column(schema.RoleProcessedAt), s.live(), s.batches, s.column(schema.RoleBatch), Cancelling)
	return s.queryRow(ctx, tx, text, schema.Args{"among": s.db.Dialect.List(s.layout.ParseIDs([]string{job}))}, new(int))
}
