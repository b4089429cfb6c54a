package schedule

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/netresearch/go-cron"
)

// Cron returns the instants of a cron expression with five fields: minute, hour, day of month,
// month and day of week, as in "30 6 * * mon-fri". [Scheduler.Run] reports an invalid expression or
// zone.
//
// A field is a star, or numbers and names with ranges (1-5), lists (1,3) and steps (*/10). L is the
// last day of the month, 15W the weekday nearest to the 15th, fri#2 the second Friday and fri#L the
// last. @hourly, @daily, @weekly, @monthly and @yearly are also accepted.
//
// If either day field starts with a star, both must match: "0 0 */2 * mon" runs on Mondays with an
// odd date. Otherwise one match is enough. A step restarts with its field, so "*/90 * * * *" runs
// hourly; use [Every] for intervals.
//
// zone is an IANA time zone such as "Europe/Berlin"; empty means UTC. If the expression lists
// hours, each time occurs once a day across daylight saving changes: a skipped time runs at the
// change, and a repeated time runs at its first occurrence. If it matches every hour, it follows
// elapsed time instead.
func Cron(expression, zone string) When {
	c := &cronWhen{text: strings.TrimSpace(expression + " " + zone)}
	c.loc, c.err = time.LoadLocation(zone)
	if c.err != nil {
		c.err = fmt.Errorf("%w: use an IANA time zone such as Europe/Berlin, and install tzdata or import time/tzdata", c.err)
		return c
	}
	parsed, err := parser.Parse(strings.ToLower(strings.TrimSpace(expression)))
	times, ok := parsed.(*cron.SpecSchedule)
	switch {
	case err != nil:
		c.err = err
	case !ok:
		c.err = errors.New("@every is not supported: use Every for intervals")
	case times.Next(time.Unix(0, 0).UTC()).IsZero():
		c.err = errors.New("no such day exists")
	default:
		c.times = times
		c.hourly = times.Hour&allHours == allHours
		c.oddStep = oddStep(expression)
	}
	return c
}

// parser accepts standard cron expressions and the extensions L, W and #. It searches eight years
// ahead, the longest gap between leap days.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor |
	cron.DowOrDom | cron.StepWildcard | cron.LenientSteps | cron.Extended).WithMaxSearchYears(8)

const allHours = 1<<24 - 1

// cronFields are the fields of an expression, with the number of values of each.
var cronFields = [...]struct {
	name string
	size int
}{{"minute", 60}, {"hour", 24}, {"day of month", 31}, {"month", 12}, {"day of week", 7}}

// oddStep describes a step that is far from the interval it suggests. A step restarts with its
// field, so */90 minutes is hourly and */45 alternates between 45 and 15 minutes.
func oddStep(expression string) string {
	for i, field := range strings.Fields(expression) {
		f := cronFields[i]
		for item := range strings.SplitSeq(field, ",") {
			values, text, _ := strings.Cut(item, "/")
			switch step, _ := strconv.Atoi(text); {
			case step > f.size:
				return fmt.Sprintf("the %s field has %d values, so %s matches only the first", f.name, f.size, item)
			case values == "*" && step > f.size/2 && step < f.size:
				return fmt.Sprintf("the %s field has %d values, so the gaps of %s alternate between %d and %d", f.name, f.size, item, step, f.size-step)
			}
		}
	}
	return ""
}

// cronWhen is the When that [Cron] returns. Its expression refers to wall-clock time in loc.
type cronWhen struct {
	text    string
	loc     *time.Location
	err     error
	times   *cron.SpecSchedule // evaluated in UTC, which has no offset changes
	oddStep string             // why a step is probably a mistake; empty if none is
	hourly  bool               // the expression matches every hour
}

func (c *cronWhen) String() string { return c.text }

// Next implements [When]. It searches the zone's periods of constant UTC offset in order.
func (c *cronWhen) Next(after time.Time) time.Time {
	if c.err != nil {
		return time.Time{}
	}
	from := after.Add(1).In(c.loc) // the earliest possible result
	for {
		begin, end := from.ZoneBounds()
		if !end.IsZero() && !end.After(from) { // ZoneBounds is wrong on the last day of leap years after 2037
			end = from.Add(24 * time.Hour)
		}
		shown := wallClock(from)
		if before := wallClock(begin.Add(-1)); !c.hourly && !begin.IsZero() && before.After(shown) {
			shown = before.Add(1) // skip the times that repeat after the clock was set back
		}
		next := c.times.Next(shown.Add(-1))
		at := from.Add(next.Sub(wallClock(from)))
		switch {
		case next.IsZero():
			return time.Time{}
		case end.IsZero() || at.Before(end):
			return at
		case !c.hourly && next.Before(wallClock(end)): // the time was skipped, so it runs at the change
			return end
		}
		from = end
	}
}

// wallClock returns the wall-clock reading of at, as a time in UTC.
func wallClock(at time.Time) time.Time {
	_, offset := at.Zone()
	return at.UTC().Add(time.Duration(offset) * time.Second)
}
