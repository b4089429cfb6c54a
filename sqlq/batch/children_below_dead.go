package batch

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// cancelBelowDead begins to cancel the children of each dead job that has a cancelled ancestor. A cancellation
// otherwise descends from each cancelled job to its children, and a dead job is never cancelled.
func (s *store) cancelBelowDead(ctx context.Context) error {
	// Scalar subqueries make the server look up each job by its id, whatever the size of the table.
	of := func(r schema.Role, job string) string {
		return fmt.Sprintf("(SELECT %s FROM %s AS t WHERE %s = %s)", s.column(r), s.layout.Ref(), s.column(schema.RoleID), job)
	}
	text := fmt.Sprintf("WITH RECURSIVE ancestors (batch_id, job_id) AS ("+
		"SELECT c.batch_id, c.job_id FROM %[1]s AS b JOIN %[2]s AS c ON c.batch_id = b.id WHERE b.state = '%[3]s' AND %[4]s = '%[5]s' "+
		"UNION SELECT a.batch_id, c.job_id FROM ancestors AS a JOIN %[2]s AS c ON c.batch_id = %[6]s) "+
		"SELECT DISTINCT a.batch_id FROM ancestors AS a WHERE %[7]s = '%[8]s'",
		s.batches, s.children, Closed, of(schema.RoleFinalState, "c.job_id"), sqlq.FinalDead,
		of(schema.RoleBatch, "a.job_id"), of(schema.RoleFinalState, "a.job_id"), sqlq.FinalCancelled)
	poll, end := database.Admit(ctx, s.db, admission.Poll, s.Name(), callTimeout)
	ids, err := s.ids(poll, text, schema.Args{})
	end()
	isDead := s.unlocked(fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s = :job AND %s = '%s'",
		s.layout.Ref(), s.column(schema.RoleID), s.column(schema.RoleFinalState), sqlq.FinalDead))
	for i := 0; err == nil && i < len(ids); i++ {
		// The dead job stays locked until the batch is cancelling, for the same reason as in cancelOrphans.
		err = database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
			var job int64
			if found, err := s.queryRow(ctx, tx, "SELECT job_id FROM "+s.children+" WHERE batch_id = :id", schema.Args{"id": ids[i]}, &job); !found {
				return err
			}
			if locked, err := s.queryRow(ctx, tx, isDead, schema.Args{"job": job}, new(int)); !locked {
				return err
			}
			_, err := s.move(ctx, tx, ids[i], Cancelling, Closed)
			return err
		})
	}
	return err
}
