package pick

import (
	"slices"
	"time"
)

// This file finds the rows that appear before a scanner's frontier. A recent sweep covers the rows that have
// become due in the last seconds, and the full sweep covers the whole segment.

// sweep reads rows before the frontier again, a part in each search.
type sweep struct {
	sweepPace
	at      bound
	running bool
	began   time.Time // when it last started, or had nothing to read
	next    time.Time // when the next page may be read
}

// sweepPace sets the range and the cost of a sweep.
type sweepPace struct {
	lateCommit time.Duration // a recent sweep finds the rows that commit up to this long after they are due
	pause      time.Duration // the least rest after it has reached the frontier or failed
	share      int           // it takes at most 1/share of the time
}

// checkpoint is where the frontier was at a time. Rows that became due later follow it.
type checkpoint struct {
	frontier bound
	at       time.Time
}

const (
	fullShare = 20
	// maxTrail is at least 16 s of checkpoints. It bounds a recent sweep that cannot keep up with new rows.
	maxTrail = 64
)

// revisit continues the sweeps that are due.
func (c *scanner) revisit(s *search, page pageFunc) error {
	if err := c.sweep(s, &c.full, bound{}, page); err != nil || len(c.trail) == 0 {
		return err
	}
	c.extendTrail(s.now())
	for i := range c.recent {
		w := &c.recent[i]
		// The previous sweep may have missed any commit since its start, however long ago that was.
		if err := c.sweep(s, w, c.frontierAt(w.began.Add(-w.lateCommit)), page); err != nil {
			return err
		}
	}
	return nil
}

// extendTrail records the frontier, at most once in scanEvery.
func (c *scanner) extendTrail(now time.Time) {
	if now.Sub(c.trail[len(c.trail)-1].at) < scanEvery {
		return
	}
	if len(c.trail) == maxTrail {
		c.trail = slices.Delete(c.trail, 0, 1)
	}
	c.trail = append(c.trail, checkpoint{c.frontier, now})
}

// frontierAt returns the last frontier that was recorded up to a time, or else the oldest.
func (c *scanner) frontierAt(t time.Time) bound {
	for _, earlier := range slices.Backward(c.trail) {
		if !earlier.at.After(t) {
			return earlier.frontier
		}
	}
	return c.trail[0].frontier
}

// sweep continues w if that is due. A new sweep starts at from.
func (c *scanner) sweep(s *search, w *sweep, from bound, page pageFunc) error {
	began := s.now()
	if !w.running && !from.before(c.frontier) {
		w.began = began
		return nil
	}
	if !s.full() && !began.Before(w.next) {
		if !w.running {
			w.at = from
			w.began = began
		}
		w.running = true // after an error, it continues at the same place
		for more := true; more; more = w.running && s.since(began) < c.slice {
			end, err := page(&w.at)
			if err != nil {
				w.next = s.now().Add(w.pause)
				return err
			}
			w.running = !end && w.at.mayPrecede(c.frontier)
		}
		rest := time.Duration(w.share-1) * min(s.since(began), maxSlice) // a wait for a lock does not predict the next page
		if !w.running {
			rest = max(rest, w.pause)
		}
		w.next = s.now().Add(rest)
	}
	if w.next.Before(s.next) {
		s.next = w.next
	}
	return nil
}
