package schedule

// This file has the rules by which a stored schedule records its last job, and what it has skipped since.

// storedLink has the columns that link a schedule to its jobs.
type storedLink struct {
	// linked is the row's last instant when the link was written. It differs once a worker of an older
	// release, which does not know these columns, has advanced the row.
	linked   stamp
	lastJob  storedRun
	jobTable jobTable // has the jobs lastJob.id and skips.holder
	skips    storedSkips
}

// storedRun is one run of a schedule.
type storedRun struct {
	instant stamp
	manual  bool
	queue   string
	id      string // of its job; empty if that is unknown
}

// jobTable names a queue table. It is zero for an outbox.
type jobTable struct{ schema, name string }

// storedSkips are the runs that were skipped since the last job.
type storedSkips struct {
	instants int64
	reason   SkipReason // of the latest instant
	request  stamp      // of the latest RunNow that was skipped
	holder   string     // the id of the job that held the unique key last
}

// SkipReason is why an instant has enqueued no job.
type SkipReason string

// The reasons for skipping an instant.
const (
	SkipDuplicate SkipReason = "duplicate" // the job's unique key was taken
	SkipMissed    SkipReason = "missed"    // with MissedNone, it could not be enqueued within a minute
)
