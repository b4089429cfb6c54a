package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
)

// This file detects the progress of running jobs whose workers do not report.

// maxProgressJobs is the number of running jobs that a sample covers. Each is read with its body.
const maxProgressJobs = 10

// readProgress returns a digest of the progress and the steps of a queue's first running jobs. It
// returns "" if the queue keeps no job record, or cannot be read.
func (r *reporter) readProgress(ctx context.Context, name string, q depthSource) string {
	table, ok := q.Source.(sqlq.Browser)
	if !ok || table.Table().Progress == "" {
		return ""
	}
	page, err := callWith(ctx, q.values, func(ctx context.Context) (sqlq.JobPage, error) {
		return table.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobRunning}, Limit: maxProgressJobs})
	})
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) {
			r.warnUnread(name, err, "consuming is not affected, but status may report this queue as stalled while its jobs make progress")
		}
		return ""
	}
	var all []byte
	for _, job := range page.Jobs {
		all = fmt.Appendln(all, job.Progress, steplog.Head([]byte(job.Steps)))
	}
	return digest(string(all))
}

// progressedSince reports whether the samples from a time on differ in the progress of running jobs.
func progressedSince(samples []sample, since time.Time) bool {
	var digests []string
	for _, s := range samples {
		if s.Progress != "" && !s.At.Before(since) {
			digests = append(digests, s.Progress)
		}
	}
	return len(slices.Compact(digests)) > 1
}
