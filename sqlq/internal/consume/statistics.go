package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// statistics tracks when to refresh the table's planner statistics. They are usually collected
// while the queue is nearly empty. After a burst, the resulting plan may scan the whole table for
// each claim. MySQL and MariaDB need no refresh, so their Analyze does nothing.
type statistics struct {
	claimed atomic.Int64 // rows since the last check
	look    periodicTask
	told    []*schema.Layout // tables whose failed refresh was reported; owned by the running check
}

// analyzeAfter is the minimum number of claimed rows between checks, so an idle queue is never
// checked.
const analyzeAfter = 64

var analyzeCadence = cadence{least: time.Second, most: 5 * time.Minute, limit: 10 * time.Second}

// analyze refreshes the statistics if the table has outgrown them. A failure does not stop claims.
func (s *consumer) analyze(ctx context.Context) {
	st := &s.statistics
	if st.claimed.Load() < analyzeAfter || stopError(ctx, s.stopped) != nil {
		return
	}
	st.look.do(ctx, s.core, analyzeCadence, func(ctx context.Context) {
		st.claimed.Store(0)
		for _, l := range append([]*schema.Layout{s.layout}, s.queue.Related...) {
			switch err := s.queue.DB.Dialect.Analyze(ctx, l, s.run.run); {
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
