package integration_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

const leasedRows = "SELECT count(*) FROM jobs WHERE locked_until > created_at"

func aheadTable() sqlq.Table {
	table := sqlq.Standard("jobs", "main")
	table.ClaimAhead = 4
	return table
}

func TestClaimAhead_CrashesCostWaitingRowsOneAttempt(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, aheadTable())
		sqltest.Publish(t, q, "poison", "a", "b", "c", "d")
		for crash := range 3 {
			c := sqltest.Open(t, q, settle.Registration{Prefetch: 5})
			require.Equal(t, []string{"poison"}, sqltest.Bodies(sqltest.Receive(t, c, 1)))
			if crash == 0 {
				sqltest.Eventually(t, db, 5, leasedRows)
			}
			sqltest.Exec(t, db, "UPDATE jobs SET locked_until = created_at WHERE locked_until IS NOT NULL") // as a crash leaves them
		}
		ran := make(chan string, 5)
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				assert.Equal(t, 2, d.Attempt)
				ran <- string(d.Body)
				return settle.Ack()
			}, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
		})
		sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs WHERE queue = 'main'")
		require.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"), "dead letters")
		assert.Equal(t, []string{"a", "b", "c", "d"}, take(t, ran, 4))
	})
}

func TestClaimAhead_ResumesAfterALaterAttempt(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, aheadTable())
		sqltest.Publish(t, q, "running", "retried", "a", "b", "c")
		sqltest.Exec(t, db, "UPDATE jobs SET attempt = 2 WHERE id = 2")
		c := sqltest.Open(t, q, settle.Registration{Prefetch: 5})
		receive := func(want string) *settle.Delivery {
			ds := sqltest.Receive(t, c, 1)
			require.Equal(t, []string{want}, sqltest.Bodies(ds))
			return ds[0]
		}
		settleAll(t, c, sqltest.Ack, receive("running"))
		retried := receive("retried")
		settleAll(t, c, sqltest.Ack, receive("a"))
		assert.Equal(t, 1, sqltest.One[int](t, db, leasedRows), "nothing is claimed ahead while a later attempt runs")
		settleAll(t, c, sqltest.Ack, retried)
		receive("b")
		sqltest.Eventually(t, db, 2, leasedRows)
	})
}

func TestClaimAhead_MixedAttemptsAllRunOnce(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, aheadTable())
		sqltest.Publish(t, q, make([]string, 60)...)
		ran := make(chan string, 200)
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if len(d.ID) == 2 && d.ID[1] < '3' && d.Attempt == 1 {
					return settle.Retry(errDeclined)
				}
				ran <- d.ID
				return settle.Ack()
			}, settle.Options{Workers: 4, MaxAttempts: 2, DeadLetter: "main.dead"})
		})
		sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs")
		assert.Len(t, ran, 60)
	})
}

func TestClaimAhead_RowWithOneAttemptDoesNotWait(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for name, c := range map[string]struct {
			queueLimit int
			jobType    *job.Type[int]
			options    []job.Option
		}{
			"queue": {1, job.Define[int]("payout"), nil},
			"type":  {5, singlePayout, nil},
			"job":   {5, job.Define[int]("payout"), []job.Option{job.AttemptLimit(1)}},
		} {
			router := job.NewRouter()
			started := make(chan int, 3)
			blocked, unblock := context.WithTimeout(t.Context(), time.Minute)
			c.jobType.Work(router, func(_ context.Context, n int, _ *settle.Delivery) error {
				started <- n
				<-blocked.Done()
				return nil
			})
			table := aheadTable()
			table.GroupValue = name
			q := sqltest.Create(t, db, table)
			for n := range 3 {
				_, err := c.jobType.Enqueue(t.Context(), q, n, c.options...)
				require.NoError(t, err)
			}
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(q, router.Handler(), settle.Options{Workers: 1, Prefetch: 5, MaxAttempts: c.queueLimit, DeadLetter: name + ".dead"})
			})
			assert.Zero(t, <-started, name)
			sqltest.Eventually(t, db, 2, "SELECT count(*) FROM jobs WHERE locked_until IS NULL AND attempt = 1 AND queue = '"+name+"'")
			unblock()
			require.NoError(t, stop())
		}
	})
}
