package app_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
)

// The race detector checks this test: OnFailure runs while the runtime holds or settles the delivery.
func TestOnFailure_MayReadTheWholeDelivery(t *testing.T) {
	const messages, attempts = 5, 3
	failures := newReports()
	a, _ := migrated(t, openSQLite(t), app.Config{OnFailure: func(ctx context.Context, f app.Failure) {
		d := f.Delivery
		var row sqlq.Row
		d.Logger().DebugContext(d.Context(), "reported", "place", d.Place(), "row", d.As(&row), "ended", d.Context().Err(),
			"fields", fmt.Sprint(d.Key, d.Body, d.Headers, d.Final, d.Published, d.Expires, d.Snoozes, d.Crashes))
		failures.add(ctx, f)
	}, Logger: sqltest.Quiet})
	options := app.With(settle.Options{MaxAttempts: attempts, Backoff: settle.Backoff{Base: time.Millisecond, Min: time.Millisecond}})
	failing := job.Define[string]("failing")
	failing.Work(a.Router, failAs)
	inMemory := new(settlemem.Broker).Queue("memory")
	a.Consume(inMemory, 2, a.Router.Handler(), options)
	for _, queue := range []settle.Publisher{a.Queue("table", 2, options), inMemory} {
		_, err := failing.EnqueueMany(t.Context(), queue, make([]string, messages))
		require.NoError(t, err)
	}
	start(t, a.Run)
	for range 2 * messages * attempts {
		assert.ErrorIs(t, failures.next(t).Err, errBusy)
	}
}
