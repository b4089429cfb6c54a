package settleui

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq/control"
)

// This file finds the parts that a program has given to the UI but not to its runtime. They become
// symptoms of the runtime, so the log, the metrics and the settle command show them too.

const setupCheckEvery = 30 * time.Second

var setupTask = outage.Task{Name: "checking the web UI's schedulers and control", Effect: "a scheduler or Control that the runtime lacks is not reported"}

// setupCheck is the UI's observer. Only the runtime's check for symptoms uses the fields after h.
type setupCheck struct {
	*recorder
	h *handler

	checked time.Time
	found   []symptom.Finding
	check   outage.Check
}

// Findings implements [symptom.Checker]. If a table cannot be read, the earlier findings stay.
func (c *setupCheck) Findings(running context.Context) []symptom.Finding {
	if time.Since(c.checked) < setupCheckEvery {
		return c.found
	}
	c.checked = time.Now()
	ctx, cancel := context.WithTimeout(running, depthTimeout)
	defer cancel()
	found, err := panics.Await(ctx, setupTask.Name, func() ([]symptom.Finding, error) {
		schedules, scheduleErr := c.h.idleSchedules(ctx)
		queues, controlErr := c.h.uncontrolledQueues(ctx)
		return append(schedules, queues...), errors.Join(scheduleErr, controlErr)
	})
	c.check.Record(running, c.h.logger(), setupTask, err)
	if err != nil {
		return c.found
	}
	for i, f := range found {
		found[i].Since = cmp.Or(f.Since, c.checked)
		if at := slices.IndexFunc(c.found, func(old symptom.Finding) bool { return old.Source == f.Source && old.Name == f.Name }); at >= 0 {
			found[i].Since = c.found[at].Since
		}
	}
	c.found = found
	return found
}

// idleSchedules returns the entries of Options.Schedulers that neither this process nor another runs.
func (h *handler) idleSchedules(ctx context.Context) (found []symptom.Finding, err error) {
	services := h.rt.AddedServices()
	for _, scheduler := range h.options.Schedulers {
		if slices.Contains(services, settle.Service(scheduler)) {
			continue
		}
		rows, err := scheduleRows(ctx, scheduler)
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			f := symptom.Finding{Kind: symptom.Overdue, Source: scheduler.Name(), Name: row.Name}
			switch {
			case row.Unstarted:
				f.Text = "No scheduler has started the schedule " + row.Name + ". Pass its scheduler to Runtime.Add."
			case row.Defined && row.Overdue:
				f.Text = "The schedule " + row.Name + " is overdue. Pass its scheduler to Runtime.Add, or check the process that runs it."
				f.Since = row.Next
			default:
				continue
			}
			found = append(found, f)
		}
	}
	return found, nil
}

// uncontrolledQueues returns the subscriptions that ignore a limit or a pause in Options.Control.
func (h *handler) uncontrolledQueues(ctx context.Context) (found []symptom.Finding, err error) {
	if h.options.Control == nil || h.rt.Control != nil {
		return nil, nil
	}
	shared, err := h.options.Control.Queues(ctx)
	for _, q := range h.subscribed() {
		if slices.ContainsFunc(shared, func(s control.Queue) bool {
			return s.Name == q.Label && (s.Paused || len(s.Limits)+len(s.KeyPauses) > 0)
		}) {
			text := "This process ignores the queue's shared limit or pause. Use app.New with a database, or set Runtime.Control."
			found = append(found, symptom.Finding{Kind: symptom.Uncontrolled, Source: q.Name, Text: text})
		}
	}
	return found, err
}
