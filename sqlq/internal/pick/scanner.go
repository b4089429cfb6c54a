package pick

import (
	"context"
	"time"
)

// scanner reads the claimable rows of one segment in claim order, and remembers how far it got. A backlog
// is therefore read once, and not for every claim.
//
// Rows can appear before the frontier: late commits, expired leases and releases by other processes.
// Two sweeps find them. The recent one covers the last seconds, and the full one the whole segment.
type scanner struct {
	Segment
	pace
	frontier bound     // rows have been read up to here
	endAt    time.Time // when the scan began, or last reached the end

	full, recent sweep
	trail, fresh bound     // earlier frontiers; the recent sweep starts at trail
	freshAt      time.Time // when fresh was recorded, or zero before the scan first reached the end
}

// pace sets how much a scanner reads.
type pace struct {
	page       int           // rows per query
	slice      time.Duration // a sweep reads further pages in one search for this long
	lateCommit time.Duration // the recent sweep finds commits that are up to this late
	fullEvery  time.Duration // the least time between full sweeps
}

const (
	scanEvery = 250 * time.Millisecond // the least time between recent sweeps, and between surveys
	maxSlice  = 250 * time.Millisecond // claims wait for a search, so longer work continues in the next
	maxPage   = 8192

	// Full sweeps take at most 1/20 of the time, and recent sweeps 1/10.
	fullShare, recentShare = 20, 10
)

func newScanner(in Segment, p pace, now time.Time) scanner {
	return scanner{Segment: in, pace: p, endAt: now, full: sweep{next: now.Add(p.fullEvery)}}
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
		end, err := page(&c.frontier)
		if end {
			c.reachedEnd(s.now())
		}
		if end || err != nil {
			return err
		}
	}
	return nil
}

// reachedEnd records that no row follows the frontier.
func (c *scanner) reachedEnd(now time.Time) {
	c.endAt = now
	if c.freshAt.IsZero() {
		c.trail = c.frontier
		c.fresh = c.frontier
		c.freshAt = now
	}
}

// sweep reads rows before the frontier again, a part in each search.
type sweep struct {
	at      bound
	running bool
	next    time.Time // when the next page may be read
}

// revisit continues the sweeps that are due.
func (c *scanner) revisit(s *search, page pageFunc) error {
	if err := c.sweep(s, &c.full, bound{}, fullShare, c.fullEvery, page); err != nil || c.freshAt.IsZero() {
		return err
	}
	if !c.recent.running && s.since(c.freshAt) >= c.lateCommit {
		c.trail = c.fresh
		c.fresh = c.frontier
		c.freshAt = s.now()
	}
	return c.sweep(s, &c.recent, c.trail, recentShare, scanEvery, page)
}

// sweep continues w if that is due. A sweep starts at from, takes at most 1/share of the
// time, and rests for at least pause when it has reached the frontier or failed.
func (c *scanner) sweep(s *search, w *sweep, from bound, share int, pause time.Duration, page pageFunc) error {
	if !w.running && !from.before(c.frontier) {
		return nil
	}
	if began := s.now(); !s.full() && !began.Before(w.next) {
		if !w.running {
			w.at = from
		}
		for more := true; more; more = w.running && s.since(began) < c.slice {
			end, err := page(&w.at)
			if err != nil {
				w.next = s.now().Add(pause)
				return err
			}
			w.running = !end && w.at.mayPrecede(c.frontier)
		}
		rest := time.Duration(share-1) * min(s.since(began), maxSlice) // a wait for a lock does not predict the next page
		if !w.running {
			rest = max(rest, pause)
		}
		w.next = s.now().Add(rest)
	}
	if w.next.Before(s.next) {
		s.next = w.next
	}
	return nil
}
