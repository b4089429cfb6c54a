package admin

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes a purge keep the child jobs that their parent may still read or revive. A purge reads the table of
// children only once it has met a child.

// isChild returns a field that is 1 if the row t is a child job, and otherwise 0. column has the row's batch.
func isChild(jobs *schema.Layout, column string) string {
	batches, _ := schema.BatchTables(jobs.Name)
	return fmt.Sprintf("CASE WHEN %s IS NULL THEN 0 ELSE (SELECT count(*) FROM %s AS b WHERE b.id = %[1]s AND %[3]s) END",
		column, schema.QuotedName(schema.DialectOf(jobs), jobs.Place(), batches), schema.HoldsChildren)
}

// spareChildren adds that condition to the purge's search.
func (p *purge) spareChildren(ctx context.Context, ex driver.Execer) error {
	jobs, d := p.jobs, p.db.Dialect
	released, err := schema.IsReleased(ctx, ex, jobs)
	if err != nil {
		return err
	}
	preset := sqlq.Jobs("", "")
	final := fmt.Sprintf("COALESCE(p.%s, '')", d.Quote(schema.FirstOf(jobs.FinalState, preset.FinalState)))
	needed := fmt.Sprintf("NOT %s AND %s NOT IN ('%s', '%s')", released, final, sqlq.FinalSucceeded, sqlq.FinalDropped)
	if p.time == schema.RoleRetryAfter {
		// A purge keeps a parent that has a dead child. The child must therefore go first, once the parent
		// has been dead or cancelled for as long as dead letters are kept.
		ended := fmt.Sprintf("COALESCE(p.%s, CASE WHEN %s = '%s' THEN p.%s END)",
			d.Quote(schema.FirstOf(jobs.ProcessedAt, preset.ProcessedAt)), final, sqlq.FinalDead, jobs.Q(schema.RoleRetryAfter))
		needed += fmt.Sprintf(" AND (%s < %s) IS NOT TRUE", ended, p.cutoff())
	}
	p.spare += fmt.Sprintf(" AND (%s IS NULL OR (SELECT 1 FROM %s AS c JOIN %s AS p ON p.%s = c.job_id WHERE c.batch_id = %[1]s AND %[5]s) IS NULL)",
		p.q.batchColumn(p.l), schema.QuotedName(d, jobs.Place(), schema.ChildrenTable(jobs.Name)), jobs.Ref(), jobs.Q(schema.RoleID), needed)
	p.isChild = ""
	return nil
}
