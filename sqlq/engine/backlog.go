package engine

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// backlog is how a consumer notices that rows pile up. A queue that keeps up is nearly empty, and so a database has it in its statistics. What it
// plans by those may read the whole table for each row, just when that is large.
type backlog struct {
	rows atomic.Int64 // claimed since a claim last found less than it could take
	look chore        // at the statistics
	told atomic.Bool  // that the consumer may not renew them
}

// backlogRows are a backlog if they are claimed without a break.
const backlogRows = 64

var analyzePace = pace{least: time.Second, most: 5 * time.Minute, limit: 10 * time.Second}

// claimed is told how many rows a claim got, and how many it could take.
func (b *backlog) claimed(got, most int) {
	if got < most {
		b.rows.Store(0)
	} else {
		b.rows.Add(int64(got))
	}
}

// analyze has the database renew its statistics of the table, if there is a backlog of which they know nothing. Claims go on if that fails.
func (s *consumer) analyze(ctx context.Context) {
	b := &s.backlog
	if b.rows.Load() < backlogRows {
		return
	}
	b.look.do(ctx, s.core, analyzePace, func(ctx context.Context) {
		b.rows.Store(0)
		switch err := s.queue.db.Dialect.Analyze(ctx, s.layout, s.run.run); {
		case errors.Is(err, ErrStaleStatistics):
			if !b.told.Swap(true) {
				s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: %w", s.source, err)})
			}
		case err != nil:
			s.reg.Logger.Debug("the statistics of the table could not be looked at or renewed", "error", err)
		}
	})
}

// ErrStaleStatistics is wrapped by the error of a [Dialect.Analyze] that lacks the right.
var ErrStaleStatistics = errors.New("the table has grown, and the database's statistics have it nearly empty")

// Grown reports whether the table has so many rows that to read them all takes longer than a claim.
func (l *Layout) Grown(ctx context.Context, db Execer) (bool, error) {
	const many = 2000
	newest := fmt.Sprintf("SELECT 1 AS a FROM %s ORDER BY %s DESC", l.Ref(), l.Q(RoleID)) // what is left of rows that are gone lies at the other end
	var n int
	_, err := queryOne(ctx, db, fmt.Sprintf("SELECT count(*) FROM (%s) AS n", l.d.First(newest, many)), nil, &n)
	return n == many, err
}
