package schedule

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/brokerjobs"
	"github.com/settlemq/settle/internal/panics"
)

// ErrNoEntry reports that a scheduler has no entry with the given name.
var ErrNoEntry = errors.New("no such entry")

// RunNow publishes one extra message of the named entry, built for the database's current time. The
// entry's last and next run do not change, and the scheduler need not be running. A pause does not apply.
//
// RunNow returns [ErrNoEntry] unless the name is in s.Entries. If the message has a unique key that
// another job holds, RunNow publishes nothing and returns [settle.ErrDuplicate].
func (s *Scheduler) RunNow(ctx context.Context, name string) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(r.entries, func(e *entryState) bool { return strings.EqualFold(e.Name, name) })
	if i < 0 {
		return fmt.Errorf("%s: %w: %q is not in Scheduler.Entries", s.Name(), ErrNoEntry, name)
	}
	entry := r.entries[i]
	now, err := r.clock(ctx)
	if err != nil {
		return r.table.Explain("reading the clock", err)
	}
	return panics.Call(fmt.Sprintf("schedule: the Message or To of entry %q", entry.Name), func() error {
		m := entry.Message(now)
		m.Unique.Tell = m.Unique.Key != "" && !m.Unique.Replace
		ctx := brokerjobs.Scheduled(ctx, brokerjobs.Run{Target: entry.To, Name: rand.Text()}) // the transaction may be repeated
		msgs := []settle.Message{m}
		result, err := r.publish(ctx, entry, entry.To, nil, msgs)
		if err != nil {
			return fmt.Errorf("schedule: publishing %q: %w", entry.Name, err)
		}
		entry.To.Wake()
		r.recordRuns(ctx, entry, nil, result.runs(msgs, TriggerManual, now))
		return nil
	})
}
