package consume

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// textTimes tracks the search for due times that other programs have stored as text.
type textTimes struct {
	search   periodicTask
	reported bool // the current problem; owned by the running search
}

// convertTimes makes such rows claimable, and reports a row that stays unclaimable.
func (s *consumer) convertTimes(ctx context.Context) {
	db := s.queue.DB
	d, ok := db.Dialect.(schema.TimeConverter)
	if !ok || !s.layout.Has(schema.RoleRetryAfter) || len(s.layout.Statements.Claim) > 0 {
		return
	}
	s.textTimes.search.do(ctx, s.core, cadence{least: db.Poll / 2, most: time.Minute, limit: 10 * time.Second}, func(ctx context.Context) {
		problem, err := d.ConvertTimes(ctx, db.DB, s.layout, s.run.run)
		if err != nil {
			if !db.Refuses(err) { // claims report an outage
				return
			}
			problem = fmt.Errorf("rows whose due time is text cannot be converted, so they never become due: %w", err)
		}
		if problem != nil && !s.textTimes.reported {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: %w", s.source, problem)})
		}
		s.textTimes.reported = problem != nil
	})
}
