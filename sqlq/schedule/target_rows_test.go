package schedule

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var hourly = Every(time.Hour)

func (d *deployment) service(name string, when When, to Target) *runner {
	return prepare(d.t, &Scheduler{DB: d.db, Entries: []Entry{{Name: name, When: when, To: to, Message: stamped}}}, &d.now)
}

func (d *deployment) queue(table, name string) *engine.Queue {
	return sqltest.Create(d.t, d.db.Database(), sqlq.Standard(table, name))
}

// runFor polls the runners once a minute.
func (d *deployment) runFor(minutes int, runners ...*runner) {
	for range minutes {
		d.now = d.now.Add(time.Minute)
		for _, r := range runners {
			pollOnce(d.t, r)
			require.NoError(d.t, r.health(nil))
		}
	}
}

func (d *deployment) rows() map[string]stamp {
	rows, err := d.service("unused", hourly, d.jobs).allRows(d.t.Context())
	require.NoError(d.t, err)
	return rows
}

func TestTargetRows_FollowADeployAndItsRollback(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	for _, queue := range []string{"main", "slow", "main"} {
		d.runFor(2, d.service("cleanup", hourly, d.queue("jobs", queue)))
		all, err := (&Scheduler{DB: d.db}).History(t.Context())
		require.NoError(t, err)
		assert.Equal(t, "main.jobs/"+queue, all["cleanup"].Queue)
	}
}

func TestTargetRows_StopsWritingAfterADeploy(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	after := d.service("cleanup", hourly, d.queue("jobs", "slow"))
	d.runFor(2, d.service("cleanup", hourly, d.jobs), after)
	d.runFor(4, after)
	settled := d.rows()
	d.runFor(2, after)
	assert.Equal(t, settled, d.rows())
}

func TestTargetRows_AreNoEntries(t *testing.T) {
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

func TestTargetRows_FailingWritesDoNotStopTheEntry(t *testing.T) {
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
