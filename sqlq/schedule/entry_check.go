package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/panics"
)

// This file rejects entries that would not run as often as they appear to.

// sampleTimeout is how long the check waits for an entry's functions. One that blocks must not delay the
// other entries, and is reported once it runs.
const sampleTimeout = time.Second

// sample is what a message of an entry shows about the service that runs it.
type sample struct {
	jobType, destination string
	formerNames          []string // of the job type
}

// checkRuns validates entries, and adds to samples by name. The caller must not hold mu.
func (s *Scheduler) checkRuns(entries []Entry, samples *sync.Map) error {
	r, err := s.settingsWith(entries)
	if err != nil {
		return err
	}
	for i, e := range entries {
		if invalid, ok := errors.AsType[*FieldError](e.check(samples)); ok { // a panic is reported at each run
			return r.table.Reject(fmt.Sprintf("Entries[%d].%s", i, invalid.Field), fmt.Sprintf("entry %q: %s", e.Name, invalid.Reason), invalid.Fix)
		}
	}
	return nil
}

// check calls the entry's Message, and stores the sample of a valid entry. It does nothing if that exists.
func (e Entry) check(samples *sync.Map) error {
	if _, checked := samples.Load(e.Name); checked {
		return nil
	}
	result := make(chan error, 1)
	go func() {
		result <- panics.Call(e.Name, func() error {
			if err := checkStep(e.When); err != nil {
				return err
			}
			m := e.Message(hook.SampleTime())
			if err := e.checkUniqueFor(m.Unique, time.Now()); err != nil {
				return err
			}
			samples.Store(e.Name, sample{m.Type, m.To, hook.FormerNames(m.Type)})
			return nil
		})
	}()
	select {
	case err := <-result:
		return err
	case <-time.After(sampleTimeout):
		return nil
	}
}

// sampleOf returns the sample of an entry, or zero if its Message has failed or was not checked.
func (r *runner) sampleOf(p *entryState) sample {
	stored, _ := r.samples.Load(p.givenName())
	found, _ := stored.(sample)
	return found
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
