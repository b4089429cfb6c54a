package job_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
)

// A failover loses an earlier step, so StepTx cannot store its own. If its writes were committed
// anyway, the next attempt would repeat them.
func TestStepTx_RollsBackIfEarlierStepsWereReverted(t *testing.T) {
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			assert.NoError(t, errOf(job.Step(ctx, "reserve", constant(1))))
			before, err := s.queue.Get(ctx, d.ID)
			assert.NoError(t, err)
			assert.NoError(t, errOf(job.Step(ctx, "charge", constant(1))))
			if d.Attempt > 1 {
				return errOf(job.StepTx(ctx, s.DB, "book", book(1, nil)))
			}
			sqltest.Exec(t, s.Database(), fmt.Sprintf("UPDATE jobs SET steps = '%s'", before.Steps))
			_, err = job.StepTx(ctx, s.DB, "book", book(1, nil))
			assert.ErrorIs(t, err, settle.ErrLeaseLost)
			assert.Zero(t, s.booked(t, 1))
			return err
		})
		s.start(t, false)
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
		assert.Equal(t, 1, s.booked(t, 1))
	})
}

func TestStepTx_StartsNoStepInsideItsFunction(t *testing.T) {
	eachShop(t, 3*time.Second, func(t *testing.T, s *shop) {
		var l ledger
		id := s.submit(t, func(outer context.Context, _ *settle.Delivery) error {
			return errOf(job.StepTx(outer, s.DB, "book", book(1, func(context.Context) error { return l.step("mail")(outer) })))
		})
		s.start(t, false)
		assert.ErrorContains(t, errOf(wait[struct{}](t, s, id)), "must not call steps")
		assert.Empty(t, l.String())
		assert.Zero(t, s.booked(t, 1))
	})
}

func TestStepTx_LetsStepsOfOtherGoroutinesFollow(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		var l ledger
		open := make(chan struct{})
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			assert.Equal(t, 1, d.Attempt)
			return onGoroutines(func(ctx context.Context) error {
				return errOf(job.StepTx(ctx, s.DB, "book", book(1, func(context.Context) error { close(open); return nil })))
			}, func(ctx context.Context) error {
				<-open
				return l.step("mail")(ctx)
			})(ctx)
		})
		s.start(t, false)
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
		assert.Equal(t, "mail", l.String())
	})
}
