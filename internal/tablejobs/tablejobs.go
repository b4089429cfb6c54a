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

// Reader reads a table that has a Group column.
type Reader interface {
	// Page returns up to limit jobs, the highest row id first, with bodies of up to preview bytes. after
	// is the Next value of the previous page, or empty. The number of its statements does not depend on
	// the number of queues. For [Listing], it reads a bounded number of rows.
	Page(ctx context.Context, f Filter, after string, limit, preview int) (Page, error)
	// Select returns the row ids of all jobs that match, by group. It classifies groups from every row.
	Select(ctx context.Context, f Filter) ([]Part, error)
	// HoldsDeadLetters reports whether some of the first unfinished rows of a group have the final state
	// dead, and none is new, delayed or in flight. It reads a bounded number of rows.
	//
	// Deprecated: Use [Surveyor].
	HoldsDeadLetters(ctx context.Context, group string) (bool, error)
}

// Surveyor is a [Reader] that can classify the groups of its table.
type Surveyor interface {
	Reader
	// Survey returns the groups that have rows, sorted by name. It uses only the filter's Groups, Queues
	// and Purpose. For [Listing], it reads a bounded number of rows.
	Survey(ctx context.Context, f Filter) ([]Group, error)
}

// SurveyorOf returns the Surveyor of a queue's table, or nil if it has none.
func SurveyorOf(table sqlq.Browser) Surveyor {
	source, ok := table.(Source)
	if !ok || table.Table().Group == "" {
		return nil
	}
	surveyor, _ := source.TableJobs().(Surveyor)
	return surveyor
}

// Filter selects jobs. The embedded DeadLetter must be empty, and only Select takes an ID.
type Filter struct {
	sqlq.JobFilter
	// Since and Until bound Info.Processed of a completed job, and Info.Due of any other. Since is
	// inclusive, and Until is exclusive. Zero means no bound.
	Since, Until time.Time
	// IDs, if not empty, selects among these row ids.
	IDs []string
	// Groups decides which unfinished rows are dead letters, and which are omitted.
	Groups
	// Queues has patterns of queues, in which [Wildcard] is any text. Without any, all queues match.
	Queues []string
	// GivenGroups has the patterns by which the user named dead-letter groups. Queues has their queues.
	GivenGroups []string
	// Purpose decides which groups are skipped; see [Filter.Scope].
	Purpose Purpose
	// HasDestination reports that a redrive names the queue that the dead letters go to.
	HasDestination bool
	// Listed is set by a caller that shows one queue after another, as the command does. Patterns then cover
	// the groups as that list shows them. It is nil for one list of the whole table.
	Listed List
}

// Page is one page of jobs.
type Page struct {
	Jobs []Job
	// Counts has one total for each of [sqlq.JobStates]. Only Since, Until and Queues apply to them. They
	// are complete for a small table, and otherwise only if AtLeast is false.
	Counts []sqlq.JobCount
	// Skipped has the sorted groups of KindUnknown whose unfinished rows were omitted.
	Skipped []string
	// Spared has the sorted groups whose scope is [Spared].
	Spared []string
	// Doubtful has the sorted groups that [Filter.Doubts] reports.
	Doubtful []string
	// The other fields are as in [sqlq.JobPage]. A first page that has stopped may also have jobs that
	// later pages list again.
	Scanned      int
	MissingIndex string
	SimilarPaths []string
	Next         string
	Stopped      bool
	AsOf         string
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
