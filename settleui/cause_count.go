package settleui

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/sqlq"
)

// This file counts failed jobs by cause, for one queue and for all queues of a table.

const (
	maxGrouped  = 10_000          // failed jobs of one state that a page groups at first
	groupTime   = 2 * time.Second // how long it keeps starting queries for them
	maxEffort   = 5
	causesShown = 100
	causeEnd    = 500 // bytes of each end of a long cause that a row shows
)

// causeCount is the count behind a page of causes. A count that is continued starts again with ten times
// the limits. Any replica can therefore continue it, and the repeated work adds about a tenth.
type causeCount struct {
	Jobs    int
	Hidden  int    // the causes beyond causesShown
	Further string // the address that continues the count; empty if it is complete

	tally action.Tally
	scale int // of the limits
	next  address
}

// newCauseCount returns an empty count for the page at.
func newCauseCount(at address) causeCount {
	effort, _ := strconv.Atoi(at.Effort)
	effort = min(max(effort, 0), maxEffort)
	c := causeCount{scale: 1, next: at.list()}
	for range effort {
		c.scale *= 10
	}
	c.next.View = at.View
	c.next.Effort = strconv.Itoa(effort + 1)
	return c
}

// limit returns the time limit of a page whose first count has the given one.
func (c *causeCount) limit(first time.Duration) time.Duration { return first * time.Duration(c.scale) }

// add counts the jobs of one list, and reports whether it has reached the end. read returns the page after
// a cursor, and the next cursor.
func (c *causeCount) add(read func(after string) ([]action.Failure, string, error)) (complete bool, err error) {
	seen := make(map[string]bool) // a job is listed again if it becomes due meanwhile
	var after string
	for began := time.Now(); len(seen) < maxGrouped*c.scale && time.Since(began) < c.limit(groupTime); {
		page, next, err := read(after)
		if errors.Is(err, context.DeadlineExceeded) && c.Jobs > 0 {
			break
		}
		if err != nil {
			return false, err
		}
		for _, f := range page {
			if !seen[f.ID] {
				seen[f.ID] = true
				c.tally.Add(f)
				c.Jobs++
			}
		}
		if after = next; next == "" {
			return true, nil
		}
	}
	c.Further = c.next.String()
	return false, nil
}

// shown returns the most frequent causes, and sets Hidden.
func (c *causeCount) shown() []*action.Cause {
	c.Hidden = max(c.tally.Len()-causesShown, 0)
	return c.tally.Sorted()[:c.tally.Len()-c.Hidden]
}

// causeText returns both ends of a long cause, because a wrapped error has its reason last.
func causeText(c *action.Cause) string {
	return cut(reason.Abridge(c.Text, causeEnd, causeEnd), 2*causeEnd+len(reason.Gap))
}

// cutAll shortens names for display.
func cutAll(names []string) (all []string) {
	for _, name := range names {
		all = append(all, cut(name, excerptSize))
	}
	return all
}

// failedJobs returns the list of the waiting jobs of q that have failed, with the filters of at.
func (q queue) failedJobs(at address) address {
	to := at.inState(string(sqlq.JobRetrying))
	to.Source = q.Key
	to.Final = ""
	to.Due = true
	return to
}
