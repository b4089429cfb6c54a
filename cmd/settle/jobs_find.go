package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// This file finds a job by its row id before a search, and explains a search that stopped.

// stopped returns the error for a search that ran out of time. If index is not empty, it is the statement
// that would help.
func (p paging) stopped(scanned int, next, index string) error {
	var advice string
	if index != "" {
		advice = fmt.Sprintf("add an index on the key (%s), ", index)
	}
	return partialError(fmt.Sprintf("the search stopped after %v and %s, so there may be more matches; %sraise -timeout, or continue with -after %s",
		p.timeout, count(scanned, "row", "rows"), advice, shellQuote(next)))
}

// rowMatch is the job whose row id is -id. It is listed first, because the search for message IDs may stop
// before it reaches the job's section. The zero value means that there is none.
type rowMatch struct {
	queue *jobQueue
	job   sqlq.Job
}

// findRowMatch returns the job of the sections that has query.ID as its row id and matches the other filters.
func findRowMatch(ctx context.Context, sections []jobSection, query sqlq.JobQuery) (rowMatch, error) {
	if query.ID == "" {
		return rowMatch{}, nil
	}
	query.Limit = 1
	query.Timeout = time.Nanosecond // the row is found before the scan
	var q *jobQueue
	var state sqlq.JobState // of the row in q
	for _, section := range sections {
		if section.jobQueue != q {
			q = section.jobQueue
			job, _ := q.Job(ctx, query.ID, q.deadLetter) // the search reports an error that concerns its sections
			state = job.Status
		}
		if !section.state.Includes(state) {
			continue
		}
		query.State = state
		query.DeadLetter = q.deadLetter
		page, err := q.Jobs(ctx, query)
		if err != nil {
			return rowMatch{}, err
		}
		if len(page.Jobs) > 0 && strings.EqualFold(page.Jobs[0].ID, query.ID) {
			return rowMatch{q, page.Jobs[0]}, nil
		}
	}
	return rowMatch{}, nil
}

// indexIn returns the index of the match among jobs from some queues, or -1. A table of dead letters has its
// own row ids.
func (r rowMatch) indexIn(jobs []sqlq.Job, from []*jobQueue) int {
	for i, job := range jobs {
		if from[i] == r.queue && job.ID == r.job.ID && (job.Status == sqlq.JobDead) == (r.job.Status == sqlq.JobDead) {
			return i
		}
	}
	return -1
}
