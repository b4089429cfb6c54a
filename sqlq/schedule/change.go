package schedule

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file adds and removes entries while a scheduler runs.

// Add appends entries to s.Entries, also while the scheduler runs. If one is invalid or its name is
// taken, Add returns a [*settle.ConfigError] and adds none. It is safe for concurrent use.
//
// Add affects only this process, and must be repeated after a restart. An entry that has run before
// continues from its last instant, so Missed applies to the instants since then.
func (s *Scheduler) Add(entries ...Entry) error {
	var samples sync.Map // those of a rejected call must not apply to other entries of the same names
	if err := s.checkRuns(entries, &samples); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	checked, err := s.settingsWith(entries)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if s.index(e.Name) >= 0 {
			return checked.table.Reject("Add", fmt.Sprintf("duplicate entry name %q", e.Name), "use another name, or call Remove first")
		}
	}
	for name, found := range samples.Range {
		s.samples.Store(name, found)
	}
	s.Entries = slices.Concat(s.Entries, entries)
	s.changed = true
	for _, r := range s.runners {
		for _, p := range checked.entries {
			r.entries = append(r.entries, &entryState{Entry: p.Entry, id: p.id})
		}
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
	return nil
}

// Remove removes the named entry from s.Entries, also while the scheduler runs, and waits until this
// process has stopped publishing it. If ctx ends first, the entry is still removed. Remove does nothing
// if there is no such entry. It is safe for concurrent use.
//
// Jobs that are already enqueued stay, and so does the entry's row, until [Scheduler.Forget]. Other
// processes continue to publish the entry until they remove it too.
func (s *Scheduler) Remove(ctx context.Context, name string) error {
	var removed []*entryState
	s.mu.Lock()
	if i := s.index(name); i >= 0 {
		s.samples.Delete(s.Entries[i].Name)
		s.Entries = slices.Delete(slices.Clone(s.Entries), i, i+1)
		s.changed = true
		for _, r := range s.runners {
			r.entries[i].removed.Store(true)
			removed = append(removed, r.entries[i])
			r.entries = slices.Delete(slices.Clone(r.entries), i, i+1)
		}
	}
	s.mu.Unlock()
	for _, p := range removed {
		for p.busy.Load() {
			if !ctxtime.Sleep(ctx, 10*time.Millisecond) {
				return fmt.Errorf("%s: entry %q is still publishing: %w", s.Name(), name, ctx.Err())
			}
		}
	}
	return nil
}

// index returns the position of the named entry, or -1. The caller holds mu.
func (s *Scheduler) index(name string) int {
	return slices.IndexFunc(s.Entries, func(e Entry) bool { return strings.EqualFold(e.Name, name) })
}

// join returns a runner whose entries follow Add and Remove until leave is called.
func (s *Scheduler) join() (r *runner, err error) {
	s.mu.Lock()
	entries := s.Entries
	s.mu.Unlock()
	if err := s.checkRuns(entries, &s.samples); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r, err = s.settingsWith(s.Entries); err == nil {
		s.runners = append(s.runners, r)
	}
	return r, err
}

func (s *Scheduler) leave(r *runner) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runners = slices.DeleteFunc(s.runners, func(other *runner) bool { return other == r })
}

// current returns the runner's entries.
func (r *runner) current() []*entryState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.entries
}
