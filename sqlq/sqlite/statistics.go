package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file refreshes statistics that describe a nearly empty table. If ANALYZE or PRAGMA optimize
// has counted a few dozen rows, SQLite scans the whole table for a list of ids. No hint prevents
// that, and SQLite never refreshes the count by itself.

const (
	manyRows      = 1000 // scanning this many rows takes as long as a claim
	analysisLimit = 1000 // rows that ANALYZE reads per index, while all writers wait
)

// Analyze implements schema.Dialect.
func (d dialect) Analyze(ctx context.Context, l *schema.Layout, run driver.Run) error {
	return run(ctx, func(ex driver.Execer) error {
		ctx := context.WithoutCancel(ctx) // an interrupt would roll back other work in the transaction
		if misled, err := d.hasStaleStatistics(ctx, ex, l); err != nil || !misled {
			return err
		}
		if grown, err := l.HasRows(ctx, ex, manyRows); err != nil || !grown {
			return err
		}
		was, err := queryString(ctx, ex, "PRAGMA analysis_limit")
		if err != nil {
			return err
		}
		view := schema.QuotedName(d, l.Schema, "settle_analyzed")
		err = ex.Batch(ctx, []driver.Step{
			{SQL: fmt.Sprint("PRAGMA analysis_limit = ", analysisLimit)},
			{SQL: "ANALYZE " + l.Ref()},
			// Other connections reload statistics only after a schema change.
			{SQL: "CREATE VIEW " + view + " AS SELECT 1"},
			{SQL: "DROP VIEW " + view},
		})
		_, back := ex.Exec(ctx, "PRAGMA analysis_limit = "+was)
		return errors.Join(err, back)
	})
}

// hasStaleStatistics reports whether SQLite scans the table for a list of ids, although it uses an
// index for one id. Each connection caches its statistics, so only its plans can show that.
func (d dialect) hasStaleStatistics(ctx context.Context, ex driver.Execer, l *schema.Layout) (bool, error) {
	// A prepared EXPLAIN keeps returning its old plan, so the text includes the schema version.
	version, err := queryString(ctx, ex, "PRAGMA "+schema.QuotedName(d, l.Schema, "schema_version"))
	if err != nil {
		return false, err
	}
	readsAll := func(condition string) (bool, error) {
		plan, err := d.plan(ctx, ex, fmt.Sprintf("SELECT *, %s FROM %s AS t WHERE %s", version, l.Ref(), condition))
		return slices.ContainsFunc(plan, scanStep.MatchString), err
	}
	if all, err := readsAll(l.Among("t")); err != nil || !all {
		return false, err
	}
	always, err := readsAll("t." + l.Q(schema.RoleID) + " = :id")
	return !always, err
}
