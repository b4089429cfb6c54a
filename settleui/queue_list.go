package settleui

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// This file filters, sorts and pages the queues of the overview.

const queuesShown = 10 // per page

// queueList is one page of the queues.
type queueList struct {
	listPage   // among the queues that match
	Rows       []summary
	Unfiltered int // the number of all queues
}

// queueOrders lists the values of address.Sort, other than the empty one.
func queueOrders() []string {
	all := []string{"name", "oldest", "failing"}
	for _, state := range sqlq.JobStates() {
		all = append(all, string(state))
	}
	return all
}

// checkQueueList validates the parameters of the overview, and returns the number of queues to skip.
func checkQueueList(at address) (skip int, err error) {
	if at.Sort != "" && !slices.Contains(queueOrders(), at.Sort) {
		return 0, inputError{fmt.Errorf("unknown order %q: use one of %v", cut(at.Sort, excerptSize), queueOrders())}
	}
	skip, err = strconv.Atoi(cmp.Or(at.After, "0"))
	if err != nil || skip < 0 {
		return 0, inputError{fmt.Errorf("invalid position %q: start at the first page", cut(at.After, excerptSize))}
	}
	return skip, nil
}

// sortsByCount reports whether sorting needs the counts of every queue.
func (a address) sortsByCount() bool { return slices.Contains(sqlq.JobStates(), sqlq.JobState(a.Sort)) }

// filterQueues returns the queues that the address selects.
func filterQueues(all []summary, at address) []summary {
	part := strings.ToLower(strings.TrimSpace(at.Name))
	return slices.DeleteFunc(slices.Clone(all), func(s summary) bool {
		return at.Queue != "" && s.Label != at.Queue || !strings.Contains(strings.ToLower(s.Label), part)
	})
}

// sortQueues sorts by name, or by a figure with the highest first. An empty order changes nothing.
func sortQueues(rows []summary, order string) {
	if order == "" {
		return
	}
	figure := func(s *summary) float64 {
		switch order {
		case "oldest":
			return s.Activity.age.Seconds()
		case "failing":
			return s.Activity.failureRate
		}
		for _, c := range s.Counts {
			if c.State == order {
				return float64(c.n)
			}
		}
		return 0
	}
	slices.SortStableFunc(rows, func(a, b summary) int {
		return cmp.Or(cmp.Compare(figure(&b), figure(&a)), cmp.Compare(a.Label, b.Label))
	})
}
