package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/panics"
	"github.com/settlemq/settle/internal/periodic"
)

// This file rejects entries that would not run as often as they appear to.

// sampleTimeout is how long the check waits for an entry's functions. One that blocks must not delay the
// other entries, and is reported once it runs.
const sampleTimeout = time.Second

// checkRuns validates entries, calls their Message, and notes their job types. The caller must not hold mu.
func (s *Scheduler) checkRuns(entries []Entry) error {
	r, err := s.settingsWith(entries)
	if err != nil {
		return err
	}
	for i, e := range entries {
		result := make(chan error, 1)
		go func() {
			result <- panics.Call(e.Name, func() error {
				if err := checkStep(e.When); err != nil {
					return err
				}
				sample := e.Message(periodic.Sample)
				s.jobTypes.Store(e.Name, sample.Type)
				return e.checkUniqueFor(sample.Unique, time.Now())
			})
		}()
		select {
		case err := <-result:
			if invalid, ok := errors.AsType[*FieldError](err); ok { // a panic is reported at each run
				return r.table.Reject(fmt.Sprintf("Entries[%d].%s", i, invalid.Field), fmt.Sprintf("entry %q: %s", e.Name, invalid.Reason), invalid.Fix)
			}
		case <-time.After(sampleTimeout):
		}
	}
	return nil
}

// checkUniqueFor returns a [*FieldError] if the entry's jobs have a fixed key that outlasts an instant.
func (e *Entry) checkUniqueFor(unique settle.Unique, now time.Time) error {
	if !holdsForDuration(unique) {
		return nil
	}
	g := shortestGap(e.When, now)
	if g.checkHold("Message", unique.For) == nil {
		return nil
	}
	// The distant instant reveals a key that follows the calendar, whatever the time of the start.
	first := e.Message(g.from)
	for _, at := range []time.Time{g.to, cmp.Or(e.When.Next(now.AddDate(1, 1, 1)), g.to)} {
		if m := e.Message(at); m.Unique.Key != first.Unique.Key || m.To != first.To {
			return nil
		}
	}
	return g.checkHold("Message", first.Unique.For)
}
