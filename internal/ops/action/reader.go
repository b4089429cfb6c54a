package action

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// This file declares how the queues of a table are read together. sqlq/internal/admin implements it.

// Source is a queue whose table can be read as a whole.
type Source interface {
	TableJobs() Reader
}

// Reader reads a table that has a Group column.
type Reader interface {
	// Page returns up to limit jobs, the highest row id first, with bodies of up to preview bytes. after
	// is the Next value of the previous page, or empty. The number of its statements does not depend on
	// the number of queues. Unless the filter Changes jobs, it reads a bounded number of rows.
	Page(ctx context.Context, f Filter, after string, limit, preview int) (Page, error)
	// Search returns a page of the jobs in some sections, the highest row id first, and the index of each
	// job's section. All pages together read the table at most once. The query's State is empty or
	// JobCompleted, and its ID selects only a Message.ID. isPart reports that the sections may omit much of
	// the table; it affects only the cost.
	Search(ctx context.Context, query sqlq.JobQuery, sections []Section, isPart bool) (page sqlq.JobPage, in []int, err error)
	// Vacant maps a section to true if it has no job, so that a search can skip it. It may miss empty sections, such
	// as those of completed jobs or of a large group. It reads a bounded number of rows of each group, and its number
	// of statements does not depend on the number of groups.
	Vacant(ctx context.Context, sections []Section) (map[Section]bool, error)
	// Select returns the row ids of all jobs that match, by group, and the groups that it skips.
	Select(ctx context.Context, f Filter) ([]Part, []Skip, error)
	// Survey returns the groups that have rows, sorted by name. It reads a bounded number of rows, and
	// only of the groups that the filter's Queues select.
	Survey(ctx context.Context, f Filter) ([]Group, error)
}

// BacklogCounter is a [Reader] that counts the backlog of its own queue without a limit.
type BacklogCounter interface {
	// CountBacklog returns the number of due rows, and optionally of delayed rows too. It reads only the
	// claim index, which cannot distinguish running jobs from ready ones. With a context from
	// countcache.AllowUntil, the result is cached, and complete is false while there is none.
	CountBacklog(ctx context.Context, withDelayed bool) (n int, complete bool, err error)
}

// CopyFinder is a [Reader] that knows which jobs of its own queue were run again with [sqlq.JobChange].AsOf.
type CopyFinder interface {
	// LastCopy returns when a completed job was last run again. It returns zero if there is no record, which
	// lasts for at least [sqlq.RunAgainMemory].
	LastCopy(ctx context.Context, job *sqlq.Job) (time.Time, error)
}

// ReaderOf returns the Reader of a queue's table, or nil if it has none.
func ReaderOf(table sqlq.Browser) Reader {
	if source, ok := table.(Source); ok && table.Table().Group != "" {
		return source.TableJobs()
	}
	return nil
}

// Filter selects jobs. The embedded DeadLetter must be empty, and only Select takes an ID.
type Filter struct {
	sqlq.JobFilter
	// Since and Until bound Info.Processed of a completed job, and Info.Due of any other. Since is
	// inclusive, and Until is exclusive. Zero means no bound.
	Since, Until time.Time
	// IDs, if not empty, selects among these row ids.
	IDs []string
	// Groups decides which unfinished rows are dead letters.
	Groups
	// Queues has patterns of queues, in which [Wildcard] is any text. Without any, all queues match.
	Queues []string
	// Changes reports that the jobs are selected for an action, and not for a list; see [Filter.Scope].
	Changes bool
}

// Section is the jobs of a group in one of [sqlq.JobStates]. With JobDead, the group's unfinished rows are
// dead letters.
type Section struct {
	Group string
	State sqlq.JobState
}

// Page is one page of jobs.
type Page struct {
	Jobs []Job
	// Counts has one total for each of [sqlq.JobStates]. Only Since, Until and Queues apply to them. They
	// are complete for a small table, and otherwise only if AtLeast is false.
	Counts []sqlq.JobCount
	// Skipped is sorted by group.
	Skipped []Skip
	// Unknown has the sorted groups of KindUnknown whose rows are listed.
	Unknown []string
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

// Skip is a group with rows that the patterns match, but that a selection leaves out.
type Skip struct{ Group, Reason string }
