// Package tablejobs is the interface through which the web UI reads the jobs of all queues of a table.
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
}

// Filter selects jobs. The embedded ID and DeadLetter must be empty.
type Filter struct {
	sqlq.JobFilter
	// Since and Until bound Info.Processed of a completed job, and Info.Due of any other. Since is
	// inclusive, and Until is exclusive. Zero means no bound.
	Since, Until time.Time
	// IDs, if not empty, selects among these row ids.
	IDs []string
	// DeadLetters maps a dead-letter group to its queue. Groups with the usual names need no entry; see
	// [sqlq.TableQueue].
	DeadLetters map[string]string
}

// Page is one page of jobs.
type Page struct {
	Jobs []Job
	// Counts has one total for each of [sqlq.JobStates]. Only Since, Until and IDs apply to them.
	Counts []sqlq.JobCount
	// Next, Stopped and AsOf are as in [sqlq.JobPage].
	Next    string
	Stopped bool
	AsOf    string
}

// Job is a job with the name of its queue, which differs from Group for a dead letter.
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
