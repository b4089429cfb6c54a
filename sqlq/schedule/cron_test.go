package schedule

import (
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// times returns the run times of w between from and to, formatted in the zone of w.
func times(t *testing.T, w When, from, to string) []string {
	t.Helper()
	require.NoError(t, validateWhen(w))
	at, err := time.Parse(time.RFC3339, from)
	require.NoError(t, err)
	end, err := time.Parse(time.RFC3339, to)
	require.NoError(t, err)
	var all []string
	for at = w.Next(at); !at.IsZero() && !at.After(end); at = w.Next(at) {
		all = append(all, at.Format("Mon 2 Jan 15:04 MST"))
		require.Less(t, len(all), 1000)
	}
	return all
}

// In 2026, Berlin's clocks go from 2:00 to 3:00 on March 29, and from 3:00 to 2:00 on October 25.
func TestCron_DaylightSavingTime(t *testing.T) {
	t.Parallel()
	spring := func(expression string) []string {
		return times(t, Cron(expression, "Europe/Berlin"), "2026-03-28T23:30:00+01:00", "2026-03-29T05:00:00+02:00")
	}
	autumn := func(expression string) []string {
		return times(t, Cron(expression, "Europe/Berlin"), "2026-10-25T00:30:00+02:00", "2026-10-25T04:00:00+01:00")
	}
	assert.Equal(t, []string{"Sun 29 Mar 03:00 CEST"}, spring("30 2 * * *"), "a skipped time runs at the clock change")
	assert.Equal(t, []string{"Sun 29 Mar 01:30 CET", "Sun 29 Mar 03:00 CEST", "Sun 29 Mar 03:30 CEST"}, spring("30 1-3 * * *"))
	assert.Equal(t, []string{"Sun 29 Mar 03:00 CEST"}, spring("*/20 2 * * *"), "three skipped times run once")
	assert.Equal(t, []string{"Sun 29 Mar 00:30 CET", "Sun 29 Mar 01:30 CET", "Sun 29 Mar 03:30 CEST", "Sun 29 Mar 04:30 CEST"}, spring("30 * * * *"), "every existing hour runs")

	assert.Equal(t, []string{"Sun 25 Oct 02:30 CEST"}, autumn("30 2 * * *"), "a repeated time runs once")
	assert.Equal(t, []string{"Sun 25 Oct 02:00 CEST", "Sun 25 Oct 02:30 CEST", "Sun 25 Oct 03:00 CET", "Sun 25 Oct 03:30 CET"}, autumn("*/30 2,3 * * *"))
	assert.Equal(t, []string{"Sun 25 Oct 01:30 CEST", "Sun 25 Oct 02:30 CEST", "Sun 25 Oct 02:30 CET", "Sun 25 Oct 03:30 CET"}, autumn("30 * * * *"), "every existing hour runs")
	assert.Len(t, times(t, Every(time.Hour), "2026-10-25T00:30:00+02:00", "2026-10-25T04:00:00+01:00"), 5, "an interval ignores clock changes")

	assert.Equal(t, []string{"Sat 4 Apr 01:45 +11", "Sun 5 Apr 01:45 +11", "Mon 6 Apr 01:45 +1030"},
		times(t, Cron("45 1 * * *", "Australia/Lord_Howe"), "2026-04-03T20:00:00+11:00", "2026-04-06T12:00:00+10:30"), "where half an hour comes twice")
	assert.Equal(t, []string{"Sat 5 Sep 00:00 -04", "Sun 6 Sep 01:00 -03", "Mon 7 Sep 00:00 -03"},
		times(t, Cron("@daily", "America/Santiago"), "2026-09-04T12:00:00-04:00", "2026-09-07T12:00:00-03:00"), "where a day has no midnight")
	assert.Equal(t, []string{"Tue 1 Jan 06:00 CET"}, times(t, Cron("0 6 1 1 *", "Europe/Berlin"), "2040-06-01T00:00:00Z", "2041-06-01T00:00:00Z"), "after the years that zone files list")
}

func TestExpressions(t *testing.T) {
	t.Parallel()
	const from, to = "2026-01-01T00:00:00Z", "2026-01-31T23:59:59Z"
	for expression, want := range map[string][]string{
		"0 6 */10 * *":      {"Thu 1 Jan 06:00 UTC", "Sun 11 Jan 06:00 UTC", "Wed 21 Jan 06:00 UTC", "Sat 31 Jan 06:00 UTC"},
		"0 6 13 * FRI":      {"Fri 2 Jan 06:00 UTC", "Fri 9 Jan 06:00 UTC", "Tue 13 Jan 06:00 UTC", "Fri 16 Jan 06:00 UTC", "Fri 23 Jan 06:00 UTC", "Fri 30 Jan 06:00 UTC"},
		"5/25 0 1,3 jan *":  {"Thu 1 Jan 00:05 UTC", "Thu 1 Jan 00:30 UTC", "Thu 1 Jan 00:55 UTC", "Sat 3 Jan 00:05 UTC", "Sat 3 Jan 00:30 UTC", "Sat 3 Jan 00:55 UTC"},
		"@weekly":           {"Sun 4 Jan 00:00 UTC", "Sun 11 Jan 00:00 UTC", "Sun 18 Jan 00:00 UTC", "Sun 25 Jan 00:00 UTC"},
		"59 23 * * sat-7/9": {"Sat 3 Jan 23:59 UTC", "Sat 10 Jan 23:59 UTC", "Sat 17 Jan 23:59 UTC", "Sat 24 Jan 23:59 UTC", "Sat 31 Jan 23:59 UTC"},
		"0 0 1 2-12 *":      nil,
		"30 23-0 1 * *":     {"Thu 1 Jan 00:30 UTC", "Thu 1 Jan 23:30 UTC"},
		"0 6 L * *":         {"Sat 31 Jan 06:00 UTC"},
		"0 6 * * fri#2":     {"Fri 9 Jan 06:00 UTC"},
		"0 6 * * fri#L":     {"Fri 30 Jan 06:00 UTC"},
		"0 6 17W * *":       {"Fri 16 Jan 06:00 UTC"},
		"0 6 */10 * wed":    {"Wed 21 Jan 06:00 UTC"},
	} {
		assert.Equal(t, want, times(t, Cron(expression, ""), from, to), expression)
	}
	assert.Equal(t, []string{"Fri 29 Feb 12:00 UTC"}, times(t, Cron("0 12 29 feb *", "UTC"), "2096-03-01T00:00:00Z", "2104-03-01T00:00:00Z"), "2100 is not a leap year")
	for expression, wantErr := range map[string]string{
		"* * * *": "5 fields, found 4", "60 * * * *": `minute field cannot be "60"; use * or 0 to 59`, "*/0 * * * *": "*/0", "* * * foo *": "foo",
		"* * 30 2 *": "no such day", "@never": "@never", "@every 1h": "use Every", "TZ=Asia/Tokyo 0 6 * * *": "found 6", "": "found 0",
	} {
		assert.ErrorContains(t, validateWhen(Cron(expression, "")), wantErr, expression)
	}
	assert.ErrorContains(t, validateWhen(Cron("@daily", "Nowhere/Town")), `unknown time zone "Nowhere/Town"`)
	assert.Error(t, validateWhen(Every(time.Millisecond)))
}
