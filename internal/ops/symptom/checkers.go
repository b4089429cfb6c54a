package symptom

import (
	"context"
	"fmt"
	"time"
)

// This file has the interfaces through which other packages contribute problems.

// Checker is an observer of a runtime that has findings of its own. The runtime calls Findings at each
// check, from one goroutine, and treats the results like those of its Board.
type Checker interface {
	Findings(ctx context.Context) []Finding
}

// Scheduler is a *schedule.Scheduler, whose dependencies a program without schedules should not link.
type Scheduler interface {
	Name() string
	Len() int
	Overdue(ctx context.Context) ([]LateEntry, error)
}

// Schedulers returns those of a runtime's services that are schedulers.
func Schedulers[S any](services []S) (all []Scheduler) {
	for _, service := range services {
		if s, ok := any(service).(Scheduler); ok {
			all = append(all, s)
		}
	}
	return all
}

// LateEntry is a schedule entry that is overdue.
type LateEntry struct {
	Scheduler string // the name of the service
	Name      string
	Due       time.Time // may be zero
	Defined   bool      // this process has the entry
	Skipped   bool      // a scheduler has run another entry of the table since Due
}

// EntriesName returns the name of the problem of a scheduler whose entries need attention.
func EntriesName(scheduler string) string { return scheduler + ": jobs" }

// EntriesText returns the text of that problem. The example is blocked, or else its last job is a dead letter.
func EntriesText(count int, example string, blocked bool) string {
	remedy := "Its last job is a dead letter; fix the cause, then redrive or delete that job."
	if blocked {
		remedy = "Its runs are skipped, because a job has taken their unique key; cancel that job if it cannot finish."
	}
	return fmt.Sprintf("Schedules that are blocked or whose last job is a dead letter: %d, such as %q. %s", count, example, remedy)
}
