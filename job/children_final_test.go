package job_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

var shipOrder = job.Define[string]("order.ship").Returns[string]()

func callsShip(ctx context.Context) error { return errOf(shipOrder.Call(ctx, "ship", "")) }

// shippingRunner returns a runner whose first child fails permanently.
func shippingRunner(t *testing.T, l *ledger, work branch) *jobtest.Runner {
	router := job.NewRouter()
	router.Use(shipOrder)
	ship := l.effect("ship", settle.Permanent(errors.New("ann@example.com has moved")))
	shipOrder.Work(router, func(ctx context.Context, result string, _ *settle.Delivery) (string, error) {
		return result, errOf(ship(ctx))
	})
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error { return work(ctx) })
	return jobtest.NewRunner(t, router.Handler(), order, "")
}

func TestCall_IsFinalOnceTheHandlerHasGonePastIt(t *testing.T) {
	for name, work := range map[string]func(refund branch) branch{
		"a later step":     func(refund branch) branch { return orElse(callsShip, refund) },
		"after Parallel":   func(refund branch) branch { return orElse(inParallel(callsShip), refund) },
		"a later Parallel": func(refund branch) branch { return orElse(callsShip, inParallel(refund)) },
		"in Try":           func(refund branch) branch { return tries(callsShip, refund) },
		"in a step":        func(refund branch) branch { return inTurn(inStep("outer", replaced(callsShip, nil)), refund) },
	} {
		t.Run(name, func(t *testing.T) {
			var l ledger
			r := shippingRunner(t, &l, work(l.step("refund", settle.Permanent(errDeclined))))
			require.ErrorIs(t, r.RunAll().Cause(), errDeclined)
			r.Resume()
			assert.Equal(t, settle.Ack(), r.RunAll())
			assert.Equal(t, "ship refund refund", l.String())
		})
	}
}

func TestCall_RunsItsChildAgainIfItsErrorWasReturned(t *testing.T) {
	for name, work := range map[string]branch{
		"directly":          callsShip,
		"from a step":       inStep("outer", callsShip),
		"after its retry":   orElse(inStep("outer", callsShip), inStep("outer", callsShip)),
		"beside other work": inParallel(callsShip, inTurn(inStep("a", returns(nil)), inStep("b", returns(nil)))),
	} {
		t.Run(name, func(t *testing.T) {
			var l ledger
			r := shippingRunner(t, &l, work)
			cause := r.RunAll().Cause()
			assert.ErrorContains(t, cause, "job 1.0.0 ended as dead")
			assert.NotContains(t, cause.Error(), "ann@")
			var ended *job.EndedError
			require.ErrorAs(t, cause, &ended)
			assert.Contains(t, ended.Cause, "ann@")
			r.Resume()
			assert.Equal(t, settle.Ack(), r.RunAll())
			assert.Equal(t, "ship ship", l.String())
		})
	}
}

func TestMap_ReturnsTheSameChildrenOnceItIsFinal(t *testing.T) {
	for _, size := range []int{1, 40 << 10} {
		var l ledger
		var seen []string
		args := []string{"fails", strings.Repeat("a", size), strings.Repeat("b", size)}
		r := shippingRunner(t, &l, func(ctx context.Context) error {
			children, err := shipOrder.Map(ctx, "all", args)
			args = nil
			if children != nil {
				seen = append(seen, fmt.Sprint(children, err))
				err = sleepsADay(ctx)
			}
			return err
		})
		r.RunAll()
		r.Advance(24 * time.Hour)
		assert.Equal(t, settle.Ack(), r.RunAll())
		require.Len(t, seen, 2)
		assert.Equal(t, seen[0], seen[1])
		assert.Contains(t, seen[1], "ann@")
	}
}

func TestCall_TakesAnUndecodableResultForNoFailure(t *testing.T) {
	var l ledger
	outdated := job.Define[int]("double").Returns[string]()
	r := workflowRunner(t, tries(func(ctx context.Context) error { return errOf(outdated.Call(ctx, "child", 1)) }, l.step("refund")))
	assert.ErrorIs(t, r.RunAll().Cause(), job.ErrStepChanged)
	assert.Empty(t, l.String())
}
