package postgres

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// suppressors counts a table that may ignore an UPDATE or DELETE of a row without an error: through
// row-level security, a rule, or a BEFORE ROW trigger on the table or one of its partitions.
var suppressors = `
	SELECT count(*) FROM pg_class AS c WHERE c.oid = to_regclass($1::text) AND (c.relrowsecurity OR c.relhasrules
		OR EXISTS (SELECT 1 FROM pg_trigger AS t WHERE t.tgtype & 3 = 3 AND t.tgtype & (8 | 16) <> 0 AND t.tgenabled <> 'D'
			AND t.tgrelid = ANY (` + family("c.oid") + `)))`

// Suppresses makes the engine verify settlements before it releases their locks.
func (dialect) Suppresses(ctx context.Context, db driver.Execer, l *schema.Layout) (bool, error) {
	n, err := queryCount(ctx, db, suppressors, l.Ref())
	return n > 0, err
}
