package integration_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestRetryAfter_WaitsInATableWithoutDueTimes(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for name, form := range formsOf(db.Dialect.Name(), "timeless") {
			table := sqltest.In(sqlq.Standard(name, "orders"), form)
			table.RetryAfter = ""
			q := sqltest.Create(t, db, table)
			sqltest.Publish(t, q, "later", "later", "later", "now")
			var sub *settle.Subscription
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				sub = rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if string(d.Body) == "later" {
						return settle.RetryAfter(time.Hour, errors.New("quota"))
					}
					return settle.Ack()
				}, settle.Options{MaxAttempts: 2})
			})
			sqltest.Eventually(t, db, 3, "SELECT count(*) FROM "+name)
			require.NoError(t, stop())
			counts := sub.Status().Counts
			assert.Equal(t, int64(3), counts.Retry, name)
			assert.Zero(t, counts.DeadLetter, name)
		}
	})
}
