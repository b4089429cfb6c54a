package control

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// OldestStepsFormat returns the newest format of stored steps that this process and all live workers of a job
// table read. complete is false if this process writes no reports, so that those of its peers are probably missing
// too. It is meant for package app.
func OldestStepsFormat(ctx context.Context, c *Control, table string) (format int, complete bool, err error) {
	if c.invalid != nil {
		return 0, false, c.invalid
	}
	c.reports.mu.Lock()
	ctx = c.reports.values.Replace(ctx) // a handler's values may select a tenant that cannot read the table
	c.reports.mu.Unlock()
	ctx, end := database.Admit(ctx, c.store.DB, admission.App, c.store.Name, callTimeout)
	defer end()
	// Outside a deploy all workers have the same format, so the query returns no report.
	snap, err := c.store.query(ctx, "state", " AND state NOT LIKE :same",
		schema.Args{"parent": workersParent, "same": fmt.Sprintf(`{"steps_format":%d,%%`, steplog.Newest)})
	if err != nil {
		return 0, false, err
	}
	format = steplog.Newest
	for _, r := range snap.rows {
		var w storedReport
		if json.Unmarshal([]byte(r.state), &w) == nil && w.stateAt(time.UnixMicro(snap.now)) == WorkerLive && w.mayConsume(table) {
			format = min(format, max(w.StepsFormat, 1))
		}
	}
	return format, !c.reports.disabled && !c.reports.failing.Load(), nil
}

// mayConsume reports whether a worker may claim rows of a table. It ignores the schema and the letter case,
// because processes can spell them differently.
//
// A process writes its first report before its queues have started, and claims their jobs long before its second.
// Until then, it may consume any table.
func (w *Worker) mayConsume(table string) bool {
	if w.Seen.Sub(w.Started) < reportEvery {
		return true
	}
	prefix := strings.ToLower(table) + "/"
	inTable := func(name string) bool { return strings.HasPrefix(strings.ToLower(name)+"/", prefix) }
	return slices.ContainsFunc(w.Queues, func(q WorkerQueue) bool { return inTable(q.Name) || slices.ContainsFunc(q.Covers, inTable) })
}
