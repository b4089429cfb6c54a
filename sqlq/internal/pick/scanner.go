package pick

import (
	"context"
	"time"
)

// scanner reads the claimable rows of one segment in claim order, and remembers how far it got. A backlog
// is therefore read once, and not for every claim.
//
// Rows can appear before the frontier: late commits, expired leases and releases by other processes.
// Sweeps find them; see sweep.go.
type scanner struct {
	Segment
	pace
	frontier bound     // rows have been read up to here
	endAt    time.Time // when the scan began, or last reached the end

	full   sweep
	recent []sweep
	trail  []checkpoint // earlier frontiers, oldest first; empty until the scan first reaches the end
}

// pace sets how much a scanner reads.
type pace struct {
	page      int           // rows per query
	slice     time.Duration // a sweep reads further pages in one search for this long
	fullEvery time.Duration // the least time between full sweeps
	recents   []sweepPace   // one for each recent sweep
}

const (
	scanEvery = 250 * time.Millisecond // the least time between recent sweeps, and between surveys
	maxSlice  = 250 * time.Millisecond // claims wait for a search, so longer work continues in the next
	maxPage   = 8192
)

func newScanner(in Segment, p pace, now time.Time) scanner {
	c := scanner{Segment: in, pace: p, endAt: now}
	c.full = sweep{sweepPace: sweepPace{pause: p.fullEvery, share: fullShare}, next: now.Add(p.fullEvery)}
	for _, recent := range p.recents {
		c.recent = append(c.recent, sweep{sweepPace: recent, began: now})
	}
	return c
}

// bound is the place just before or after a position. The zero value is the start of a segment.
type bound struct {
	Position
	after bool
}

func (b bound) before(c bound) bool {
	switch {
	case b.ID == nil || c.ID == nil:
		return c.ID != nil
	case b.is(c.Position):
		return !b.after && c.after
	}
	return b.Before(c.Position)
}

// mayPrecede is like before, but allows for any collation of text ids.
func (b bound) mayPrecede(c bound) bool {
	_, text := b.ID.(string)
	return b.before(c) || text && b.Due == c.Due && !b.is(c.Position)
}

// read passes up to size rows from the bound to accept, and moves the bound past each row until accept
// returns false. It reports whether the segment has no more rows.
func (c *scanner) read(ctx context.Context, s *search, columns Columns, at *bound, size int, accept func(Row) bool) (end bool, err error) {
	from := *at
	rows := 0
	accepted := true
	err = s.reader.Read(ctx, Page{Segment: c.Segment, Columns: columns, From: from.Position, Limit: size}, func(r Row) bool {
		rows++
		if rows == 1 && from.after && r.is(from.Position) {
			return true
		}
		accepted = accept(r)
		if accepted {
			*at = bound{r.Position, true}
		}
		return accepted
	})
	stuck := from.after && at.is(from.Position) // no page can start after an invalid time, such as MySQL's zero date
	return err == nil && accepted && (rows < size || stuck), err
}

// pageFunc reads one page from the bound and moves it, as [scanner.read] does.
type pageFunc func(at *bound) (end bool, err error)

// survey moves the frontier toward the end of the segment while hasCapacity returns true.
func (c *scanner) survey(s *search, hasCapacity func() bool, page pageFunc) error {
	began := s.now()
	for hasCapacity() && s.since(began) < maxSlice {
		from := c.frontier
		end, err := page(&c.frontier)
		if end {
			c.reachedEnd(from, s.now())
		}
		if end || err != nil {
			return err
		}
	}
	return nil
}

// reachedEnd records that no row follows the frontier. lastPage is where the page began that has shown this.
//
// The first scan cannot tell which of the rows that it has passed are recent. The trail starts at its last
// page, because sweeps from the first page would read a whole backlog again for several seconds.
func (c *scanner) reachedEnd(lastPage bound, now time.Time) {
	c.endAt = now
	if len(c.trail) == 0 {
		c.trail = []checkpoint{{frontier: lastPage}, {c.frontier, now}}
	}
}
