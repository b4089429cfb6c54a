package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file tells the server that a table is no longer nearly empty. While it believes that, all indexes cost the same to it: it may look for an
// id by reading all of the index of claims, which no setting of steady.go prevents. Autovacuum corrects that once a minute at best.

// With less than fewRows in its statistics, plans for a table may read all of it.
const fewRows = 2000

// believed returns a row if the statistics have few rows in the table $1, with its partitions: whether the user may analyze it. One that
// was never analyzed is not taken for small. The right MAINTAIN came with version 17.
var believed = fmt.Sprintf(`SELECT bool_and(pg_has_role(c.relowner, 'USAGE') OR pg_has_role(d.datdba, 'USAGE')
		OR CASE WHEN CAST(current_setting('server_version_num') AS integer) >= 170000 THEN has_table_privilege(c.oid, 'MAINTAIN') ELSE false END)
	FROM pg_class AS c JOIN pg_database AS d ON d.datname = current_database()
	WHERE c.oid = ANY(ARRAY(SELECT relid FROM pg_partition_tree(to_regclass($1))) || to_regclass($1)) AND %s
	HAVING sum(c.reltuples) FILTER (WHERE c.relkind = 'r' AND c.reltuples >= 0) < %d`, childless("$1"), fewRows)

// Analyze implements engine.Dialect. With new statistics all sessions of the server plan anew.
func (dialect) Analyze(ctx context.Context, l *engine.Layout, run engine.Run) error {
	return run(ctx, func(tx engine.Execer) error { return analyze(ctx, tx, l) })
}

func analyze(ctx context.Context, tx engine.Execer, l *engine.Layout) error {
	var small, allowed bool
	err := tx.Batch(ctx, []engine.Step{{SQL: steady}, {SQL: believed, Args: []any{l.Ref()}, Rows: func(rows engine.Rows) error {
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
			engine.ErrStaleStatistics, l.Ref())
	}
	_, err = tx.Exec(ctx, "ANALYZE (SKIP_LOCKED) "+l.Ref()) // it keeps no reader or writer of rows waiting
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%w, and the consumer's ANALYZE timed out; run: ANALYZE %s", engine.ErrStaleStatistics, l.Ref())
	}
	return err
}
