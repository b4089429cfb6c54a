package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file tells SQLite that a table is no longer nearly empty. If ANALYZE or PRAGMA optimize has counted a few dozen rows, it reads all of the
// table for a list of ids. No hint prevents that, and it never counts again by itself.

const (
	manyRows = 1000 // to read so many takes as long as a claim
	sampled  = 1000 // rows of each index that an analysis reads: all writers wait meanwhile
)

// Analyze implements engine.Dialect.
func (d dialect) Analyze(ctx context.Context, l *engine.Layout, run engine.Run) error {
	return run(ctx, func(ex engine.Execer) error {
		ctx := context.WithoutCancel(ctx) // an interrupt would undo what shares the transaction
		if misled, err := d.misled(ctx, ex, l); err != nil || !misled {
			return err
		}
		if grown, err := l.HasRows(ctx, ex, manyRows); err != nil || !grown {
			return err
		}
		was, err := text(ctx, ex, "PRAGMA analysis_limit")
		if err != nil {
			return err
		}
		view := engine.QuotedName(d, l.Schema, "settle_analyzed")
		err = ex.Batch(ctx, []engine.Step{
			{SQL: fmt.Sprint("PRAGMA analysis_limit = ", sampled)},
			{SQL: "ANALYZE " + l.Ref()},
			// Other connections read statistics again only after a change of the schema.
			{SQL: "CREATE VIEW " + view + " AS SELECT 1"},
			{SQL: "DROP VIEW " + view},
		})
		_, back := ex.Exec(ctx, "PRAGMA analysis_limit = "+was)
		return errors.Join(err, back)
	})
}

// misled reports whether SQLite reads all of the table for a list of ids, though it has an index that it takes for one id. Each connection
// keeps the statistics that it has once read, so only its plans tell.
func (d dialect) misled(ctx context.Context, ex engine.Execer, l *engine.Layout) (bool, error) {
	// An EXPLAIN that was prepared goes on telling the plan of then, so its text changes with the schema.
	version, err := text(ctx, ex, "PRAGMA "+engine.QuotedName(d, l.Schema, "schema_version"))
	if err != nil {
		return false, err
	}
	readsAll := func(condition string) (bool, error) {
		plan, err := d.plan(ctx, ex, fmt.Sprintf("SELECT *, %s FROM %s AS t WHERE %s", version, l.Ref(), condition))
		return slices.ContainsFunc(plan, scans.MatchString), err
	}
	if all, err := readsAll(l.Among("t")); err != nil || !all {
		return false, err
	}
	always, err := readsAll("t." + l.Q(engine.RoleID) + " = :id")
	return !always, err
}
