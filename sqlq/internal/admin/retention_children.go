package admin

import (
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes a purge keep child jobs until their parent has succeeded or is gone, because the parent reads their
// results in each of its runs. A purge reads the table of children only once it has met a child.

// childGuard has the SQL for that, on a row t.
type childGuard struct {
	isChild string // a field that is 1 for a child, and otherwise 0
	spare   string // a condition that starts with AND
}

// newChildGuard returns the guard for the rows of a job table, whose batch is in the given column.
func newChildGuard(jobs *schema.Layout, column string) childGuard {
	d := schema.DialectOf(jobs)
	batches, _ := schema.BatchTables(jobs.Name)
	finalState := d.Quote(schema.FirstOf(jobs.FinalState, sqlq.Jobs("", "").FinalState))
	return childGuard{
		isChild: fmt.Sprintf("CASE WHEN %s IS NULL THEN 0 ELSE (SELECT count(*) FROM %s AS b WHERE b.id = %[1]s AND %[3]s) END",
			column, schema.QuotedName(d, jobs.Place(), batches), schema.HoldsChildren),
		spare: fmt.Sprintf(" AND (%s IS NULL OR (SELECT 1 FROM %s AS c JOIN %s AS p ON p.%s = c.job_id WHERE c.batch_id = %[1]s AND COALESCE(p.%[5]s, '') <> '%s') IS NULL)",
			column, schema.QuotedName(d, jobs.Place(), schema.ChildrenTable(jobs.Name)), jobs.Ref(), jobs.Q(schema.RoleID), finalState, sqlq.FinalSucceeded),
	}
}
