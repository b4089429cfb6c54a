package settleui

import (
	"context"
	"slices"

	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// addDemand adds to the limits of a queue how many ready jobs they apply to. For limits and paused values, it adds
// whether any recent job has matched them.
func (h *handler) addDemand(ctx context.Context, view *limitedQueue, shared control.Queue) {
	if len(view.Limits)+len(view.PausedKeys) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	var jobs sqlq.Browser
	queues, _, _ := h.queues(ctx) // a table that cannot be read has no pages
	if i := slices.IndexFunc(queues, func(q queue) bool { return q.Label == shared.Name }); i >= 0 {
		jobs = queues[i].jobs
	}
	d, err := waiting.ReadDemand(ctx, h.control(), shared, jobs)
	if err != nil {
		view.DemandErr = h.sees.cause(cut(err.Error(), causeSize))
	}
	for i := range view.Limits {
		row := &view.Limits[i]
		row.Unmatched = d.IsUnmatched(row.stored.By, row.stored.Key)
		row.Ready = d.Ready(row.stored.By, row.stored.Key)
		row.AtLeast = d.AtLeast
	}
	for i := range view.PausedKeys {
		row := &view.PausedKeys[i]
		row.Unmatched = d.IsUnmatched(row.stored.By, row.stored.Key)
	}
}
