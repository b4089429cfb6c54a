package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/symptom"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// scheduleRow is one periodic job.
type scheduleRow struct {
	schedule.Status
	Scheduler string // its schedulerKey
	Unstarted bool   // no scheduler has ever run with the entry

	db *engine.Database
}

// schedulerKey identifies a scheduler in the same way on every replica.
func schedulerKey(s *schedule.Scheduler) string { return s.TableSchema + "." + s.Name() }

func (h *handler) schedules(ctx context.Context) (rows []scheduleRow, errs []error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	for _, scheduler := range h.options.Schedulers {
		found, err := scheduleRows(ctx, scheduler)
		if err != nil {
			errs = append(errs, err)
		}
		for _, row := range found {
			switch i := slices.IndexFunc(rows, row.isStoredAs); {
			case i < 0, row.Defined && rows[i].Defined:
				rows = append(rows, row)
			case row.Defined:
				rows[i] = row
			}
		}
	}
	return rows, errs
}

// isStoredAs reports whether two rows describe one entry, as when two schedulers share a table.
func (r scheduleRow) isStoredAs(other scheduleRow) bool {
	return r.db == other.db && r.Scheduler == other.Scheduler && strings.EqualFold(r.Name, other.Name)
}

// scheduleRows returns the entries of a scheduler, and the overdue entries that only its table has.
func scheduleRows(ctx context.Context, s *schedule.Scheduler) (rows []scheduleRow, err error) {
	entries, err := s.Status(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := (&schedule.Scheduler{DB: s.DB, Table: s.Table, TableSchema: s.TableSchema}).Status(ctx)
	if err != nil {
		return nil, err
	}
	started := make(map[string]bool)
	for _, e := range stored {
		started[e.Name] = true
	}
	listed := make(map[string]bool)
	for _, e := range entries {
		name := strings.ToLower(e.Name)
		listed[name] = true
		// A custom When may contain the separator of a row's id, which then yields a longer name.
		begun := started[name] || slices.ContainsFunc(stored, func(row schedule.Status) bool { return strings.HasPrefix(row.Name, name+": ") })
		rows = append(rows, scheduleRow{Status: e, Scheduler: schedulerKey(s), db: s.DB.Database(), Unstarted: e.Defined && !begun})
	}
	for _, e := range stored {
		if e.Overdue && !listed[e.Name] {
			rows = append(rows, scheduleRow{Status: e, Scheduler: schedulerKey(s), db: s.DB.Database()})
		}
	}
	return rows, nil
}

// checkSchedules finds the overdue entries.
func (h *handler) checkSchedules(ctx context.Context, f *findings) {
	for _, scheduler := range h.options.Schedulers {
		late, err := symptom.LateEntries(ctx, scheduler)
		f.fail("The schedules", err)
		f.overdue = append(f.overdue, late...)
	}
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
		view.CanRun = view.CanRun || view.MayChange && entry.Defined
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

// forgetSchedule deletes the row of the retired entry that the form names.
func (h *handler) forgetSchedule(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	name := r.PostFormValue("entry")
	err := fmt.Errorf("%w: this process does not show the table of the schedule %q", schedule.ErrNoEntry, cut(name, excerptSize))
	for _, s := range h.options.Schedulers {
		if errors.Is(err, schedule.ErrNoEntry) && schedulerKey(s) == r.PostFormValue("scheduler") {
			err = h.logChange(ctx, s.Forget(ctx, name), "schedule forgotten from web UI", "scheduler", s.Name(), "entry", cut(name, excerptSize))
		}
	}
	if err != nil {
		h.fail(w, r, err)
		return
	}
	redirect(w, address{View: "schedules"}.String())
}
