package settleui

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file finds the outcomes of the runs of schedules, with one look-up per table, and the pages of their
// jobs and queues.

// The classes of outcomes. A run whose outcome is unknown has none.
const (
	runSucceeded  = "succeeded"
	runFailed     = "failed"
	runSkipped    = "skipped"
	runUnfinished = "unfinished"
)

// scheduleRun is one run of an entry.
type scheduleRun struct {
	At      time.Time
	Trigger string // empty for a regular run
	Outcome string
	Class   string
	Address string // of the job's page, or empty

	job     sqlq.Job // zero if it was not found; of a skipped run, the job that held the key
	home    string   // the group of the queue whose pages show the job
	failure string   // the job's outcome, if its class is runFailed
}

var triggerTexts = map[schedule.Trigger]string{schedule.TriggerStart: "at start", schedule.TriggerManual: "manual"}

// stateReader is a queue that can read the states of jobs in its whole table.
type stateReader interface {
	Database() *engine.Database
	StatesOf(ctx context.Context, ids []string, deadLetter string) (map[string]sqlq.Job, error)
}

// groupKey identifies a group of a table. With an empty group, it identifies the table.
type groupKey struct {
	db                   *engine.Database
	schema, table, group string
}

// keyOfGroup returns the key of a group in the table of jobs.
func keyOfGroup(jobs sqlq.Browser, group string) groupKey {
	key := groupKey{schema: jobs.Place().Schema, table: jobs.Table().Name, group: group}
	if reader, ok := jobs.(stateReader); ok {
		key.db = reader.Database()
	}
	return key
}

// scheduleQueues has the queues that the UI knows without a query.
type scheduleQueues struct {
	tables     []sqlq.Browser            // a queue of each table, and possibly more
	listed     map[groupKey]sqlq.Browser // Options.Tables, by table
	subscribed map[groupKey]queue
	deadOf     map[groupKey]string // from a dead-letter group to the group of a subscribed queue
	others     map[string]queue    // outboxes and brokers, by label
}

func (h *handler) scheduleQueues() *scheduleQueues {
	x := &scheduleQueues{
		listed: make(map[groupKey]sqlq.Browser), subscribed: make(map[groupKey]queue),
		deadOf: make(map[groupKey]string), others: make(map[string]queue),
	}
	for _, table := range h.options.Tables {
		x.tables = append(x.tables, table)
		x.listed[keyOfGroup(table, "")] = table
	}
	for _, q := range h.subscribed() {
		if q.jobs == nil {
			x.others[q.Label] = q
			continue
		}
		group := q.jobs.Table().GroupValue
		x.tables = append(x.tables, q.jobs)
		x.subscribed[keyOfGroup(q.jobs, group)] = q
		if q.deadLetter != "" {
			x.deadOf[keyOfGroup(q.jobs, q.deadLetter)] = group
		}
	}
	for _, box := range h.outboxes() {
		q := outboxQueue(box)
		x.others[q.Label] = q
	}
	return x
}

// find returns the queue of a group in the table of jobs, if the UI has pages for it.
func (x *scheduleQueues) find(jobs sqlq.Browser, group string) (queue, bool) {
	if q, ok := x.subscribed[keyOfGroup(jobs, group)]; ok {
		return q, true
	}
	if table, ok := x.listed[keyOfGroup(jobs, "")]; ok {
		return tableQueue(table.WithQueue(group), ""), true
	}
	return queue{}, false
}

// named returns a queue of the table with the given name, or nil if the UI shows none.
func (x *scheduleQueues) named(db *engine.Database, schema, table string) sqlq.Browser {
	for _, jobs := range x.tables {
		if key := keyOfGroup(jobs, ""); key.db == db && key.table == table && (schema == key.schema || schema == jobs.Table().Schema) {
			return jobs
		}
	}
	return nil
}

// runLookup reads the jobs of the entries that share a table and a dead-letter table.
type runLookup struct {
	reader stateReader
	ids    []string
	found  map[string]sqlq.Job // nil after an error
}

// lookupKey returns the key of the runLookup for a queue. Its group is the dead-letter table, if there is one.
func (x *scheduleQueues) lookupKey(jobs sqlq.Browser) groupKey {
	group := jobs.Table().GroupValue
	deadLetter := x.subscribed[keyOfGroup(jobs, group)].deadLetter
	if group != "" && !strings.HasPrefix(deadLetter, tableprefix.DeadLetter) {
		deadLetter = ""
	}
	return keyOfGroup(jobs, deadLetter)
}

// allRuns counts all of an entry's runs.
func allRuns(runs []schedule.Run) int { return len(runs) }

// decidingRuns counts the runs that decide an entry's state. That is the latest, unless it was skipped without
// naming a job. The count then extends to the latest run that is not like that.
func decidingRuns(runs []schedule.Run) int {
	i := slices.IndexFunc(runs, func(run schedule.Run) bool { return !run.Skipped || run.JobID != "" })
	return min(max(i, 0)+1, len(runs))
}

// addRuns extends the Runs of each entry to as many of its latest runs as count returns.
func (x *scheduleQueues) addRuns(ctx context.Context, entries []*listedSchedule, count func([]schedule.Run) int) (errs []error) {
	missing := func(s *listedSchedule) []schedule.Run { return s.history.Runs[len(s.Runs):count(s.history.Runs)] }
	lookups := make(map[groupKey]*runLookup)
	lookupOf := make(map[*listedSchedule]*runLookup)
	for _, s := range entries {
		reader, ok := s.history.Jobs.(stateReader)
		if !ok || len(missing(s)) == 0 {
			continue
		}
		key := x.lookupKey(s.history.Jobs)
		lookup := cmp.Or(lookups[key], &runLookup{reader: reader})
		lookups[key] = lookup
		lookupOf[s] = lookup
		for _, run := range missing(s) {
			if run.JobID != "" {
				lookup.ids = append(lookup.ids, run.JobID)
			}
		}
	}
	for key, lookup := range lookups {
		var err error
		if lookup.found, err = lookup.reader.StatesOf(ctx, lookup.ids, key.group); err != nil {
			errs = append(errs, err)
		}
	}
	for _, s := range entries {
		var found map[string]sqlq.Job
		if lookup := lookupOf[s]; lookup != nil {
			found = lookup.found
		}
		for _, run := range missing(s) {
			s.Runs = append(s.Runs, x.describe(s.history.Jobs, run, found))
		}
	}
	return errs
}

// describe returns the outcome of a run. found has the jobs that exist, and is nil if they are unknown.
func (x *scheduleQueues) describe(jobs sqlq.Browser, run schedule.Run, found map[string]sqlq.Job) scheduleRun {
	r := scheduleRun{At: run.At, Trigger: triggerTexts[run.Trigger]}
	var exists bool
	if r.job, exists = found[run.JobID]; exists {
		r.home = x.homeOf(jobs, &r.job)
	}
	switch {
	case found == nil || run.JobID == "":
		r.Outcome = "unknown"
	case !exists:
		r.Outcome = "purged"
	case r.home != r.job.Group:
		r.Outcome = string(sqlq.JobDead)
		r.Class = runFailed
	default:
		r.Outcome, r.Class = runOutcome(&r.job)
	}
	if r.Class == runFailed {
		r.failure = r.Outcome
	}
	if run.Skipped {
		r.Outcome = "skipped"
		r.Class = runSkipped
	}
	return r
}

// runOutcome returns the text and the class of a job's state.
func runOutcome(j *sqlq.Job) (outcome, class string) {
	switch {
	case j.Status == sqlq.JobDead, j.Status == sqlq.JobRetrying:
		return string(j.Status), runFailed
	case j.Status != sqlq.JobCompleted && (j.Attempts > 1 || j.Cause != ""): // its retry is due or running
		return string(sqlq.JobRetrying), runFailed
	case j.Status != sqlq.JobCompleted:
		return string(j.Status), runUnfinished
	}
	switch j.Final {
	case sqlq.FinalSucceeded:
		return string(j.Final), runSucceeded
	case sqlq.FinalDropped, sqlq.FinalExpired:
		return string(j.Final), runFailed
	case sqlq.FinalCancelled:
		return string(j.Final), ""
	}
	return string(j.Status), "" // without the job record, it may also have been dropped
}

// usualDeadGroup matches the groups that [sqlq.Browser.Queues] takes for the dead letters of a queue.
var usualDeadGroup = regexp.MustCompile(`(?s)^(.+)[-._](?i:dead|dlq)$`)

// homeOf returns the group of the queue that a job belongs to. It differs from the job's own group if that is
// a dead-letter group. jobs is the entry's queue.
func (x *scheduleQueues) homeOf(jobs sqlq.Browser, j *sqlq.Job) string {
	key := keyOfGroup(jobs, j.Group)
	if strings.EqualFold(j.Group, jobs.Table().GroupValue) {
		return j.Group
	}
	if home, ok := x.deadOf[key]; ok {
		return home
	}
	if _, ok := x.subscribed[key]; ok {
		return j.Group
	}
	if match := usualDeadGroup.FindStringSubmatch(j.Group); match != nil {
		return match[1]
	}
	if j.Final == sqlq.FinalDead {
		return jobs.Table().GroupValue
	}
	return j.Group
}

// serviceSuffix is what a selector adds to the name of an entry that two services have. Its jobs lack it.
var serviceSuffix = regexp.MustCompile(`@([0-9a-f]{10})?$`)

// link sets the addresses of an entry's queue and jobs, where the UI has pages for them.
func (x *scheduleQueues) link(s *listedSchedule) {
	jobs := s.history.Jobs
	if jobs == nil {
		if q, ok := x.others[s.Queue]; ok {
			s.QueueAddress = q.DeadList()
		}
		return
	}
	group := jobs.Table().GroupValue
	var latest string // the queue of the newest job, which its message may have chosen
	for i := range s.Runs {
		r := &s.Runs[i]
		if r.job.ID == "" {
			continue
		}
		if !s.Defined && strings.EqualFold(r.home, group) { // the schedule table has it in lower case
			group = r.home
		}
		if q, ok := x.find(jobs, r.home); ok {
			r.Address = address{Source: q.Key, Job: r.job.ID}.String()
			latest = cmp.Or(latest, q.Label)
		}
	}
	if q, ok := x.find(jobs, group); ok {
		s.Queue = q.Label
		s.QueueAddress = q.listOf(sqlq.JobReady)
		latest = cmp.Or(latest, q.Label)
	}
	if latest != "" {
		name := s.Name
		if !s.Defined && s.Selector != "" {
			name = serviceSuffix.ReplaceAllString(name, "")
		}
		s.JobsAddress = address{View: "search", Queue: latest, Schedule: name}.String()
	}
}
