package settleotel

import (
	"context"
	"slices"
	"sync"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/settlemq/settle/internal/ops/triage"
)

const (
	queueKey    = attribute.Key("settle.queue")    // the control name; empty for background work
	severityKey = attribute.Key("settle.severity") // a settle.Severity
)

// observeProblems reports the list of problems. A series exists only while its value is positive.
func (t *Telemetry) observeProblems(ctx context.Context, o metric.Observer) {
	t.mu.Lock()
	monitors := slices.Clone(t.monitors)
	t.mu.Unlock()
	lists := make([][]triage.Problem, len(monitors))
	var reading sync.WaitGroup
	for i, m := range monitors {
		reading.Go(func() { lists[i] = m.Problems(ctx) })
	}
	reading.Wait()

	seen := make(map[triage.Problem]bool) // runtimes may share a control table
	queues := make(map[string]bool)
	counts := make(map[triage.Problem]int64)
	for _, p := range slices.Concat(lists...) {
		if seen[p] {
			continue
		}
		seen[p] = true
		if p.Queue != "" && !queues[p.Queue] && len(queues) >= t.queues.max {
			p.Queue = other
		}
		queues[p.Queue] = true
		p.Name = "" // batch IDs and job types are unbounded
		counts[p]++
	}
	for p, n := range counts {
		o.ObserveInt64(t.problems, n, metric.WithAttributes(kindKey.String(string(p.Kind)), queueKey.String(p.Queue), severityKey.String(string(p.Severity))))
	}
}
