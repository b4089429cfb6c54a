package sqlq

import (
	"context"
	"time"
)

// Browser lists, searches and changes the jobs of one queue, for tools such as the web UI and the
// settle command. The queues of the postgres, mysql and sqlite packages implement it. It is safe
// for concurrent use.
//
// A request that the table cannot answer, such as running jobs without a [Lease], fails with an
// error that matches [errors.ErrUnsupported] and gives the reason.
type Browser interface {
	Queue

	// Queues lists the queues that have rows in this queue's table, sorted by name. A table without
	// a Group column has one queue, whose name is empty.
	Queues(ctx context.Context) ([]TableQueue, error)
	// WithQueue returns the queue with the given name in the same table. It does no I/O.
	WithQueue(name string) Browser

	// CountJobs returns one count for each of [JobStates], in that order. deadLetter is the queue's
	// [settle.Options].DeadLetter, or empty. Counting stops after about 100,000 rows per state.
	//
	// Use CountJobs for a dashboard, [settle.DepthSource] for monitoring, and [Queue].Len for an
	// exact total.
	CountJobs(ctx context.Context, deadLetter string) ([]JobCount, error)
	// Jobs returns a page of the jobs in one state. Ready jobs are in the order in which they will
	// run. Completed and dead jobs are sorted newest first, and all others by due time. A call does a
	// bounded amount of work; see [JobPage].Stopped.
	//
	// Use Jobs to browse or search one state, [Queue].List to visit every message, and
	// [Browser].SelectJobs for the ids of a bulk change.
	Jobs(ctx context.Context, q JobQuery) (JobPage, error)
	// Job returns the job with the given row id and its whole body, or [ErrNotFound]. If deadLetter
	// is not empty, Job also looks in that dead-letter queue.
	Job(ctx context.Context, id, deadLetter string) (Job, error)

	// SelectJobs returns the row ids of all jobs that match f. It has no time limit other than ctx.
	//
	// Use SelectJobs before [Browser].ChangeJobs, [Browser].Jobs to browse or search one state,
	// and [Queue].List to visit every message.
	SelectJobs(ctx context.Context, f JobFilter) ([]string, error)
	// ChangeJobs applies a change to the jobs with the given row ids, in short transactions. A
	// job that cannot be changed is counted in the result, and the others continue. An error means
	// that the call ended early; the result then counts the changes known to be committed.
	ChangeJobs(ctx context.Context, ids []string, c JobChange) (JobResult, error)
}

// TableQueue is one queue of a table.
type TableQueue struct {
	// Name is the value of the Group column.
	Name string
	// DeadLetter is the group that is named like this queue's dead-letter queue, or empty if no such
	// group has rows. Such a name is Name, one of ".-_", and "dead" or "dlq". That group is not
	// listed separately.
	DeadLetter string
}

// JobState is the state of a job. Unlike [State], it separates retries from scheduled jobs.
type JobState string

// The states of a job.
const (
	JobReady     JobState = "ready"     // due and waiting for a worker
	JobScheduled JobState = "scheduled" // not yet due, with no attempt spent
	JobRetrying  JobState = "retrying"  // waiting for the backoff after a failed attempt
	JobRunning   JobState = "running"   // leased to a worker
	JobCompleted JobState = "completed" // acked, dropped or cancelled, and retained
	JobDead      JobState = "dead"      // dead-lettered
)

// These values stand for several states in [JobFilter].State and [JobChange].IfState. A job that moves
// between those states stays selected. No job has one of them as its Status.
const (
	JobWaiting    JobState = "waiting"    // ready, scheduled or retrying
	JobUnfinished JobState = "unfinished" // waiting or running
)

// Includes reports whether s is the state other, or stands for it.
func (s JobState) Includes(other JobState) bool {
	switch other {
	case JobReady, JobScheduled, JobRetrying, JobWaiting:
		return s == other || s == JobWaiting || s == JobUnfinished
	case JobRunning:
		return s == other || s == JobUnfinished
	}
	return s == other
}

// JobStates returns all states in display order.
func JobStates() []JobState {
	return []JobState{JobReady, JobScheduled, JobRetrying, JobRunning, JobCompleted, JobDead}
}

// JobCount is the number of jobs in one state.
type JobCount struct {
	State JobState
	N     int
	// AtLeast reports that counting stopped early, so there may be more than N jobs.
	AtLeast bool
	// Unknown is the reason why the table cannot count or list this state, or empty.
	Unknown string
	// Succeeded, Dropped, Cancelled and Expired divide the N of JobCompleted by [FinalState], if the
	// table has the job record. The remainder was completed by processes that keep no record.
	Succeeded, Dropped, Cancelled, Expired int
}

// Job is a message with the details that a [Browser] shows. Info.Cause is its last error.
type Job struct {
	Info
	// Status is the job's state.
	Status JobState
	// Size is the length of the whole body in bytes. It exceeds len(Message.Body) in a preview.
	Size int
	// UniqueKey is the unique key that the row holds, or empty.
	UniqueKey string
	// Expires is when the job expires, or zero.
	Expires time.Time
}

// HasFailed reports whether the job has a last error, is dead, or waits after an attempt.
func (j *Job) HasFailed() bool {
	return j.Cause != "" || j.Status == JobDead || JobWaiting.Includes(j.Status) && j.Attempts > 0
}

// JobFilter selects jobs. Every field that is set must match. Values are compared literally; there
// are no wildcards.
type JobFilter struct {
	// State is required, except for deleting jobs. It may be [JobWaiting] or [JobUnfinished].
	State JobState
	// Failed selects the waiting jobs that have spent an attempt or have a last error, whether or not
	// they are due. Those that are not yet due are listed first.
	Failed bool
	// DeadLetter is the queue's [settle.Options].DeadLetter. JobDead requires it, and the other
	// states ignore it.
	DeadLetter string
	// Type equals Message.Type.
	Type string
	// Key equals Message.Key or the unique key.
	Key string
	// ID equals the row id or Message.ID. SelectJobs and DeleteJobs fail if it is the row id of one job and
	// the Message.ID of another. RowID and MessageID each have one meaning. Set at most one of the three.
	ID, RowID, MessageID string
	// Text occurs in the body, the last error, the type, the key, Message.ID or a header value,
	// ignoring case.
	Text string
	// AsOf is a value of [JobPage].AsOf. It excludes the jobs that were enqueued after that page was
	// read. It does not freeze states: an older job that has entered State since then matches. To
	// change exactly the jobs that a user confirms, call SelectJobs before asking.
	AsOf string
	// Final equals Info.Final. It requires the state JobCompleted and a table with the job record.
	Final FinalState
	// CauseID selects the jobs whose last error is in one row of settle jobs causes, which prints the IDs.
	// It selects no job unless [Job.HasFailed].
	CauseID string
	// Argument is PATH=VALUE, such as Order=10444 or Items[0].SKU=A-7. It selects the jobs whose body is
	// JSON that has the value at the path. The value is compared with a string, a number, true, false or
	// null. Names and values are case-sensitive. If the value is data, call [ArgumentEquals]. SelectJobs and
	// DeleteJobs reject a value that the syntax would alter, such as one with outer spaces or quotes.
	Argument string
	// Schedule selects the jobs of the scheduler's entry with this name, ignoring case. StoredSchedule
	// selects those of the stored schedule with exactly this name. Both require a Headers column.
	Schedule, StoredSchedule string
}

// JobQuery selects a page of jobs.
type JobQuery struct {
	JobFilter
	// After is the Next value of the previous page. Leave it empty for the first page.
	After string
	// Limit is the page size. The default is 100 and the maximum 1,000.
	Limit int
	// Preview, if positive, truncates each Message.Body to this many bytes. Text still searches the
	// whole body.
	Preview int
	// Record makes a page with a Preview include the whole job record: History, Result and Steps.
	Record bool
	// Timeout is how long the call scans for matches before it returns those that it has found. The
	// default is 2 s. Without a Timeout and a filter, the first page scans about 6,000 rows instead.
	Timeout time.Duration
}

// JobPage is one page of jobs.
type JobPage struct {
	Jobs []Job
	// Next is the value of JobQuery.After for the next page. It is empty after the last page.
	Next string
	// Stopped reports that the scan stopped early, so the page may lack jobs or be empty. Next
	// continues the scan.
	Stopped bool
	// Scanned is the number of rows that the call examined.
	Scanned int
	// MissingIndex is the CREATE INDEX statement that would let a search by Key finish without a
	// scan. It is set only if the scan stopped early, and the table lacks that index.
	MissingIndex string
	// SimilarPaths has up to five other paths at which the scanned jobs have the value of Argument, such
	// as order for Order=10444, or tags[0] for tags=vip. It is set only if the page has no jobs.
	SimilarPaths []string
	// AsOf identifies the jobs that existed when the page was read; see [JobFilter].AsOf. It is empty
	// if the table has neither an integer ID nor a CreatedAt column.
	AsOf string
}

// JobAction is a kind of change to a job.
type JobAction string

// The actions of [Browser.ChangeJobs]. Package deadletter redrives and deletes dead jobs.
const (
	JobRunNow      JobAction = "run"      // make a scheduled or retrying job due now
	JobCancel      JobAction = "cancel"   // cancel the job, as [Queue.Cancel] does
	JobSetPriority JobAction = "priority" // set the priority of a waiting job
	// JobRunAgain enqueues a copy of a completed job, which itself stays completed. The copy is a new
	// job: it has no Message.ID, unique key or expiry, and starts at attempt 1. Repeating the call
	// enqueues another copy, unless it has the same JobChange.Once.
	// Columns that the [Table] does not name are not copied.
	JobRunAgain JobAction = "again"
	// JobDelete deletes a job in any state but running, as a queue's DeleteJobs method does.
	JobDelete JobAction = "delete"
)

// JobChange describes a change to jobs.
type JobChange struct {
	Action JobAction
	// Priority is the new priority for JobSetPriority.
	Priority int
	// IfState, if set, skips the jobs that are no longer in this state. With [JobWaiting], JobRunNow
	// counts a job that is already due as done.
	IfState JobState
	// Once, if set, identifies a request for JobRunAgain. For [RunAgainMemory], calls with the same value
	// copy each job at most once, and skip it afterwards with an error that matches [settle.ErrDuplicate].
	// Once has no effect in a table without the Unique, Group and RetryAfter columns.
	Once string
	// AsOf, if set, is the [JobPage].AsOf of the page on which a user chose JobRunAgain. A job is then skipped
	// as with Once if any call with an AsOf has copied it since that page was read. It needs the same columns.
	AsOf string
	// DeadLetter is the queue's dead-letter queue, whose jobs JobDelete then also deletes. A separate
	// table has its own ids, so it is covered only if IfState is JobDead.
	DeadLetter string
	// Progress, if set, is called after each transaction, on the caller's goroutine.
	Progress func(JobResult)
}

// RunAgainMemory is how long a table remembers the copies of a [JobChange] with Once or AsOf.
const RunAgainMemory = 25 * time.Hour

// JobResult counts the outcome of [Browser.ChangeJobs].
type JobResult struct {
	Total   int // distinct ids
	Done    int // changed
	Skipped int // gone, running, already due or not in JobChange.IfState
	Failed  int // rejected by the database, or expired
	// Errors holds the reasons for the first 100 skipped jobs and the first 100 failed jobs.
	Errors []JobError
	// OpenBatches has the IDs of the open batches of which a child has lost a completion job to a deletion.
	// If that job was meant to close the batch, close or cancel it yourself.
	OpenBatches []string
	// Parents has the IDs of the jobs that remain after a deletion, and of which it has deleted a child. Their
	// steps may hold that child's arguments, result or error.
	Parents []string
}

// JobError is the reason why one job was not changed.
type JobError struct {
	ID string
	// Skipped reports that the job counts as skipped, not as failed.
	Skipped bool
	// Err matches [ErrNotFound] if the job is gone, and [ErrInFlight] if it is running.
	Err error
}
