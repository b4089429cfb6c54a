package job_test

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq/inbox"
)

// A rollback of the handler's transaction would undo the writes of a step that stays stored.
func TestSteps_AreRejectedInATransactionalHandler(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		router := job.NewTxRouter[*sql.Tx]()
		order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
			ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
			defer cancel()
			all := []error{
				errOf(job.Step(ctx, "step", constant(1))),
				errOf(job.StepTx(ctx, s.DB, "tx", book(1, nil))),
				errOf(job.Loop(ctx, "loop", 0, func(context.Context, int) (int, bool, error) { return 0, false, nil })),
				job.Sleep(ctx, "sleep", 0),
			}
			for _, err := range all {
				assert.ErrorIs(t, err, errors.ErrUnsupported)
			}
			return errors.Join(all...)
		})
		wrapped := func(ctx context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome {
			return router.Router.Handler()(ctx, d)
		}
		seen := inbox.New(s.DB, inbox.Options{Consumer: "shop"})
		require.NoError(t, seen.CreateTable(t.Context()))
		options := settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: "default.dead", Timeout: time.Minute}
		for name, register := range map[string]func(*settle.Runtime){
			"HandleTx":              func(rt *settle.Runtime) { s.handleTx(rt, router.Handler(), options) },
			"HandleTx and a Router": func(rt *settle.Runtime) { s.handleTx(rt, wrapped, options) },
			"inbox":                 func(rt *settle.Runtime) { seen.Handle(rt, s.queue, router.Handler(), options) },
			"inbox and a Router":    func(rt *settle.Runtime) { seen.Handle(rt, s.queue, wrapped, options) },
		} {
			t.Run(name, func(t *testing.T) {
				id := s.submit(t, nil)
				rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
				register(rt)
				defer runUntilStopped(t, rt)()
				assert.ErrorContains(t, errOf(wait[struct{}](t, s, id)), "StepTx")
				assert.Zero(t, s.booked(t, 1))
			})
		}
	})
}

func TestRunTx_RejectsSteps(t *testing.T) {
	router := job.NewTxRouter[*sql.Tx]()
	job.WorkTx(router, order, func(ctx context.Context, _ *sql.Tx, _ string, _ *settle.Delivery) error {
		return errOf(job.Step(ctx, "step", constant(1)))
	})
	o := jobtest.RunTx(t, router, nil, order, "")
	assert.Equal(t, settle.ActionDeadLetter, o.Action())
	assert.ErrorContains(t, o.Cause(), "StepTx")
}
