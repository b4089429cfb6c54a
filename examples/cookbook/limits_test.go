package cookbook

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestLimit_RatePerCustomer(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	db, err := sqlite.Open(t.TempDir()+"/limits.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	a := app.New(db, app.Config{})
	calls := a.Queue("calls", 1)
	backlog := append(slices.Repeat([]settle.Message{{Key: "ann"}}, 1000), settle.Message{Key: "bob"})
	hourly := control.Limit{By: control.ByKey, Rate: 1.0 / 3600}
	require.NoError(t, a.Migrate(ctx))
	require.NoError(t, a.Control.SetDefaultLimit(ctx, "calls", hourly))
	require.NoError(t, calls.Publish(ctx, backlog...))
	called := []string{}
	a.Router.Untyped = func(_ context.Context, d *settle.Delivery) settle.Outcome {
		called = append(called, d.Key)
		if d.Key == "bob" {
			stop()
		}
		return settle.Ack()
	}
	require.NoError(t, a.Run(ctx))
	require.Equal(t, []string{"ann", "bob"}, called) // bob does not wait for ann's backlog
}
