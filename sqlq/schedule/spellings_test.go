package schedule

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// deployment runs releases of one entry against one database, on a clock that the test sets.
type deployment struct {
	t    *testing.T
	db   DB
	jobs *engine.Queue
	now  time.Time
}

func deploy(t *testing.T, db DB) *deployment {
	require.NoError(t, (&Scheduler{DB: db}).CreateTable(t.Context()))
	return &deployment{t, db, sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main")), noon.Add(time.Second)}
}

func (d *deployment) release(name string, when When, missed Missed) *runner {
	return prepare(d.t, &Scheduler{DB: d.db, Entries: []Entry{{Name: name, When: when, To: d.jobs, Message: stamped, Missed: missed}}}, &d.now)
}

// pollAll advances the clock and polls the releases in order, twice.
func (d *deployment) pollAll(by time.Duration, releases ...*runner) {
	d.now = d.now.Add(by)
	for range 2 {
		for _, r := range releases {
			pollOnce(d.t, r)
			require.NoError(d.t, r.entries[0].lastErr)
		}
	}
}

// pollReleased imitates commit 239393a for an hourly entry: that version reads only its own row.
func (d *deployment) pollReleased(row string) {
	ctx := d.t.Context()
	r := d.release("unused", Every(time.Hour), MissedLast)
	known, err := r.allRows(ctx)
	require.NoError(d.t, err)
	if known[row] == "" {
		require.NoError(d.t, r.insertRow(ctx, &entryState{id: row}, d.now))
		return
	}
	last, err := known[row].time()
	require.NoError(d.t, err)
	slot := d.now.Truncate(time.Hour)
	require.NoError(d.t, r.table.DB.Commit(ctx, func(ex engine.Execer) error {
		if !slot.After(last) {
			return nil
		}
		if n, err := r.set(ctx, ex, row, known[row], slot); err != nil || n == 0 {
			return err
		}
		return d.jobs.PublishIn(ctx, ex, stamped(slot))
	}))
}

func (d *deployment) assertPublished(want ...string) {
	d.t.Helper()
	var got []string
	for _, body := range published(d.t, d.db.Database()) {
		got = append(got, body[3:8])
	}
	assert.ElementsMatch(d.t, want, got)
}

// renamed is a custom When.
type renamed struct {
	When
	text string
}

func (r renamed) String() string { return r.text }

func TestSpellings_PublishEachInstantOnce(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		var all []*runner
		for _, when := range []When{
			Cron("0 * * * *", ""), Cron("0 * * * *", "UTC"), Cron("0  *\t* * *", "Etc/UTC"), Cron("0 */1 * * *", ""),
			Cron("@hourly", "Europe/Berlin"), Every(time.Hour),
			renamed{Every(time.Hour), "on the hour"},
		} {
			all = append(all, d.release("report", when, MissedAll))
		}
		d.pollAll(0, all...)
		for range 3 {
			d.now = d.now.Add(time.Hour)
			var polls sync.WaitGroup
			for _, r := range all {
				polls.Go(func() {
					_, err := r.poll(t.Context())
					assert.NoError(t, err)
				})
			}
			polls.Wait()
		}
		d.assertPublished("13:00", "14:00", "15:00")
		d.pollAll(2*time.Hour, all...)
		d.assertPublished("13:00", "14:00", "15:00", "16:00", "17:00")
	})
}

func TestSpellings_RunAlongsideTheReleasedVersion(t *testing.T) {
	t.Parallel()
	const row = "report: 0 * * * *"
	for name, zone := range map[string]string{"unchanged": "", "respelled": "UTC"} {
		t.Run(name, func(t *testing.T) {
			eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
				d := deploy(t, open())
				d.pollReleased(row)
				next := d.release("Report", Cron("0 * * * *", zone), MissedAll)
				d.pollAll(time.Hour, next) // the slot came between the two releases
				d.pollReleased(row)
				d.now = d.now.Add(time.Hour)
				d.pollReleased(row) // the released version is first
				d.pollAll(0, next)
				d.pollAll(time.Hour, next) // the current version is first
				d.pollReleased(row)
				d.now = d.now.Add(time.Hour)
				d.pollReleased(row) // after a rollback
				d.assertPublished("13:00", "14:00", "15:00", "16:00")
			})
		})
	}
}

func TestSpellings_ContinueAcrossDowntime(t *testing.T) {
	t.Parallel()
	for _, pair := range [][2]When{
		{Cron("0 8 * * *", "America/New_York"), Cron("00 8 */1 * *", "America/New_York")},
		{Cron("0 8 * * *", "US/Eastern"), Cron("0 8 * * *", "America/New_York")},
		{Cron("0 13 * * *", "Etc/UTC"), Cron("0 14 * * *", "Etc/GMT-1")},
	} {
		d := deploy(t, openFile(t))
		d.pollAll(0, d.release("report", pair[0], MissedLast))
		d.pollAll(2*time.Hour, d.release("report", pair[1], MissedLast))
		d.assertPublished("13:00")
	}
}

func TestSpellings_ChangedTimesShareOnlyCommonInstants(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	hourly := d.release("report", Every(time.Hour), MissedAll)
	halves := d.release("report", Every(30*time.Minute), MissedAll)
	d.pollAll(0, hourly)
	d.pollAll(45*time.Minute, halves) // new times begin now: 12:30 is not missed
	d.pollAll(90*time.Minute, hourly, halves)
	d.pollAll(time.Hour, halves, hourly)
	d.assertPublished("13:00", "13:30", "14:00", "14:30", "15:00")
}

func TestSpellings_KeepSimilarNamesApart(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	all := []*runner{d.release("report: eu", Every(time.Hour), MissedLast), d.release("report", Every(time.Hour), MissedLast)}
	d.pollAll(0, all...)
	d.pollAll(time.Hour, all...)
	d.pollAll(time.Hour, all[1], all[0])
	d.assertPublished("13:00", "13:00", "14:00", "14:00")
}

func TestCron_WarnsOfStepsThatAreNoInterval(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	for expression, warns := range map[string]bool{
		"*/45 * * * *": true, "0 */18 * * *": true,
		"*/60 * * * *": false, "0 */24 * * *": false, "*/30 */12 * * *": false, "*/7 * * * *": false, "0 0 */2 */6 *": false, "@daily": false,
	} {
		var log strings.Builder
		d := deploy(t, db)
		r := d.release("report", Cron(expression, ""), MissedLast)
		r.Logger = slog.New(slog.NewTextHandler(&log, nil))
		r.warnOfOddStep(t.Context(), r.entries[0])
		assert.Equal(t, warns, strings.Contains(log.String(), "schedule.Every"), "%s: %s", expression, &log)
	}
}

// A transaction's search path must not redirect the scheduler to another schema's table.
func TestScheduler_StaysBoundToItsTable(t *testing.T) {
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	tenant := open(t, sqltest.Postgres, sqltest.NewDatabase(t, sqltest.Postgres))
	first := sqltest.One[string](t, tenant.Database(), "SELECT current_schema()::text")
	d := deploy(t, open(t, sqltest.Postgres, url))
	d.db = open(t, sqltest.Postgres, strings.Replace(url, "search_path=", "search_path="+first+",", 1))
	d.jobs = engine.NewQueue(d.db.Database(), d.jobs.Table())
	r := d.release("report", Every(time.Hour), MissedLast)
	require.NoError(t, r.checkAtStart(t.Context()))
	d.pollAll(0, r)
	require.NoError(t, (&Scheduler{DB: tenant}).CreateTable(t.Context())) // it is now first on the path
	d.pollAll(time.Hour, r)
	d.assertPublished("13:00")
}
