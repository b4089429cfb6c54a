package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// This file has the rules by which a stored schedule records its last job, and what it has skipped since. It
// does no I/O.

// LastJob is the latest job that a stored schedule has enqueued.
type LastJob struct {
	// ID is the row id that a queue's Get method takes. It is empty if the target is an outbox, if the worker
	// may not read the queue table, or if the worker that enqueued the job did not record the id.
	ID string
	// Queue is the queue or destination to which the job was sent.
	Queue string
	// Table and TableSchema name the queue table. Table is empty for an outbox.
	Table, TableSchema string
	// Manual reports that [Store.RunNow] or [Store.RunOnce] has requested the job.
	Manual bool

	// State is the job's current state. It is empty if the job has no ID, is Gone, or Err is set.
	State sqlq.JobState
	// Final is how the job has ended, if the table has the job record.
	Final sqlq.FinalState
	// Attempts is the number of deliveries so far, and Cause the error of the latest.
	Attempts int
	Cause    string
	// Gone reports that the job was purged or deleted. Some tables delete a job when it completes.
	Gone bool
	// Err is why the job's state could not be read, or nil.
	Err error
}

// SkipReason is why an instant has enqueued no job.
type SkipReason string

// The reasons for skipping an instant.
const (
	SkipDuplicate SkipReason = "duplicate" // the job's unique key was taken
	SkipMissed    SkipReason = "missed"    // with MissedNone, it could not be enqueued within a minute
)

// NeedsAttention reports whether [Stored.Problem] returns an error.
func (s *Stored) NeedsAttention() bool { return s.Problem() != nil }

// Problem returns why the schedule needs attention, or nil: it fails, is overdue or blocked, or its last job is
// a dead letter. A paused schedule needs attention only if the job of a RunNow fails or is overdue.
func (s *Stored) Problem() error {
	switch {
	case s.Paused && !s.RunRequested:
		return nil
	case s.Err != nil:
		return s.Err
	case s.Overdue:
		return errStoreOverdue
	case s.Paused:
		return nil
	case s.LastJob.State == sqlq.JobDead:
		return fmt.Errorf("its last job, %s, is a dead letter: %s", s.LastJob.ID, cmp.Or(s.LastJob.Cause, "no cause is recorded"))
	case !s.Blocked:
		return nil
	case s.KeyHolder == "":
		return errors.New("its runs are skipped, because their unique key is taken")
	}
	return fmt.Errorf("its runs are skipped, because job %s has taken their unique key; cancel that job if it cannot finish", s.KeyHolder)
}

var errStoreOverdue = errors.New("due for more than a minute; check that a worker runs the store, and look for an open " +
	"transaction that has changed the schedule, or for a slow database")

// storedLink has the columns that link a schedule to its jobs.
type storedLink struct {
	lastJob  storedRun
	jobTable jobTable // has the jobs lastJob.id and skips.holder
	skips    storedSkips
}

// jobIDs returns the known ids of the last job and of the job that held the key.
func (l *storedLink) jobIDs() []string {
	ids := slices.Compact([]string{l.lastJob.id, l.skips.holder})
	return slices.DeleteFunc(ids, func(id string) bool { return id == "" })
}

// storedRun is one run of a schedule.
type storedRun struct {
	instant stamp
	manual  bool
	queue   string
	id      string // of its job; empty if that is unknown
}

// jobTable names a queue table. It is zero for an outbox. Its schema is empty if it is that of the store, so
// that both can be restored under another name.
type jobTable struct{ schema, name string }

// storedSkips are the runs that were skipped since the last job.
type storedSkips struct {
	instants int64
	reason   SkipReason // of the latest instant
	request  stamp      // of the latest RunNow that was skipped
	holder   string     // the id of the job that held the unique key last
}

// unlink replaces a link that is behind the last instant of its row. Only that instant is known of the last job.
func (s *storedState) unlink() { s.storedLink = storedLink{lastJob: storedRun{instant: s.last}} }

// maxCounted is the most missed instants that one outage adds to a schedule's count.
const maxCounted = 1000

// miss counts the instants of w from first until before end as missed.
func (s *storedState) miss(w When, first, end time.Time) {
	for at, n := first, 0; !at.IsZero() && at.Before(end) && n < maxCounted; at, n = w.Next(at), n+1 {
		s.skips.instants++
		s.skips.reason = SkipMissed
	}
}

// record notes a run that was published to a table. For a duplicate, run.id is the job that holds the key.
func (s *storedState) record(run storedRun, table jobTable, duplicate bool) {
	if len(run.id) > maxName {
		run.id = ""
	}
	s.lastError = ""         // the target has accepted the job
	if table != s.jobTable { // the id would name another job
		s.jobTable = table
		s.lastJob.id = ""
	}
	if !duplicate {
		s.lastJob = run
		s.skips = storedSkips{}
		return
	}
	s.skips.holder = run.id
	if run.manual {
		s.skips.request = run.instant
		return
	}
	s.skips.instants++
	s.skips.reason = SkipDuplicate
}

// describe sets the fields of a schedule that follow from its link and from the jobs of its table.
func (l *storedLink) describe(s *Stored, jobs foundJobs) {
	s.Last = l.lastJob.instant.orZero()
	s.LastJob = jobs.state(l.lastJob.id, l.lastJob.queue)
	s.LastJob.Queue = l.lastJob.queue
	s.LastJob.Table = l.jobTable.name
	s.LastJob.TableSchema = l.jobTable.schema
	s.LastJob.Manual = l.lastJob.manual
	s.Skipped = int(l.skips.instants)
	s.SkipReason = l.skips.reason
	s.RunSkipped = l.skips.request.orZero()
	s.KeyHolder = l.skips.holder
	s.Blocked = l.isBlocked(jobs)
}

// isBlocked reports whether instants are skipped for a taken key. An overlap with a job that does its work does
// not count, because that is what a unique key is for. Other jobs that take the key again and again starve the
// schedule, however they end.
func (l *storedLink) isBlocked(jobs foundJobs) bool {
	if l.skips.reason != SkipDuplicate {
		return false
	}
	holder := jobs.state(l.skips.holder, l.lastJob.queue)
	ended := holder.Gone || holder.State == sqlq.JobCompleted || holder.State == sqlq.JobDead
	working := holder.State == sqlq.JobRunning && holder.Cause == ""
	return !ended && !working || holder.ID != l.lastJob.id && l.skips.instants > 1
}

// err returns the error of the latest enqueue that has failed, or nil.
func (s *storedState) err() error {
	if s.lastError == "" {
		return nil
	}
	return errors.New(s.lastError)
}
