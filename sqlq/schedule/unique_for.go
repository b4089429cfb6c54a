package schedule

import (
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jobkey"
)

// This file finds a UniqueFor that would skip instants of its own schedule.

// gap is the time between two consecutive instants. It is zero if there are no two.
type gap struct{ from, to time.Time }

func (g gap) length() time.Duration { return g.to.Sub(g.from) }

// shortestGap returns the closest instants of w. It compares the next maxCompared instants, and for a cron
// expression also those around the next changes of its zone's offset.
func shortestGap(w When, now time.Time) (shortest gap) {
	scan := func(after time.Time, count int) {
		for at := w.Next(after); count > 0 && !at.IsZero(); count-- {
			g := gap{at, w.Next(at)}
			if g.length() > 0 && (shortest.length() == 0 || g.length() < shortest.length()) {
				shortest = g
			}
			at = g.to
		}
	}
	scan(now, maxCompared)
	if c, ok := w.(*cronWhen); ok && c.err == nil {
		for range 4 { // ZoneBounds can also return the end of a year
			if _, now = now.In(c.loc).ZoneBounds(); now.IsZero() {
				break
			}
			scan(now.Add(-max(shortest.length(), time.Minute)), 3) // a closer pair lies within that distance
		}
	}
	return shortest
}

// holdsForDuration reports whether u is a result of job.UniqueFor. job.UniquePer also sets For, but skips
// instants on purpose.
func holdsForDuration(u settle.Unique) bool {
	return u.Key != "" && u.For > 0 && !jobkey.HasPeriod(u.Key)
}

// checkHold returns a [*FieldError] if a key that is held for hold is still taken at the end of g.
func (g gap) checkHold(field string, hold time.Duration) error {
	if g.length() == 0 || hold < g.length() {
		return nil
	}
	return invalidField(field, fmt.Sprintf("UniqueFor holds the key for %v, but two instants are only %v apart, so runs would be skipped", hold, g.length()),
		"remove it, because each instant is enqueued once, or use Unique to prevent overlap")
}
