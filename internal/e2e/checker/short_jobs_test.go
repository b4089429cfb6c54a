package checker

import (
	"time"

	"github.com/settlemq/settle/internal/e2e/history"
)

// This file makes the workers claim ahead, as they do by default while short jobs have a backlog.

// shortBacklog is long enough that workers claim ahead when a third of it has started.
const shortBacklog = 4 * backlog

// underShortJobs returns operations that each run in the middle of such a backlog.
func (w *workload) underShortJobs(operations ...func()) (all []func()) {
	for _, operate := range operations {
		all = append(all, func() {
			w.awaitReady()
			for _, line := range w.databaseLines() {
				line.Delay(3 * time.Millisecond) // so that a job is short, compared with a claim
				defer line.Restore()
			}
			starts := w.count(history.Start) + shortBacklog/3
			deadline := w.history.Rounds() + history.Starvation/2
			w.publishSimple(shortBacklog)
			w.await(func() bool { return w.count(history.Start) >= starts || w.history.Rounds() > deadline })
			operate()
		})
	}
	return all
}
