package settleui

import (
	"context"

	"github.com/settlemq/settle/sqlq/control"
)

// attemptLimits knows the attempt limits that workers have reported. The zero value knows only those of
// this process.
type attemptLimits struct{ reported control.Fleet }

func (h *handler) attemptLimits(ctx context.Context) (l attemptLimits) {
	if ctl := h.control(); ctl != nil {
		ctx, cancel := context.WithTimeout(ctx, depthTimeout)
		defer cancel()
		l.reported, _ = ctl.Fleet(ctx, control.FleetOptions{}) // pages then omit the limit
	}
	return l
}

// of returns the attempt limit of a job type, or 0 if it has none or that is unknown.
func (l attemptLimits) of(q queue, jobType string) int {
	if n := l.reported.MaxAttempts(q.Label, jobType); n > 0 || q.sub == nil {
		return n
	}
	own := control.WorkerQueue{Name: q.Label}
	own.MaxAttempts, own.TypeAttempts = q.sub.AttemptLimits()
	local := control.Fleet{Workers: []control.Worker{{Queues: []control.WorkerQueue{own}}}}
	return local.MaxAttempts(q.Label, jobType)
}

// apply sets the limit of rows that are jobs of q.
func (l attemptLimits) apply(q queue, rows []row) {
	for i := range rows {
		rows[i].Limit = l.of(q, rows[i].jobType)
	}
}

// attempts formats the attempts of a job, as in "7 of 25" if it has run and its limit is known.
func attempts(n, limit int) string {
	if n == 0 || limit == 0 {
		return number(n)
	}
	return number(n) + " of " + number(limit)
}
