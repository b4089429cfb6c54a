package symptom

import (
	"context"
	"time"
)

// This file connects the packages that find problems, without adding to their APIs or dependencies.

// Checker is an observer of a runtime that has findings of its own. The runtime calls Findings at each
// check, from one goroutine, and treats the results like those of its Board.
type Checker interface {
	Findings(ctx context.Context) []Finding
}

// Running returns the services of a *settle.Runtime, and a context that has the values of Run and ends
// with it. The context is nil before Run. Package settle sets Running during initialization.
var Running func(runtime any) (ctx context.Context, services []any)

// Schedulers returns the number of entries of the schedulers of a *settle.Runtime, by service name.
// Package sqlq/schedule sets it during initialization.
var Schedulers = func(runtime any) map[string]int { return nil }

// LateEntry is a schedule entry that is overdue.
type LateEntry struct {
	Scheduler string // the name of the service
	Name      string
	Due       time.Time // may be zero
	Defined   bool      // this process has the entry
	Skipped   bool      // a scheduler has run another entry of the table since Due
}

// LateEntries returns the overdue entries in the table of a *schedule.Scheduler, and nothing for
// another service. Package sqlq/schedule sets it during initialization.
var LateEntries = func(ctx context.Context, service any) ([]LateEntry, error) { return nil, nil }
