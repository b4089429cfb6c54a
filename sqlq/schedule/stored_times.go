package schedule

import (
	"fmt"
	"strings"
	"time"
)

// This file converts the When of a stored schedule to and from its columns.

// storedTimes is the stored form of a When.
type storedTimes struct {
	expression string // a cron expression, or the String of Every
	zone       string
}

// storedTimesOf validates w, and returns its stored form.
func storedTimesOf(w When) (times storedTimes, err error) {
	switch w := w.(type) {
	case nil:
		return times, invalidField("When", "it is nil", "use Cron or Every")
	case every:
		times.expression = w.String()
	case *cronWhen:
		zone := w.loc.String()
		if w.loc == time.Local || zone == "localtime" {
			return times, invalidField("When", fmt.Sprintf("the zone %s can differ between processes", zone), "use an IANA time zone such as Europe/Berlin")
		}
		var named bool
		if times.expression, named = strings.CutSuffix(w.text, " "+zone); named {
			times.zone = zone
		}
	default:
		return times, invalidField("When", fmt.Sprintf("the custom type %T cannot be stored", w), "use Cron or Every")
	}
	return times, validateWhen(w)
}

// checkStoredWhen is like validateWhen, but its error names w.
func checkStoredWhen(w When) error {
	if err := validateWhen(w); err != nil {
		return fmt.Errorf("%.100q: %w", w, err)
	}
	return nil
}

// parse returns the When of stored times. It may be invalid.
func (times storedTimes) parse() When {
	text, isInterval := strings.CutPrefix(times.expression, "every ")
	if interval, err := time.ParseDuration(text); isInterval && err == nil {
		return Every(interval)
	}
	return Cron(times.expression, times.zone)
}

// storedWhens caches the times of one batch or page. Many rows have the same, and both loading a time zone
// and evaluating an expression are slow.
type storedWhens map[storedTimes]cachedWhen

func (c storedWhens) get(times storedTimes) cachedWhen {
	if _, ok := c[times]; !ok {
		c[times] = cachedWhen{times.parse(), make(map[time.Time]time.Time), new(gap)}
	}
	return c[times]
}

// cachedWhen remembers the results of Next and shortestGap.
type cachedWhen struct {
	When
	next     map[time.Time]time.Time
	shortest *gap
}

func (c cachedWhen) shortestGap(now time.Time) gap {
	if c.shortest.length() == 0 {
		*c.shortest = shortestGap(c.When, now)
	}
	return *c.shortest
}

func (c cachedWhen) Next(after time.Time) time.Time {
	if _, ok := c.next[after]; !ok {
		c.next[after] = c.When.Next(after)
	}
	return c.next[after]
}
