package schedule

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

var (
	failing  = settle.RetryAfter(4*time.Hour, errors.New("not fixed"))
	sleeping = settle.Snooze(4 * time.Hour)
)

// onlyJob returns the job of a queue that has exactly one.
func onlyJob(t *testing.T, q sqlq.Queue) sqlq.Info {
	t.Helper()
	all, _, err := q.List(t.Context(), sqlq.ListQuery{})
	require.NoError(t, err)
	require.Len(t, all, 1)
	return all[0]
}

func TestRunOnStart_MakesAWaitingRetryDue(t *testing.T) {
	t.Parallel()
	warm := job.Define[int]("warm")
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		recorded := sqltest.Create(t, d.db.Database(), sqlq.Jobs("recorded", "main"))
		for name, c := range map[string]struct {
			table   *engine.Queue
			options []job.Option
			before  []settle.Outcome
			after   time.Duration
			want    sqlq.State
		}{
			"retry":                {recorded, nil, []settle.Outcome{failing}, time.Hour, sqlq.StateReady},
			"retry after a sleep":  {recorded, nil, []settle.Outcome{sleeping, failing}, time.Hour, sqlq.StateReady},
			"own key":              {recorded, []job.Option{job.Unique("all")}, []settle.Outcome{failing}, time.Hour, sqlq.StateDelayed},
			"retry without record": {d.jobs, nil, []settle.Outcome{failing}, time.Hour, sqlq.StateReady},
			"same deploy":          {recorded, nil, []settle.Outcome{failing}, time.Second, sqlq.StateDelayed},
			"sleep":                {recorded, nil, []settle.Outcome{sleeping}, time.Hour, sqlq.StateDelayed},
			"sleep after a retry":  {recorded, nil, []settle.Outcome{failing, sleeping}, time.Hour, sqlq.StateDelayed},
			"sleep without record": {d.jobs, nil, []settle.Outcome{failing, sleeping}, time.Hour, sqlq.StateDelayed},
			"delay":                {recorded, []job.Option{job.Delay(4 * time.Hour)}, nil, time.Hour, sqlq.StateDelayed},
		} {
			d.now = noon
			queue := c.table.WithQueue(name).(*engine.Queue)
			entry := Entry{Name: name, To: queue, Message: warm.Periodic(nil, c.options...)}
			d.restart(0, entry)
			for _, outcome := range c.before {
				require.NoError(t, queue.Reschedule(t.Context(), onlyJob(t, queue).ID, 0))
				handleOnce(t, queue, outcome)
			}
			before := onlyJob(t, queue)
			require.Equal(t, sqlq.StateDelayed, before.State, name)

			d.restart(c.after, entry)
			after := onlyJob(t, queue)
			assert.Equal(t, c.want, after.State, name)
			if c.want == sqlq.StateReady {
				handleOnce(t, queue, failing)
			}
			assert.Equal(t, before.Attempts, onlyJob(t, queue).Attempts, "%s: a start neither uses an attempt nor adds one", name)
		}
	})
}

func TestRunOnStart_RepeatsTheFailedAttemptInEachKindOfTable(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		custom := sqlq.Standard("custom", "main")
		custom.Attempt = "try"
		custom.Cause = ""
		fifo := sqlq.Standard("fifo", "main")
		fifo.FIFO = true
		tables := []sqlq.Table{custom, fifo}
		if _, ok := d.db.Database().Dialect.(schema.Server); ok {
			tables = append(tables, sqltest.In(sqlq.Standard("locked", "main"), sqlq.RowLock{}), sqltest.In(sqlq.Standard("advisory", "main"), sqlq.AdvisoryLock{}))
		}
		for _, table := range tables {
			queue := sqltest.Create(t, d.db.Database(), table)
			options := settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: "main.dead", Backoff: settle.Backoff{Base: time.Hour, Min: time.Hour, Max: time.Hour}}
			if table.FIFO { // its retry waits in place, which must not look like a crash
				options.MaxCrashes = 1
			}
			type run struct{ attempt, crashes int }
			var runs []run
			fail := func(_ context.Context, d *settle.Delivery) settle.Outcome {
				runs = append(runs, run{d.Attempt, d.Crashes})
				return settle.Retry(assert.AnError)
			}
			entry := Entry{Name: table.Name, To: queue, Message: stamped}
			d.restart(0, entry)
			handleUntilDelayed(t, queue, fail, options)
			require.NoError(t, queue.Reschedule(t.Context(), onlyJob(t, queue).ID, 0))
			handleUntilDelayed(t, queue, fail, options)
			for range 2 {
				assert.Contains(t, d.restart(2*time.Minute, entry), "waiting retry made due", table.Name)
				d.restart(2*time.Minute, entry) // the job is due already
				require.Equal(t, 1, onlyJob(t, queue).Attempts, table.Name)
				handleUntilDelayed(t, queue, fail, options)
			}
			assert.Equal(t, []run{{1, 0}, {2, 0}, {2, 0}, {2, 0}}, runs, table.Name)
		}
	})
}

func TestRunOnStart_MakesARetryDueInTheQueueOfTheMessage(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	entry := Entry{Name: "warm", To: d.jobs.WithQueue("other").(Target), Message: stamped}
	d.restart(0, entry)
	handleOnce(t, d.jobs, failing)
	assert.Contains(t, d.restart(time.Hour, entry), "waiting retry made due")
	assert.Equal(t, sqlq.StateReady, onlyJob(t, d.jobs).State)
}

func TestRunOnStart_WarnsIfItMayNotMakeARetryDue(t *testing.T) {
	t.Parallel()
	for privileges, want := range map[string]struct {
		warning string
		state   sqlq.State
	}{
		"SELECT, INSERT": {"needs SELECT and UPDATE", sqlq.StateDelayed},
		"SELECT, INSERT, UPDATE (retry_after, locked_until)": {"uses up an attempt", sqlq.StateReady},
	} {
		d, limited := deployWithRole(t, privileges)
		entry := Entry{Name: "warm", To: limited.jobs, Message: stamped}
		limited.restart(0, entry)
		handleOnce(t, d.jobs, failing)
		assert.Contains(t, limited.restart(time.Hour, entry), want.warning, privileges)
		assert.Equal(t, want.state, onlyJob(t, d.jobs).State, privileges)
	}
}

// deployWithRole returns a deployment on PostgreSQL, and the same one for a role that has the given privileges
// on the queue table, and no DELETE on the schedule table.
func deployWithRole(t *testing.T, privileges string) (owner, limited *deployment) {
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	owner = deploy(t, open(t, sqltest.Postgres, url))
	db := owner.db.Database()
	role := sqltest.One[string](t, db, "SELECT current_schema()::text")
	const grant = "CREATE ROLE %[1]s; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT SELECT, INSERT, UPDATE ON schedules TO %[1]s; GRANT %s ON jobs TO %[1]s"
	sqltest.Exec(t, db, fmt.Sprintf(grant, role, privileges))
	t.Cleanup(func() { sqltest.Exec(t, db, fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", role)) })
	limited = &deployment{t: t, db: open(t, sqltest.Postgres, url+"&role="+role), now: owner.now}
	limited.jobs = engine.NewQueue(limited.db.Database(), owner.jobs.Table())
	return owner, limited
}

// handleOnce runs the queue's only job once, and waits until its outcome is stored.
func handleOnce(t *testing.T, q *engine.Queue, outcome settle.Outcome) {
	t.Helper()
	handleUntilDelayed(t, q, func(context.Context, *settle.Delivery) settle.Outcome { return outcome }, settle.Options{Workers: 1})
}

// handleUntilDelayed consumes a queue until its only job is delayed.
func handleUntilDelayed(t *testing.T, q *engine.Queue, handler settle.Handler, o settle.Options) {
	t.Helper()
	stop := sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, handler, o) })
	require.Eventually(t, func() bool {
		delayed, _, err := q.List(t.Context(), sqlq.ListQuery{State: sqlq.StateDelayed})
		return assert.NoError(t, err) && len(delayed) == 1
	}, sqltest.Deadline, 5*time.Millisecond)
	require.NoError(t, stop())
}
