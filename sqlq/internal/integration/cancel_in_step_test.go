package integration_test

import (
	"context"
	"strconv"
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

var stepping = job.Define[int]("cancelled in a step")

func TestCancel_InsideAStepIsNoFailure(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		const jobs = 4
		table := sqlq.Jobs("jobs", "main")
		q := sqltest.Create(t, db, table)
		for i := range jobs {
			publishKeyed(t, q, "", stepping.Name(), strconv.Itoa(i))
		}
		inside := make(chan int, jobs+1)
		ended := make(chan error, jobs+1)
		cancelled := make(chan struct{})
		router := job.NewRouter()
		stepping.Work(router, func(ctx context.Context, n int, _ *settle.Delivery) error {
			_, err := job.Step(ctx, "work", func(context.Context) (int, error) {
				inside <- n
				<-cancelled
				return n, nil
			})
			ended <- err
			return err
		})
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, router.Handler(), settle.Options{Workers: jobs, Breaker: settle.Breaker{After: 1, Pause: time.Hour}})
		})
		take(t, inside, jobs)

		other := engine.NewQueue(sqltest.OtherProcess(db), table)
		for i := range jobs {
			require.NoError(t, other.Cancel(t.Context(), strconv.Itoa(i+1)))
		}
		close(cancelled)
		for _, err := range take(t, ended, jobs) {
			assert.ErrorIs(t, err, settle.ErrCancelled)
			assert.NotErrorIs(t, err, settle.ErrLeaseLost)
		}
		sqltest.Eventually(t, db, jobs, "SELECT count(*) FROM jobs WHERE final_state = 'cancelled'")

		publishKeyed(t, q, "", stepping.Name(), "9")
		assert.NoError(t, take(t, ended, 1)[0], "the breaker is closed")
	})
}
