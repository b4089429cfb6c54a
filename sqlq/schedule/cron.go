package schedule

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/netresearch/go-cron"
)

// Cron returns the instants of a cron expression with five fields: minute, hour, day of month,
// month and day of week, as in "30 6 * * mon-fri". An invalid expression or zone has no instants;
// [ValidateWhen], [Scheduler.Add] and [Store.Put] report it.
//
// A field is a star, or numbers and names with ranges (1-5), lists (1,3) and steps (*/10). L is the
// last day of the month, 15W the weekday nearest to the 15th, fri#2 the second Friday and fri#L the
// last. @hourly, @daily, @weekly, @monthly and @yearly are also accepted.
//
// If either day field starts with a star, both must match: "0 0 */2 * mon" runs on Mondays with an
// odd date. Otherwise one match is enough. A step restarts with its field, so "*/45 * * * *" runs
// at :00 and :45, and a step above the field's size is invalid. Use [Every] for intervals.
//
// zone is an IANA time zone such as "Europe/Berlin"; empty means UTC. If the expression lists
// hours, each time occurs once a day across daylight saving changes: a skipped time runs at the
// change, and a repeated time runs at its first occurrence. If it matches every hour, it follows
// elapsed time instead.
func Cron(expression, zone string) When {
	c := &cronWhen{text: strings.TrimSpace(expression + " " + zone)}
	var err error
	if c.loc, err = time.LoadLocation(zone); err != nil {
		c.err = invalidField("When", fmt.Sprintf("unknown time zone %.60q", zone), "use an IANA time zone such as Europe/Berlin")
		if _, err := time.LoadLocation("Europe/Berlin"); err != nil {
			c.err = invalidField("When", fmt.Sprintf("cannot load the time zone %.60q", zone), "install tzdata, or import time/tzdata")
		}
		return c
	}
	expression = strings.ToLower(strings.TrimSpace(expression))
	parsed, err := parser.Parse(expression)
	times, ok := parsed.(*cron.SpecSchedule)
	switch {
	case err != nil || !ok:
		c.err = explainCron(expression)
	case times.Next(time.Unix(0, 0).UTC()).IsZero():
		c.err = invalidField("When", "no such day exists", "correct the day of month or the month")
	default:
		c.times = times
		c.hourly = times.Hour&allHours == allHours
		c.checkSteps(expression)
	}
	return c
}

// explainCron returns the error for an expression that cannot be parsed. The parser's errors name no field.
func explainCron(expression string) error {
	fields := strings.Fields(expression)
	switch {
	case strings.HasPrefix(expression, "@"):
		return invalidField("When", fmt.Sprintf("%.40q is not supported", expression),
			"use @hourly, @daily, @weekly, @monthly or @yearly, or use Every for an interval")
	case len(fields) != len(cronFields):
		return invalidField("When", fmt.Sprintf("a cron expression needs 5 fields, found %d", len(fields)),
			`give minute, hour, day of month, month and day of week, as in "30 6 * * mon-fri"`)
	}
	for i, f := range cronFields {
		if _, err := parser.Parse(strings.Repeat("* ", i) + fields[i] + strings.Repeat(" *", len(fields)-1-i)); err != nil {
			return invalidField("When", fmt.Sprintf("the %s field cannot be %.40q", f.name, fields[i]),
				fmt.Sprintf("use * or %s, with ranges (1-5), lists (1,3) or steps (*/2)", f.values))
		}
	}
	return invalidField("When", fmt.Sprintf("the fields of %.100q cannot be combined", expression), "simplify the expression")
}

// parser accepts standard cron expressions and the extensions L, W and #. It searches eight years
// ahead, the longest gap between leap days.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor |
	cron.DowOrDom | cron.StepWildcard | cron.LenientSteps | cron.Extended).WithMaxSearchYears(8)

const allHours = 1<<24 - 1

// cronFields are the fields of an expression, with the number of values of each.
var cronFields = [...]struct {
	name   string
	size   int
	values string
}{
	{"minute", 60, "0 to 59"},
	{"hour", 24, "0 to 23"},
	{"day of month", 31, "1 to 31"},
	{"month", 12, "1 to 12 or jan to dec"},
	{"day of week", 7, "0 to 7 or sun to sat"},
}

// checkSteps notes the steps that are far from the interval they suggest. A step restarts with its
// field, so */90 minutes is hourly and */45 alternates between 45 and 15 minutes.
func (c *cronWhen) checkSteps(expression string) {
	for i, field := range strings.Fields(expression) {
		f := cronFields[i]
		for item := range strings.SplitSeq(field, ",") {
			values, text, _ := strings.Cut(item, "/")
			switch step, _ := strconv.Atoi(text); {
			case step > f.size:
				c.stepErr = invalidField("When", fmt.Sprintf("the %s field has %d values, so the step of %.40q matches only the first", f.name, f.size, item),
					"use Every for a fixed interval, or list the values")
			case values == "*" && step > f.size/2 && step < f.size:
				c.oddStep = fmt.Sprintf("the %s field has %d values, so the gaps of %s alternate between %d and %d", f.name, f.size, item, step, f.size-step)
			}
		}
	}
}

// cronWhen is the When that [Cron] returns. Its expression refers to wall-clock time in loc.
type cronWhen struct {
	text    string
	loc     *time.Location
	err     error
	times   *cron.SpecSchedule // evaluated in UTC, which has no offset changes
	stepErr error              // see checkStep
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
