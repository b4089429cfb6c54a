// Package pick chooses the rows of a claim when they are not simply the oldest: while shared limits
// exclude some values (skip.go), and while the tenants of a fair queue take turns (fair.go). No index
// has those values, so both read the waiting rows with a scanner (scanner.go).
//
// The package does no I/O and reads no clock. Its results are only candidates: the claim checks each
// row again, so an outdated choice can delay a job, but cannot lose or repeat it.
//
// The package uses these terms:
//
//   - A turn is the run of rows that one tenant gets before the next tenant is served.
//   - A line is one of the two lists in which tenants wait for their turn: the newcomers or the
//     regulars.
//   - A mark is the position of the first skipped row of an excluded value. Claims resume there once
//     the value may run again.
package pick

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Picker chooses rows for one session. It is safe for concurrent use, and makes one call to its
// [Reader] at a time.
type Picker struct {
	reader Reader
	now    func() time.Time

	excluded     atomic.Pointer[exclusions] // nil unless something is excluded
	everExcluded atomic.Bool
	returned     mailbox[returnedRow]

	searching chan struct{} // holds a token during a search, and guards skippers
	skippers  map[Segment]*skipper

	fair *Fair // may be nil
}

// New returns a Picker without exclusions.
func New(reader Reader, now func() time.Time) *Picker {
	return &Picker{reader: reader, now: now, searching: make(chan struct{}, 1), skippers: make(map[Segment]*skipper)}
}

// Exclude replaces the excluded values, and reports whether that has freed any. It does not block.
func (p *Picker) Exclude(all []settle.Exclusion) (freed bool) {
	set := newExclusions(all)
	if set != nil {
		p.everExcluded.Store(true)
	}
	old := p.excluded.Swap(set)
	if old == nil {
		return false
	}
	for v := range old.values {
		if !set.has(v) {
			return true
		}
	}
	return false
}

// Excluding reports whether any value is excluded.
func (p *Picker) Excluding() bool { return p.excluded.Load() != nil }

// returnedRow is a claimable row that a scanner may have passed.
type returnedRow struct {
	id       any
	deferred *Job // set if it waits for a shared limit
}

// Released records that a chosen or claimed row is claimable at its old position.
func (p *Picker) Released(id any) {
	if p.everExcluded.Load() {
		p.returned.put(returnedRow{id: id})
	}
}

// Deferred is like Released for a job that waits for a shared limit.
func (p *Picker) Deferred(j Job) {
	if !p.everExcluded.Load() {
		return
	}
	p.returned.put(returnedRow{j.ID, &j})
	if p.fair != nil {
		p.fair.deferred.put(j)
	}
}

// search is one request for candidates.
type search struct {
	*Picker
	set   *exclusions
	want  int
	aside []any // rows that claims must not take

	ids     []any
	charged []*tenant // of each chosen row, if the queue has weights
	next    time.Time // when a scanner has more to do
}

// beginSearch waits for the previous search to end. The caller must call end.
func (p *Picker) beginSearch(ctx context.Context, want int) (*search, error) {
	select {
	case p.searching <- struct{}{}:
		return &search{Picker: p, set: p.excluded.Load(), want: want, aside: p.reader.Withheld(), next: p.now().Add(scanEvery)}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *search) end() { <-s.searching }

func (s *search) since(t time.Time) time.Duration { return s.now().Sub(t) }

func (s *search) full() bool { return len(s.ids) >= s.want }

func (s *search) add(id any) {
	same := func(other any) bool { return schema.MapKey(other) == schema.MapKey(id) }
	if !slices.ContainsFunc(s.aside, same) && !slices.ContainsFunc(s.ids, same) {
		s.ids = append(s.ids, id)
	}
}

// mailbox keeps events for the next search, so that their senders do not wait for a query. It drops the
// oldest beyond maxMail, because sweeps and claims correct an outdated list of rows.
type mailbox[T any] struct {
	mu     sync.Mutex // guards events
	events []T
}

const maxMail = 256

func (m *mailbox[T]) put(event T) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.events) == maxMail {
		m.events = slices.Delete(m.events, 0, 1)
	}
	m.events = append(m.events, event)
}

func (m *mailbox[T]) takeNewest() (event T, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	last := len(m.events) - 1
	if last < 0 {
		return event, false
	}
	event = m.events[last]
	m.events = slices.Delete(m.events, last, last+1)
	return event, true
}

func (m *mailbox[T]) takeAll() []T {
	m.mu.Lock()
	defer m.mu.Unlock()
	events := m.events
	m.events = nil
	return events
}
