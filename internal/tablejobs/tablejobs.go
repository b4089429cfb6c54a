// Package tablejobs is the interface through which the web UI and the settle command read the jobs of all
// queues of a table.
package tablejobs

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// Source is a queue whose table can be read as a whole.
type Source interface {
	TableJobs() Reader
}

// Reader reads a table that has a Group column. The number of its statements does not depend on the
// number of queues. Each call scans the table's unfinished rows, unless Filter.IDs is set.
type Reader interface {
	// Page returns up to limit jobs, the highest row id first, with bodies of up to preview bytes. after
	// is the Next value of the previous page, or empty.
	Page(ctx context.Context, f Filter, after string, limit, preview int) (Page, error)
	// Select returns the row ids of all jobs that match, by group.
	Select(ctx context.Context, f Filter) ([]Part, error)
	// HoldsDeadLetters reports whether some of the first unfinished rows of a group have the final state
	// dead, and none is new, delayed or in flight. It reads a bounded number of rows.
	HoldsDeadLetters(ctx context.Context, group string) (bool, error)
}

// Filter selects jobs. The embedded ID and DeadLetter must be empty.
type Filter struct {
	sqlq.JobFilter
	// Since and Until bound Info.Processed of a completed job, and Info.Due of any other. Since is
	// inclusive, and Until is exclusive. Zero means no bound.
	Since, Until time.Time
	// IDs, if not empty, selects among these row ids.
	IDs []string
	// Groups decides which unfinished rows are dead letters, and which are omitted. A row whose final
	// state is dead is a dead letter in any group that this process does not consume.
	Groups
}

// Page is one page of jobs.
type Page struct {
	Jobs []Job
	// Counts has one total for each of [sqlq.JobStates]. Only Since, Until and IDs apply to them.
	Counts []sqlq.JobCount
	// Skipped has the sorted groups of KindUnknown whose unfinished rows were omitted.
	Skipped []string
	// Next, Stopped and AsOf are as in [sqlq.JobPage].
	Next    string
	Stopped bool
	AsOf    string
}

// Job is a job with the name of its queue. For a dead letter, that is the result of [Groups.QueueOf].
type Job struct {
	sqlq.Job
	Queue string
}

// Part is the selected jobs of one group.
type Part struct {
	Queue, Group string
	IDs          []string
	// Latest is when the newest of the dead letters failed. It is zero for other states.
	Latest time.Time
}
