package settleui

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq/control"
)

// This file has the checks of the overview that need no worker's report, and names what it cannot check.

// findings is the result of checks.
type findings struct {
	survey    bool // see triage.Facts
	overdue   []symptom.LateEntry
	attention []control.Attention
	errs      []error // of the checks that failed
}

func (f *findings) fail(what string, err error) {
	if err != nil {
		f.errs = append(f.errs, fmt.Errorf("%s could not be checked: %w", what, err))
	}
}

func (f *findings) add(other findings) {
	f.overdue = append(f.overdue, other.overdue...)
	f.attention = append(f.attention, other.attention...)
	f.errs = append(f.errs, other.errs...)
}

// runChecks runs the checks concurrently, because some wait for a second reading.
func runChecks(ctx context.Context, checks []func(context.Context, *findings)) (all findings) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	results := make([]findings, len(checks))
	var running sync.WaitGroup
	for i, check := range checks {
		running.Go(func() { check(ctx, &results[i]) })
	}
	running.Wait()
	for _, result := range results {
		all.add(result)
	}
	return all
}

// checkBackground checks the schedules, batches and outboxes.
func (h *handler) checkBackground(ctx context.Context) findings {
	checks := []func(context.Context, *findings){h.checkSchedules}
	for _, bs := range h.options.Batches {
		checks = append(checks, func(ctx context.Context, f *findings) {
			stalled, err := triage.Batches(ctx, bs)
			f.attention = stalled
			f.fail("The batches of "+batchTable(bs), err)
		})
	}
	boxes := h.outboxes()
	if h.rt != nil && h.rt.Attention.Disabled { // it exempts the runtime's relays
		boxes = h.options.Outboxes
	}
	for _, box := range boxes {
		checks = append(checks, func(ctx context.Context, f *findings) {
			item, err := triage.Outbox(ctx, box, 0)
			if item != nil {
				f.attention = append(f.attention, item.Attention)
			}
			f.fail("An outbox", err)
		})
	}
	return runChecks(ctx, checks)
}

// checkBacklogs reports the queues that could not be read. Without shared control, it also judges those
// that other processes consume, if the server does not report their consumers.
func (h *handler) checkBacklogs(ctx context.Context, rows []summary) findings {
	var checks []func(context.Context, *findings)
	taken := time.Now()
	for _, s := range rows {
		checks = append(checks, func(ctx context.Context, f *findings) {
			err := s.depthErr
			if err == nil && h.control() == nil && s.sub == nil && s.IsBroker() && s.details.Consumers == nil {
				f.attention, err = triage.Backlog(ctx, s.Label, s.depth, taken, func() (settle.Depth, error) {
					again := summarizeDepth(ctx, s.queue)
					return again.depth, again.depthErr
				})
			}
			f.fail("The backlog of "+s.Label, err)
		})
	}
	return runChecks(ctx, checks)
}

// unchecked lists what the attention list does not cover, and why.
func (v *overview) unchecked(rows []summary) (all []string) {
	add := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	switch {
	case v.Shared:
	case slices.ContainsFunc(rows, func(s summary) bool { return s.sub != nil }):
		add("other processes, new dead letters and trends, which need an app with a database (app.New) or Runtime.Control")
	default:
		add("failing jobs, hung handlers, new dead letters, pauses and trends, which need a control table")
	}
	for _, w := range v.Workers {
		if w.State == control.WorkerLive && !w.ReportsSymptoms {
			add("failing jobs and hung handlers on %s (pid %d), which does not report them", w.Host, w.PID)
		}
	}
	var unreported []string
	for _, s := range rows {
		hasWork := s.depth != settle.Depth{} && !symptom.Counts(s.depth).Depth(v.Now).Empty
		if v.Known && hasWork && s.sub == nil && s.Health.Processes == 0 && !v.has(s.Label, symptom.NoWorkers) {
			unreported = append(unreported, s.Label)
		}
	}
	if len(unreported) > 0 {
		add("failing jobs and hung handlers of %s, which no worker reports", someOf(unreported))
	}
	for _, q := range v.uncounted {
		if q.Backlog == nil {
			add("the backlog of %s, which nothing reports", q.Name)
		} else {
			add("the backlog of %s, which was last recorded %s", q.Name, relative(q.Sampled))
		}
	}
	return all
}

// someOf joins the first names, and counts the others.
func someOf(names []string) string {
	if len(names) <= unfolded {
		return strings.Join(names, ", ")
	}
	return strings.Join(names[:unfolded], ", ") + " and " + many(len(names)-unfolded, "more queue")
}
