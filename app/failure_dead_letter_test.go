package app_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
)

// The first move of a message to its dead-letter queue fails, and the second succeeds.
func TestOnFailure_SetsDeadLetteredOnlyAfterTheMove(t *testing.T) {
	for name, tt := range map[string]struct {
		err  error
		want []bool // DeadLettered of each report
	}{
		"lost session":        {settle.ErrSessionLost, []bool{false, true}},
		"deferred message":    {&settle.RefusedError{Reason: "the queue is full", PutOff: true}, []bool{false, true}},
		"repeated settlement": {&settle.RefusedError{Reason: "the queue is full"}, []bool{true}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var failed atomic.Bool
				broker := &settlemem.Broker{FailSettle: func(*settle.Delivery, settle.Verdict) error {
					if failed.Swap(true) {
						return nil
					}
					return tt.err
				}}
				orders := broker.Queue("orders")
				r := newReports()
				a := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet, OnFailure: r.add})
				a.Consume(orders, 1, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errBusy) })
				require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				require.NoError(t, a.Run(ctx))

				var got []bool
				for len(r) > 0 {
					f := <-r
					assert.ErrorIs(t, f.Err, errBusy)
					got = append(got, f.DeadLettered)
				}
				assert.Equal(t, tt.want, got)
				assert.Equal(t, 1, broker.Queue("orders.dead").Len())
			})
		})
	}
}
