package schedule

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/netresearch/go-cron"
)

// Cron returns the times of an expression with five fields: minute, hour, day of the month, month, day of the week, such as "30 6 * * mon-fri". A
// field is a star, or numbers and names with ranges (1-5), lists (1,3) and steps (*/10). If both days are named, either will do. L is the last
// day of the month, 15W the working day nearest to the 15th, fri#2 the second Friday and fri#L the last. @hourly, @daily, @weekly, @monthly
// and @yearly stand for the usual.
//
// zone names where the clock hangs, such as "Europe/Berlin"; empty: UTC. When that clock is changed: if hours are named, each time comes once a day. One
// that is skipped comes at the moment of the change, and one that comes twice counts the first time. With a star for the hour the
// times go by the hours that there are: one that is skipped has none, and one that comes twice has them twice.
//
// What is wrong with either is the error of [Scheduler.Run].
func Cron(expression, zone string) When {
	c := &clock{text: strings.TrimSpace(expression + " " + zone)}
	c.loc, c.err = time.LoadLocation(zone)
	if c.err != nil {
		c.err = fmt.Errorf("%w: name a time zone such as Europe/Berlin, and have the system know them, or import time/tzdata", c.err)
		return c
	}
	parsed, err := parser.Parse(strings.ToLower(strings.TrimSpace(expression)))
	times, ok := parsed.(*cron.SpecSchedule)
	switch {
	case err != nil:
		c.err = err
	case !ok:
		c.err = errors.New("it names no time of a clock: use Every for intervals")
	case times.Next(time.Unix(0, 0).UTC()).IsZero():
		c.err = errors.New("no such day ever comes")
	default:
		c.times, c.hourly = times, times.Hour&allHours == allHours
		c.oddStep = oddStep(expression)
	}
	return c
}

// parser reads expressions as cron itself does, and those for days that move. No two 29ths of February lie more than eight years apart.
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

// clock has times that a clock on a wall shows.
type clock struct {
	text    string
	loc     *time.Location
	err     error
	times   *cron.SpecSchedule // asked in UTC, whose clocks are never changed
	oddStep string             // why a step is probably a mistake; empty if none is
	hourly  bool               // a star for the hour
}

func (c *clock) String() string { return c.text }

// Next implements [When]. It looks at one stretch of time after another in which the clock is not changed.
func (c *clock) Next(after time.Time) time.Time {
	if c.err != nil {
		return time.Time{}
	}
	from := after.Add(1).In(c.loc) // the first moment that counts
	for {
		begin, end := from.ZoneBounds()
		if !end.IsZero() && !end.After(from) { // Go errs on the last day of leap years after 2037
			end = from.Add(24 * time.Hour)
		}
		shown := shows(from)
		if before := shows(begin.Add(-1)); !c.hourly && !begin.IsZero() && before.After(shown) {
			shown = before.Add(1) // what it showed before it was put back does not count again
		}
		next := c.times.Next(shown.Add(-1))
		at := from.Add(next.Sub(shows(from)))
		switch {
		case next.IsZero():
			return time.Time{}
		case end.IsZero() || at.Before(end):
			return at
		case !c.hourly && next.Before(shows(end)): // skipped
			return end
		}
		from = end
	}
}

// shows returns what the clock shows at a time, as if that were UTC.
func shows(at time.Time) time.Time {
	_, offset := at.Zone()
	return at.UTC().Add(time.Duration(offset) * time.Second)
}
