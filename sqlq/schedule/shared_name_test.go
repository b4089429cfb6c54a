package schedule

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/symptom"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

var hourly = Every(time.Hour)

func (d *deployment) service(name string, when When, to Target) *runner {
	return prepare(d.t, &Scheduler{DB: d.db, Entries: []Entry{{Name: name, When: when, To: to, Message: stamped}}}, &d.now)
}

func (d *deployment) queue(table, name string) *engine.Queue {
	return sqltest.Create(d.t, d.db.Database(), sqlq.Standard(table, name))
}

// runFor polls the runners once a minute. It returns how many have had a finding that is old enough to
// be listed before their next poll.
func (d *deployment) runFor(minutes int, runners ...*runner) int {
	reporting := make(map[*runner]bool)
	for range minutes {
		d.now = d.now.Add(time.Minute)
		for _, r := range runners {
			pollOnce(d.t, r)
			require.NoError(d.t, r.health(nil))
			for _, f := range r.sharedNames() {
				if time.Since(f.Since)+maxPollInterval >= symptom.DefaultAfter {
					reporting[r] = true
				}
			}
		}
	}
	return len(reporting)
}

func (d *deployment) rows() map[string]stamp {
	rows, err := d.service("unused", hourly, d.jobs).allRows(d.t.Context())
	require.NoError(d.t, err)
	return rows
}

func TestSharedName_IsReportedWhileBothServicesRun(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		shop := d.service("cleanup", Every(time.Minute), d.jobs)
		var log strings.Builder
		shop.Logger = slog.New(slog.NewTextHandler(&log, nil))
		billing := d.service("Cleanup", Every(time.Minute), d.queue("billing", "main"))
		require.Equal(t, 2, d.runFor(7, shop, billing))
		assert.Contains(t, shop.sharedNames()[0].Text, "billing/main")
		assert.Equal(t, 1, strings.Count(log.String(), "app.Config.TablePrefix"))
		assert.Equal(t, 6, d.count("jobs")+d.count("billing"), "each instant is still published once")

		d.now = d.now.Add(time.Hour)
		assert.Equal(t, 2, d.runFor(5, shop, billing), "after an outage")

		d.runFor(4, shop)
		assert.Empty(t, shop.sharedNames())
	})
}

func TestSharedName_IsReportedForEachKindOfTarget(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	box := func(name string) Target {
		b := outbox.New(d.db, outbox.Standard(name), outbox.Options{Logger: sqltest.Quiet})
		require.NoError(t, b.CreateTable(t.Context()))
		return b
	}
	for name, c := range map[string]struct {
		first, second Target
		when          When
		minutes       int
	}{
		"other times":      {d.jobs, d.queue("billing", "main"), Cron("@daily", ""), 5},
		"outboxes":         {box("shop_outbox"), box("billing_outbox"), hourly, 5},
		"queue and outbox": {d.jobs, box("outbox"), hourly, 5},
		"queues":           {d.jobs, d.queue("jobs", "billing"), hourly, 63},
	} {
		assert.Equal(t, 2, d.runFor(c.minutes, d.service(name, hourly, c.first), d.service(name, c.when, c.second)), name)
	}
}

func TestSharedName_IsNotReportedInARollingDeploy(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	qualified := d.jobs.Table()
	qualified.Schema = "main"
	for name, c := range map[string]struct {
		when    When
		to      Target
		minutes int
	}{
		"replica":         {hourly, d.jobs, 5},
		"times":           {Every(time.Minute), d.jobs, 5},
		"explicit schema": {hourly, engine.NewQueue(d.db.Database(), qualified), 5},
		"queue":           {hourly, d.queue("jobs", "slow"), 55},
		"table":           {hourly, d.queue("moved", "main"), 2},
	} {
		before := d.service(name, hourly, d.jobs)
		after := d.service(name, c.when, c.to)
		after.entries[0].Message = job.Define[int]("changed").Periodic(nil)
		assert.Zero(t, d.runFor(1, before), name)
		assert.Zero(t, d.runFor(c.minutes, before, after), name)
		assert.Zero(t, d.runFor(8, after), name)
	}
	assert.Zero(t, d.runFor(5, d.service("a", hourly, d.jobs), d.service("b", hourly, d.queue("moved", "main"))), "other names")
}

func TestSharedName_StopsWritingAfterADeploy(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	after := d.service("cleanup", hourly, d.queue("jobs", "slow"))
	d.runFor(2, d.service("cleanup", hourly, d.jobs), after)
	d.runFor(4, after)
	settled := d.rows()
	d.runFor(2, after)
	assert.Equal(t, settled, d.rows())
}

func TestSharedName_RowsAreNoEntries(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		d.runFor(1, d.service("a: b", hourly, d.jobs), d.service("kept", hourly, d.jobs))
		reader := &Scheduler{DB: d.db}
		all, err := reader.Status(t.Context())
		require.NoError(t, err)
		assert.Len(t, all, 2)
		for id, row := range d.rows() { // a release without RunOnStart lists every row
			if strings.HasPrefix(id, `\start `) {
				assert.False(t, listedAsOverdue(id, row, d.now.AddDate(1, 0, 0)), id)
			}
		}

		sqltest.Exec(t, d.db.Database(), "UPDATE schedules SET last_at = '2020-01-01T00:00:00Z'")
		require.NoError(t, reader.Forget(t.Context(), "A: b"))
		assert.Len(t, d.rows(), 4, "the rows of the other entry")
	})
}

func TestSharedName_FailingWritesDoNotStopTheEntry(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	sqltest.Exec(t, d.db.Database(), "CREATE TRIGGER never BEFORE INSERT ON schedules WHEN new.entry LIKE '%jobs%' BEGIN SELECT RAISE(ABORT, 'no'); END")
	r := d.service("cleanup", Every(time.Minute), d.jobs)
	var log strings.Builder
	r.Logger = slog.New(slog.NewTextHandler(&log, nil))
	d.runFor(4, r)
	assert.Equal(t, 3, d.count("jobs"))
	assert.Contains(t, log.String(), "background check failed")
}

// listedAsOverdue reports whether a release that takes a row for an entry would find it overdue.
func listedAsOverdue(id string, row stamp, now time.Time) bool {
	return new(entryState).stored(id).status(Status{}, map[string]stamp{id: row}, now).Overdue
}
