package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq/schedule"
)

// scheduleRow is one periodic job.
type scheduleRow struct {
	schedule.Status
	Scheduler string // its schedulerKey; empty if the entry is known only from the table
}

// schedulerKey identifies a scheduler in the same way on every replica.
func schedulerKey(s *schedule.Scheduler) string { return s.TableSchema + "." + s.Name() }

func (h *handler) schedules(ctx context.Context) (rows []scheduleRow, errs []error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	for _, scheduler := range h.options.Schedulers {
		entries, err := scheduler.Status(ctx)
		if err != nil {
			errs = append(errs, err)
		}
		for _, entry := range entries {
			rows = append(rows, scheduleRow{Status: entry})
			if entry.Defined {
				rows[len(rows)-1].Scheduler = schedulerKey(scheduler)
			}
		}
	}
	return rows, errs
}

// checkSchedules finds the overdue entries.
func (h *handler) checkSchedules(ctx context.Context, f *findings) {
	rows, errs := h.schedules(ctx)
	f.fail("The schedules", errors.Join(errs...))
	entries := make([]schedule.Status, len(rows))
	for i, row := range rows {
		entries[i] = row.Status
	}
	f.overdue = triage.AppendOverdue(f.overdue, entries)
}

func (h *handler) showSchedules(w http.ResponseWriter, r *http.Request, at address) {
	view := struct {
		frame
		Entries []scheduleRow
		Errs    []error
		CanRun  bool
		Ran     string // the entry that was just run
	}{frame: h.frame("Schedules", r)}
	view.Entries, view.Errs = h.schedules(r.Context())
	for _, entry := range view.Entries {
		view.CanRun = view.CanRun || view.MayChange && entry.Scheduler != ""
		if entry.Name == at.Result { // not just any text, because anyone can write a link
			view.Ran = entry.Name
		}
	}
	h.render(w, http.StatusOK, "schedules", view)
}

// runSchedule enqueues one job of the entry that the form names.
func (h *handler) runSchedule(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	name := r.PostFormValue("entry")
	err := fmt.Errorf("%w: this process does not define the schedule %q", schedule.ErrNoEntry, cut(name, excerptSize))
	for _, s := range h.options.Schedulers {
		if errors.Is(err, schedule.ErrNoEntry) && schedulerKey(s) == r.PostFormValue("scheduler") {
			err = h.logChange(ctx, s.RunNow(ctx, name), "schedule run from web UI", "scheduler", s.Name(), "entry", cut(name, excerptSize))
		}
	}
	switch {
	case errors.Is(err, settle.ErrDuplicate):
		h.refuse(w, r, http.StatusConflict, "Nothing was enqueued, because another job holds the unique key of this schedule's job.")
	case err != nil:
		h.fail(w, r, err)
	default:
		redirect(w, address{View: "schedules", Result: name}.String())
	}
}
