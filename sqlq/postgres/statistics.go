package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file runs ANALYZE on a table that has grown since its statistics were taken. For a nearly empty
// table all indexes cost the same, so the planner may look up an id by scanning the whole claim index. No
// setting in session.go prevents that, and autovacuum corrects it once a minute at best.

// fewRows is the estimated row count below which plans may scan the whole table.
const fewRows = 2000

// smallTableSQL returns a row if the statistics show fewer than fewRows in table $1 and its
// partitions. The row says whether the user may analyze the table. A table that was never analyzed
// does not count as small. The MAINTAIN privilege exists since PostgreSQL 17.
var smallTableSQL = fmt.Sprintf(`SELECT bool_and(pg_has_role(c.relowner, 'USAGE') OR pg_has_role(d.datdba, 'USAGE')
		OR CASE WHEN CAST(current_setting('server_version_num') AS integer) >= 170000 THEN has_table_privilege(c.oid, 'MAINTAIN') ELSE false END)
	FROM pg_class AS c JOIN pg_database AS d ON d.datname = current_database()
	WHERE c.oid = ANY(ARRAY(SELECT relid FROM pg_partition_tree(to_regclass($1))) || to_regclass($1)) AND %s
	HAVING sum(c.reltuples) FILTER (WHERE c.relkind = 'r' AND c.reltuples >= 0) < %d`, childless("$1"), fewRows)

// Analyze implements schema.Dialect. New statistics make all sessions replan.
func (dialect) Analyze(ctx context.Context, l *schema.Layout, run driver.Run) error {
	return run(ctx, func(tx driver.Execer) error { return analyze(ctx, tx, l) })
}

func analyze(ctx context.Context, tx driver.Execer, l *schema.Layout) error {
	var small, allowed bool
	err := tx.Batch(ctx, []driver.Step{{SQL: claimPlanner}, {SQL: smallTableSQL, Args: []any{l.Ref()}, Rows: func(rows driver.Rows) error {
		if small = rows.Next(); !small {
			return nil
		}
		return rows.Scan(&allowed)
	}}})
	if err != nil || !small {
		return err
	}
	if grown, err := l.HasRows(ctx, tx, 2*fewRows); err != nil || !grown {
		return err
	}
	if !allowed {
		return fmt.Errorf("%w: claims and settlements may be slow until autovacuum runs; let the consumer run ANALYZE with GRANT MAINTAIN ON %s, or before PostgreSQL 17 make its user the owner",
			consume.ErrStaleStatistics, l.Ref())
	}
	_, err = tx.Exec(ctx, "ANALYZE (SKIP_LOCKED) "+l.Ref()) // blocks neither readers nor writers
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%w, and the consumer's ANALYZE timed out; run: ANALYZE %s", consume.ErrStaleStatistics, l.Ref())
	}
	return err
}
