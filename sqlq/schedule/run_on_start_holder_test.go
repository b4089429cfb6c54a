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
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var (
	failing  = settle.RetryAfter(4*time.Hour, errors.New("not fixed"))
	sleeping = settle.Snooze(4 * time.Hour)
)

// onlyJob returns the job of a queue that has exactly one.
func onlyJob(t *testing.T, q sqlq.Queue) sqlq.Info {
	t.Helper()
	all, _, err := q.List(t.Context(), sqlq.Selection{})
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
			assert.Equal(t, before.Attempts, after.Attempts, "%s: restarts must not extend the attempt limit", name)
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
	d, limited := deployWithRole(t, "SELECT, INSERT")
	entry := Entry{Name: "warm", To: limited.jobs, Message: stamped}
	limited.restart(0, entry)
	handleOnce(t, d.jobs, failing)
	assert.Contains(t, limited.restart(time.Hour, entry), "needs SELECT and UPDATE")
	assert.Equal(t, sqlq.StateDelayed, onlyJob(t, d.jobs).State)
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
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return outcome }, settle.Options{Workers: 1})
	})
	require.Eventually(t, func() bool {
		delayed, _, err := q.List(t.Context(), sqlq.Selection{State: sqlq.StateDelayed})
		return assert.NoError(t, err) && len(delayed) == 1
	}, sqltest.Deadline, 5*time.Millisecond)
	require.NoError(t, stop())
}
