package pick

import (
	"context"
	"maps"
	"slices"
	"time"
)

// skipper finds the oldest rows of a segment that are not excluded. Every claimable row that its scanner
// has passed is at or after the mark of one of its values. The marks survive changes of the exclusions,
// because a key at its limit enters and leaves the set with every job.
type skipper struct {
	scanner
	marks map[value]bound // the first skipped row of each value

	backlogs   map[value]int // the rows of each marked value that the frontier has passed
	smallFirst bool          // the last search served small backlogs first
}

// While values are excluded, only the sweeps find expired leases, so they are frequent.
var skipPace = pace{page: 1024, fullEvery: 500 * time.Millisecond, recents: []sweepPace{
	{lateCommit: 5 * time.Second, pause: scanEvery, share: 10},
}}

const (
	firstPage   = 32  // rows per query; pages grow while they yield too few rows
	fillPage    = 512 // larger pages are read only while nothing has been found
	maxSkippers = 1024
)

// Unexcluded returns the ids of up to n rows that are not excluded, and when to call it again if there
// are none. It returns each row once, unless a sweep finds it again.
func (p *Picker) Unexcluded(ctx context.Context, n int) (ids []any, next time.Time, err error) {
	s, err := p.beginSearch(ctx, n)
	if err != nil {
		return nil, p.now(), err
	}
	defer s.end()
	if s.set == nil { // lifted during the wait
		return nil, p.now(), nil
	}
	err = s.addUnexcluded(ctx)
	return s.ids, s.next, err
}

// takeReturned adds returned rows until the search is full. Deferred rows rejoin the backlog of their
// value instead.
func (s *search) takeReturned() {
	for !s.full() {
		r, ok := s.returned.takeNewest() // claims in the usual order may have taken the old ones
		if !ok {
			return
		}
		if r.deferred == nil {
			s.add(r.id)
			continue
		}
		v, excluded := s.set.match(r.deferred.value)
		if k := s.skippers[r.deferred.Segment]; k != nil {
			k.mark(v, r.deferred.Position)
		} else if !excluded {
			s.add(r.id)
		}
	}
}

// addUnexcluded fills the search with the oldest rows that are not excluded.
func (s *search) addUnexcluded(ctx context.Context) error {
	s.takeReturned()
	if s.full() {
		return nil
	}
	if len(s.skippers) > maxSkippers { // this bounds the memory if jobs use many priorities
		clear(s.skippers)
	}
	for in, err := range s.reader.Segments(ctx) {
		if err != nil {
			return err
		}
		k := s.skippers[in]
		if k == nil {
			k = &skipper{scanner: newScanner(in, skipPace, s.now()), marks: make(map[value]bound), backlogs: make(map[value]int)}
			s.skippers[in] = k
		}
		if end, err := k.search(ctx, s); !end || s.full() { // a lower priority must not fill the search
			return err
		}
	}
	return nil
}

// search continues the sweeps that are due, and then reads from the first row that may be claimable.
// It reports whether the segment has no more such rows.
func (k *skipper) search(ctx context.Context, s *search) (end bool, err error) {
	err = k.revisit(s, func(at *bound) (bool, error) {
		marked := s.set.with(slices.Collect(maps.Keys(k.marks))) // their rows are claimed from the mark, in order
		return k.readPage(ctx, s, marked, at, k.page)
	})
	if err != nil {
		return false, err
	}
	if err := k.addSmallBacklogs(ctx, s); err != nil {
		return false, err
	}
	return k.readExcept(ctx, s, s.set)
}

// readExcept adds the oldest rows whose values are not in skip, and reports whether it has added all.
func (k *skipper) readExcept(ctx context.Context, s *search, skip *exclusions) (bool, error) {
	at := k.frontier
	for v, mark := range k.marks {
		if !skip.has(v) && mark.before(at) {
			at = mark
		}
	}
	for size := max(firstPage, s.want+1); !s.full() && (size <= fillPage || len(s.ids) == 0); size = min(4*size, max(size, maxPage)) {
		leads := !at.before(k.frontier)
		from := at
		end, err := k.readPage(ctx, s, skip, &at, size)
		if err != nil {
			return false, err
		}
		if leads { // even if the database orders text ids differently
			k.frontier = at
		}
		k.advance(skip, at, end)
		if end {
			k.reachedEnd(from, s.now())
			return true, nil
		}
	}
	return false, nil
}

// advance records that no row before the bound is claimable unless it is in the set. With end, the
// same holds for the rest of the segment.
func (k *skipper) advance(set *exclusions, to bound, end bool) {
	passed := end || !to.before(k.frontier)
	if k.frontier.before(to) {
		k.frontier = to
	}
	for v, mark := range k.marks {
		switch {
		case set.has(v):
		case passed:
			delete(k.marks, v)
			delete(k.backlogs, v)
		case mark.before(to):
			k.marks[v] = to
		}
	}
}

// readPage is like [scanner.read]. It marks the rows in skip, and adds the others to the search.
func (k *skipper) readPage(ctx context.Context, s *search, skip *exclusions, at *bound, size int) (end bool, err error) {
	pass := k.passer(at)
	return k.read(ctx, s, skip.columns(), at, size, func(r Row) bool {
		if s.full() {
			return false
		}
		if v, excluded := skip.match(r.value); excluded {
			pass(v, r.Position)
		} else {
			s.add(r.ID)
		}
		return true
	})
}

// passer returns a function that marks and counts the skipped rows of the page that moves the bound.
func (k *skipper) passer(at *bound) func(value, Position) {
	var marked *value // the value of the last mark; later rows cannot lower it
	return func(v value, p Position) {
		if !at.before(k.frontier) {
			k.backlogs[v]++
		}
		if marked == nil || v != *marked {
			k.mark(v, p)
			marked = new(v)
		}
	}
}

func (k *skipper) mark(v value, p Position) {
	if known, ok := k.marks[v]; !ok || (bound{Position: p}).before(known) {
		k.marks[v] = bound{Position: p}
	}
}
