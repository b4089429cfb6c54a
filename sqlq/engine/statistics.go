package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// statistics is what a consumer keeps to look after the database's statistics of its table. A queue that keeps up is nearly empty when they are
// taken. What the database plans by them may read the whole table for each claim, just when a burst has made it large.
type statistics struct {
	claimed atomic.Int64 // rows, since the last look
	look    chore
	told    []*Layout // the tables of which it has told that they could not be renewed; of who looks
}

// ReadsBeside declares that claimed rows are looked up by id in another table, so that consumers
// keep that table's statistics fresh too. Call it before Open.
func (q *Queue) ReadsBeside(l *Layout) { q.beside = append(q.beside, l) }

// analyzeAfter is how many rows are claimed between two looks, at least: an idle queue has none.
const analyzeAfter = 64

var analyzeCadence = cadence{least: time.Second, most: 5 * time.Minute, limit: 10 * time.Second}

// analyze has the database renew its statistics, if the table has outgrown them. Claims go on if that fails.
func (s *consumer) analyze(ctx context.Context) {
	st := &s.statistics
	if st.claimed.Load() < analyzeAfter || intakeErr(ctx, s.stopped) != nil {
		return
	}
	st.look.do(ctx, s.core, analyzeCadence, func(ctx context.Context) {
		st.claimed.Store(0)
		for _, l := range append([]*Layout{s.layout}, s.queue.beside...) {
			switch err := s.queue.db.Dialect.Analyze(ctx, l, s.run.run); {
			case errors.Is(err, ErrStaleStatistics):
				if !slices.Contains(st.told, l) {
					st.told = append(st.told, l)
					s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: %w", s.source, err)})
				}
			case err != nil:
				s.reg.Logger.Debug("table statistics refresh failed", "table", l.Name, "error", err)
			}
		}
	})
}

// ErrStaleStatistics is wrapped by the error of a [Dialect.Analyze] that could not refresh outdated
// statistics.
var ErrStaleStatistics = errors.New("stale table statistics: the table has grown, but the planner considers it nearly empty")

// HasRows reports whether the table has at least many rows, across all its queues. It reads no more
// than that.
func (l *Layout) HasRows(ctx context.Context, db Execer, many int) (bool, error) {
	newest := fmt.Sprintf("SELECT 1 AS a FROM %s ORDER BY %s DESC", l.Ref(), l.Q(RoleID)) // what is left of rows that are gone lies at the other end
	var n int
	_, err := queryOne(ctx, db, fmt.Sprintf("SELECT count(*) FROM (%s) AS n", l.d.First(newest, many)), nil, &n)
	return n == many, err
}
