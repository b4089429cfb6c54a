package schedule

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// History is the queue of one entry, and its latest runs.
type History struct {
	// Queue names the entry's target, as in "jobs/emails". It is empty if the target is unknown. For an entry
	// that is known only from the table, the name of the queue is in lower case.
	Queue string
	// Jobs is the queue in whose table the runs are. It is nil if the target is no queue table, or if that
	// table is unknown.
	Jobs sqlq.Browser
	// Runs has up to five runs, newest first. It is empty unless the target is a queue table. Skipped
	// runs never displace the latest other run, so runs may be missing before the fifth.
	Runs []Run
}

// Run is one job that an entry has enqueued or skipped.
type Run struct {
	// At is when the run was published, in whole seconds. For a missed instant, that is after the instant.
	At time.Time
	// Trigger is the reason for the run.
	Trigger Trigger
	// JobID is the row id that [sqlq.Browser.Job] takes. The job may have been purged since. JobID is empty
	// if the id is unknown, or too long to record.
	JobID string
	// Skipped reports that the message's unique key was taken. JobID is then the job that held the key.
	// It is empty if the key is held for a time, as with job.UniqueFor and job.UniquePer.
	Skipped bool
}

// Trigger is the reason for a [Run].
type Trigger string

// The triggers of a run.
const (
	TriggerDue    Trigger = "due"    // an instant of Entry.When
	TriggerStart  Trigger = "start"  // Entry.RunOnStart
	TriggerManual Trigger = "manual" // [Scheduler.RunNow]
)

// History returns the history of each of s.Entries and of each other entry in the table, by name in lower
// case. It reads the table once, so the scheduler need not be running. It is safe for concurrent use.
//
// tables provides History.Jobs for the entries that are known only from the table. Pass any one queue of each
// queue table in s.DB.
//
// A run is recorded after its job is committed, so a crash in between leaves it out. An entry's runs begin
// again when it moves to another table.
func (s *Scheduler) History(ctx context.Context, tables ...sqlq.Browser) (map[string]History, error) {
	r, err := s.settings()
	if err != nil {
		return nil, err
	}
	rows, err := r.allRows(ctx)
	if err != nil {
		return nil, r.table.Explain("reading the table", err)
	}
	reader := historyReader{runner: r, rows: indexRows(rows), described: make(map[settle.Place]string)}
	r.adoptSuffixes(ctx, r.entries, reader.rows)
	all, err := reader.read(ctx, tables)
	return all, r.table.Explain("locating a queue table", err)
}

// historyReader is one call of History.
type historyReader struct {
	*runner
	rows      rowIndex
	described map[settle.Place]string // the tables of tableOfQueue
}

func (h historyReader) read(ctx context.Context, tables []sqlq.Browser) (map[string]History, error) {
	all := make(map[string]History)
	for _, p := range h.entries {
		history, err := h.defined(ctx, p)
		if err != nil {
			return nil, err
		}
		all[strings.ToLower(p.givenName())] = history
	}
	known := make(map[string]sqlq.Browser)
	for _, queue := range tables {
		if in, ok := queue.(DB); !ok || in.Database() != h.table.DB {
			continue
		}
		table, err := h.tableOfQueue(ctx, queue)
		if err != nil {
			return nil, err
		}
		known[table] = cmp.Or(known[table], queue)
	}
	for _, id := range h.rows.ids {
		name, _ := splitID(id)
		if !isEntryRow(id) {
			continue
		}
		selector := h.rows.selector(name)
		if _, listed := all[selector]; !listed {
			all[selector] = h.stored(name, known)
		}
	}
	return all, nil
}

// defined returns the history of one of the scheduler's entries.
func (h historyReader) defined(ctx context.Context, p *entryState) (history History, err error) {
	if located, ok := p.To.(interface{ Place() settle.Place }); ok {
		history.Queue = located.Place().ControlName()
	}
	queue, ok := p.To.(sqlq.Browser)
	if !ok {
		return history, nil
	}
	table, err := h.tableOfQueue(ctx, queue)
	history.Jobs = queue
	history.Runs = h.runsIn(p.Name, table)
	return history, err
}

// stored returns the history of an entry from its rows alone. known has a queue for some tables.
func (h historyReader) stored(name string, known map[string]sqlq.Browser) History {
	prefix := targetRows(name)
	ids := newestFirst(h.rows.under(prefix), prefix)
	if len(ids) == 0 {
		return History{}
	}
	target := strings.TrimPrefix(ids[0], prefix)
	history := History{Queue: unescape(target), Runs: h.runsIn(name, target)}
	if table := known[tableOf(target)]; table != nil {
		_, group, _ := strings.Cut(history.Queue, "/")
		history.Jobs = table.WithQueue(group)
		history.Queue = history.Jobs.Place().ControlName()
	}
	return history
}

// runsIn returns the runs of a name if their jobs are in the table of target.
func (h historyReader) runsIn(name, target string) []Run {
	row := readRunRow(h.rows.under(runRows(name)), name)
	if row.table != tableDigest(target) {
		return nil
	}
	return row.runs
}

// tableOfQueue returns a queue's table as target rows spell it. It runs at most one statement per table.
func (h historyReader) tableOfQueue(ctx context.Context, queue sqlq.Queue) (string, error) {
	place := queue.Place()
	place = settle.Place{Schema: place.Schema, Queue: tableOf(place.Queue)}
	if table, ok := h.described[place]; ok {
		return table, nil
	}
	table, err := h.describePlace(ctx, place)
	h.described[place] = table
	return table, err
}
