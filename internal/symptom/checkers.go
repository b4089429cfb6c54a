package symptom

import (
	"context"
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
