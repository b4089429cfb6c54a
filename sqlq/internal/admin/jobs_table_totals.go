package admin

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file counts the jobs of all queues of a table. Large totals are counted again with a higher
// limit, for as long as time allows.

const (
	totalsTime   = 100 * time.Millisecond
	headsTime    = 400 * time.Millisecond // for filtering the first rows of large groups
	totalsGrowth = 4                      // of the limit, and so of the time, from one round to the next
)

// totals returns the number of jobs in each state. elapsed is how long the survey has taken.
func (s *survey) totals(ctx context.Context, elapsed time.Duration) ([]sqlq.JobCount, error) {
	limit := s.maxSorted()
	completed, err := s.countCompleted(ctx, limit)
	if err != nil {
		return nil, err
	}
	deadline := time.Now().Add(totalsTime)
	limited, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for !s.filter.Changes && totalsGrowth*elapsed < time.Until(deadline) {
		large := s.uncounted()
		isCapped := limit/max(len(large), 1) >= s.maxRows
		if isCapped || len(large) == 0 && !completed.AtLeast {
			break
		}
		began := time.Now()
		recounts := completed.AtLeast && limit < s.maxRows
		limit *= totalsGrowth
		err := s.readClasses(limited, large, min(max(limit/max(len(large), 1), smallGroup), s.maxRows))
		if err == nil && recounts {
			var more sqlq.JobCount
			if more, err = s.countCompleted(limited, min(limit, s.maxRows)); err == nil {
				completed = more
			}
		}
		if err != nil && time.Now().Before(deadline) {
			return nil, err
		}
		elapsed = time.Since(began)
	}
	var counts []sqlq.JobCount
	for _, state := range sqlq.JobStates() {
		count := completed
		if state != sqlq.JobCompleted {
			count = s.countUnfinished(state)
		}
		count.State = state
		count.Unknown = s.q.unknown(state, s.filter.DeadLetter)
		counts = append(counts, count)
	}
	return counts, nil
}

// uncounted returns the groups whose unread rows belong to a total.
func (s *survey) uncounted() []string {
	covered := namesOf(slices.Concat(s.covered(sqlq.JobReady), s.covered(sqlq.JobDead)))
	slices.Sort(covered)
	return slices.DeleteFunc(slices.Compact(covered), func(group string) bool { return !s.partial[group] })
}

func (s *survey) countUnfinished(state sqlq.JobState) (count sqlq.JobCount) {
	for _, g := range s.covered(state) {
		count.N += s.rowsIn(g, state)
		count.AtLeast = count.AtLeast || s.partial[g.Name]
	}
	return count
}

func (s *survey) countCompleted(ctx context.Context, limit int) (count sqlq.JobCount, err error) {
	groups := namesOf(s.covered(sqlq.JobCompleted))
	if len(groups) == 0 || !s.flat.Has(schema.RoleProcessedAt) {
		return count, nil
	}
	first := s.d.First(s.completed("1 AS settle_n", groups...), limit)
	err = s.query(ctx, "SELECT COUNT(*) FROM ("+first+") AS c", s.args, func(rows driver.Rows) error { return rows.Scan(&count.N) })
	count.AtLeast = count.N == limit
	return count, err
}

// totalOf returns the sum of the counts of the states that state includes.
func totalOf(counts []sqlq.JobCount, state sqlq.JobState) (total sqlq.JobCount) {
	for _, c := range counts {
		if state.Includes(c.State) {
			total.N += c.N
			total.AtLeast = total.AtLeast || c.AtLeast
		}
	}
	return total
}
