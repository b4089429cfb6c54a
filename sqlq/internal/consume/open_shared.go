package consume

import (
	"context"

	"github.com/settlemq/settle/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// shareChecks runs a queue's start-up checks. Queues of one table that open concurrently share the
// results of identical queries.
func (q *Queue) shareChecks(ctx context.Context, check func(context.Context) error) error {
	if q.DB.SessionsVary || q.DB.OneWriter { // tenants get different results, and SQLite has no round trips
		return check(ctx)
	}
	return q.DB.opening.Do(ctx, [2]string{q.Table.Schema, q.Table.Name}, check)
}

// sharedQueries is a pool whose queries take part in [Queue.shareChecks].
type sharedQueries struct{ driver.DB }

func (db sharedQueries) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return replay.Query(ctx, sql, args, func() (replay.Rows, error) { return db.DB.Query(ctx, sql, args...) })
}
