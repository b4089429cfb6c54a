package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/triage/stored"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file reads the entries of the schedulers, and runs, pauses and forgets them.

// scheduleRow is one periodic job.
type scheduleRow struct {
	schedule.Status
	Scheduler string // its schedulerKey
	Unstarted bool   // no scheduler has ever run with the entry

	db      *engine.Database
	history schedule.History
}

// scheduleIdentity is equal for rows that describe one entry, as when two schedulers share a table.
type scheduleIdentity struct {
	db              *engine.Database
	scheduler, name string
}

// storedName returns the name under which a scheduler without entries lists an entry.
func storedName(e schedule.Status) string { return strings.ToLower(cmp.Or(e.Selector, e.Name)) }

// schedulerKey identifies a scheduler in the same way on every replica.
func schedulerKey(s *schedule.Scheduler) string { return s.TableSchema + "." + s.Name() }

// schedules returns the entries of all schedulers with their histories. tables has a queue of each table.
func (h *handler) schedules(ctx context.Context, tables []sqlq.Browser) (rows []scheduleRow, errs []error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	positions := make(map[scheduleIdentity]int)
	for _, scheduler := range h.options.Schedulers {
		found, err := scheduleRows(ctx, scheduler)
		var histories map[string]schedule.History
		if err == nil {
			histories, err = scheduler.History(ctx, tables...)
		}
		if err != nil {
			errs = append(errs, err)
		}
		for _, row := range found {
			identity := scheduleIdentity{row.db, row.Scheduler, storedName(row.Status)}
			row.history = histories[strings.ToLower(row.Name)]
			switch i, listed := positions[identity]; {
			case !listed, row.Defined && rows[i].Defined:
				positions[identity] = len(rows)
				rows = append(rows, row)
			case row.Defined:
				rows[i] = row
			}
		}
	}
	return rows, errs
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
		name := storedName(e)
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

// checkSchedules finds the overdue entries and stored schedules.
func (h *handler) checkSchedules(ctx context.Context, f *findings) {
	for _, scheduler := range h.options.Schedulers {
		late, err := scheduler.Overdue(ctx)
		f.fail("The schedules", err)
		f.overdue = append(f.overdue, late...)
		if err == nil {
			found, err := stored.EntryProblems(ctx, scheduler)
			f.fail("The schedules", err)
			f.attention = append(f.attention, found...)
		}
	}
	for _, store := range h.stores() {
		found, err := stored.Problems(ctx, store.Store)
		f.fail("The stored schedules", err)
		f.attention = append(f.attention, found...)
	}
}

// runSchedule enqueues one job of the entry that the form names.
func (h *handler) runSchedule(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := detach(r.Context())
	defer cancel()
	last, err := formTime(r, "last-run")
	if err != nil {
		h.fail(w, r, err)
		return
	}
	name := r.PostFormValue("entry")
	run := func(s *schedule.Scheduler) error {
		if !r.PostForm.Has("last-run") { // a script sends none
			return s.RunNow(ctx, name)
		}
		return s.RunOnce(ctx, name, last)
	}
	err = fmt.Errorf("%w: this process does not define the schedule %q", schedule.ErrNoEntry, cut(name, excerptSize))
	for _, s := range h.options.Schedulers {
		if errors.Is(err, schedule.ErrNoEntry) && schedulerKey(s) == r.PostFormValue("scheduler") {
			err = h.logChange(ctx, run(s), "schedule run from web UI", "scheduler", s.Name(), "entry", cut(name, excerptSize))
		}
	}
	switch {
	case errors.Is(err, schedule.ErrAlreadyRun):
		text := fmt.Sprintf("A job of “%s” had already been enqueued since you opened the page, so no other was.", cut(name, excerptSize))
		h.showDone(w, r, http.StatusConflict, alreadyDone{Text: text, Back: readScheduleQuery(r).String()})
	case errors.Is(err, settle.ErrDuplicate):
		h.refuse(w, r, http.StatusConflict, "Nothing was enqueued, because another job holds the unique key of this schedule's job.")
	case err != nil:
		h.fail(w, r, err)
	default:
		redirect(w, readScheduleQuery(r).String()+"&result="+url.QueryEscape(name))
	}
}

// entryChange is an action that needs only the table of an entry.
type entryChange struct {
	logged string
	apply  func(*schedule.Scheduler, context.Context, string) error
}

// entryChanges has those actions by their form value.
var entryChanges = map[string]entryChange{
	"pause":  {"schedule paused from web UI", (*schedule.Scheduler).Pause},
	"resume": {"schedule resumed from web UI", (*schedule.Scheduler).Resume},
	"forget": {"schedule forgotten from web UI", (*schedule.Scheduler).Forget},
}

// changeEntry applies a change to the entry that the form names.
func (h *handler) changeEntry(w http.ResponseWriter, r *http.Request, change entryChange) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	name := cmp.Or(r.PostFormValue("selector"), r.PostFormValue("entry"))
	var before []schedule.Status
	err := fmt.Errorf("%w: this process does not show the table of the schedule %q", schedule.ErrNoEntry, cut(name, excerptSize))
	for _, s := range h.options.Schedulers {
		if !errors.Is(err, schedule.ErrNoEntry) || schedulerKey(s) != r.PostFormValue("scheduler") {
			continue
		}
		if before, err = s.StatusOf(ctx, name); err == nil {
			err = h.logChange(ctx, change.apply(s, ctx, name), change.logged, "scheduler", s.Name(), "entry", cut(name, excerptSize))
		}
	}
	if errors.Is(err, schedule.ErrAmbiguousName) {
		err = inputError{err}
	}
	if err != nil {
		h.fail(w, r, err)
		return
	}
	redirect(w, readScheduleQuery(r).String()+entryResult(r.PostFormValue("do"), before))
}

// entryResult returns the parameters for [entryReport], from the rows that an entry had before a change.
func entryResult(do string, before []schedule.Status) string {
	if len(before) == 0 {
		return ""
	}
	e := slices.MaxFunc(before, func(a, b schedule.Status) int { return a.Next.Compare(b.Next) }) // the row of its present times
	var result url.Values
	switch {
	case do == "resume" && e.Paused:
		result = url.Values{"resumed": {storedName(e)}, "from": {e.DroppedSince.UTC().Format(time.RFC3339)}, "to": {time.Now().UTC().Format(time.RFC3339)}}
	case do == "forget" && e.Paused:
		result = url.Values{"forgot": {storedName(e)}, "paused": {"1"}}
	case do == "forget":
		result = url.Values{"forgot": {storedName(e)}}
	default:
		return ""
	}
	return "&" + result.Encode()
}

// entryReport describes what the last change has dropped. It is empty unless that fits the listed entries, because
// anyone can write a link, and the entry may have changed again.
func entryReport(q url.Values, rows []scheduleRow) string {
	name := cmp.Or(q.Get("resumed"), q.Get("forgot"))
	i := slices.IndexFunc(rows, func(row scheduleRow) bool { return storedName(row.Status) == name })
	if q.Get("forgot") != "" && i < 0 {
		text := fmt.Sprintf("The schedule “%s” was forgotten, with its missed runs and its history.", cut(name, excerptSize))
		if q.Has("paused") {
			text += " Its pause was removed too, so it runs if it is added again."
		}
		return text
	}
	from, badFrom := time.Parse(time.RFC3339, q.Get("from"))
	to, badTo := time.Parse(time.RFC3339, q.Get("to"))
	if i < 0 || rows[i].Paused || badFrom != nil || badTo != nil {
		return ""
	}
	return fmt.Sprintf("The schedule “%s” was resumed. Any runs from %s to %s were dropped.", rows[i].Name, stamp(from), stamp(to))
}
