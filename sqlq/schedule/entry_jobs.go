package schedule

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file links entries to their jobs. It turns an entry's recent runs into a [storedLink], so that both kinds
// of schedule have the same rules.

// NeedsAttention reports whether the entry is blocked, or has a dead letter as its last job. It is false for a
// paused entry, and for an overdue one, which is a problem of its own.
func (st *Status) NeedsAttention() bool {
	return !st.Paused && !st.Overdue && (st.Blocked || st.LastJob.State == sqlq.JobDead)
}

// Problems counts the entries of [Scheduler.Status] that [need attention], and returns one of them.
//
// [need attention]: Status.NeedsAttention
func (s *Scheduler) Problems(ctx context.Context) (count int, example Status, err error) {
	all, err := s.Status(ctx)
	all = slices.DeleteFunc(all, func(st Status) bool { return !st.NeedsAttention() })
	all = slices.CompactFunc(all, func(a, b Status) bool { return a.Name == b.Name }) // the rows of several spellings
	if len(all) > 0 {
		example = all[0]
	}
	return len(all), example, err
}

// reportProblems passes the entries that need attention to the runtime as one finding, until ctx ends.
func (s *Scheduler) reportProblems(ctx context.Context, db *database.Database, logger *slog.Logger) {
	var since time.Time
	chore.Chore{
		Every: storeCheck, Logger: logger, Name: "checking the jobs of schedules", Effect: "blocked schedules are not reported",
	}.Run(ctx, func(ctx context.Context, round *chore.Round) (err error) {
		var count int
		var example Status
		if s.Len() > 0 {
			ctx, end := database.Admit(ctx, db, admission.Chore, cmp.Or(s.Table, defaultTable), callTimeout)
			defer end()
			err = panics.Call("schedule: the When or To of an entry", func() (err error) {
				count, example, err = s.Problems(ctx)
				return err
			})
		}
		switch {
		case err != nil: // the last finding stays
		case count == 0:
			since = time.Time{}
			round.Findings.Set()
		default:
			since = cmp.Or(since, time.Now())
			round.Findings.Set(symptom.Finding{
				Kind: symptom.Service, Source: s.Name(), Name: symptom.EntriesName(s.Name()), Since: since,
				Severity: symptom.Warning, Text: symptom.EntriesText(count, example.Name, example.Blocked),
			})
		}
		return err
	})
}

// addJobs completes the status of each entry from its runs, with one query for each queue table.
func (r *runner) addJobs(ctx context.Context, entries []*entryState, all []Status, rows rowIndex) {
	h := historyReader{runner: r, rows: rows, described: make(map[settle.Place]string)}
	links := make([]storedLink, len(entries))
	ids := make(map[jobTable][]string)
	readers := make(map[jobTable]jobReader) // nil for a table that only the target rows name
	for i, p := range entries {
		links[i], all[i].LastJob.Err = h.link(ctx, p)
		table := links[i].jobTable
		readers[table], _ = p.To.(jobReader)
		if own := links[i].jobIDs(); len(own) > 0 {
			ids[table] = append(ids[table], own...)
		}
	}
	found := make(map[jobTable]foundJobs)
	for table, wanted := range ids {
		found[table] = r.findJobs(ctx, readers[table], table, wanted)
	}
	for i := range all {
		if all[i].LastJob.Err == nil {
			all[i].describe(links[i], found[links[i].jobTable])
		}
	}
}

// findJobs reads some jobs of a table. Without a queue, the table must have the standard columns.
func (r *runner) findJobs(ctx context.Context, queue jobReader, table jobTable, ids []string) (found foundJobs) {
	if queue == nil {
		if queue, found.err = standardQueue(ctx, r.table.DB, r.table.DB.DB, table.schema, table.name); queue == nil {
			found.err = cmp.Or(found.err, fmt.Errorf("schedule: queue table %q not found; ask a scheduler that has the entry", table.name))
			return found
		}
	}
	found.table = queue.Table()
	found.byID, found.err = queue.StatesIn(ctx, nil, ids, "")
	return found
}

// link returns the link that follows from an entry's recent runs.
func (h historyReader) link(ctx context.Context, p *entryState) (l storedLink, err error) {
	var history History
	var table jobTable
	var group string
	switch queue, onTable := p.To.(jobReader); {
	case onTable:
		history, err = h.defined(ctx, p)
		table = jobTable{queue.Table().Schema, queue.Table().Name}
		group = cmp.Or(h.sampleOf(p).destination, queue.Table().GroupValue)
	case p.To == nil:
		history = h.stored(p.Name, nil)
		table.schema, table.name, _ = strings.Cut(tableOf(history.Queue), ".")
		_, group, _ = strings.Cut(history.Queue, "/")
	}
	var state storedState
	for _, run := range slices.Backward(history.Runs) {
		state.record(storedRun{stamp(formatTime(run.At)), run.Trigger == TriggerManual, group, run.JobID}, table, run.Skipped)
	}
	return state.storedLink, err
}

// describe sets the fields that follow from the entry's link and from the jobs of its table.
func (st *Status) describe(l storedLink, jobs foundJobs) {
	// A run does not record its queue, which the message or an earlier version may have chosen.
	job, ok := jobs.byID[l.lastJob.id]
	if notDead := jobs.table.FinalState != "" && job.Final != sqlq.FinalDead; ok && (notDead || strings.EqualFold(job.Group, l.lastJob.queue)) {
		l.lastJob.queue = job.Group
	}
	var s Stored
	l.describe(&s, jobs)
	st.LastJob = s.LastJob
	st.SkipReason = s.SkipReason
	st.RunSkipped = s.RunSkipped
	st.KeyHolder = s.KeyHolder
	st.Skipped = max(st.Skipped, s.Skipped)
	// A key that is held for a time names no job, and the last job may have left the runs. Both are then the same.
	l.skips.holder = cmp.Or(l.skips.holder, l.lastJob.id)
	l.lastJob.id = cmp.Or(l.lastJob.id, l.skips.holder)
	st.Blocked = l.skips.holder != "" && l.isBlocked(jobs)
}
