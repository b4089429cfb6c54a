package cookbook

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestLimit_RatePerCustomer(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	db, err := sqlite.Open(t.TempDir()+"/limits.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	calls := db.Queue(sqlq.Jobs("jobs", "calls"))
	ctl := control.New(db, control.Options{})
	backlog := append(slices.Repeat([]settle.Message{{Key: "ann"}}, 1000), settle.Message{Key: "bob"})
	hourly := control.Limit{By: control.ByKey, Rate: 1.0 / 3600}
	require.NoError(t, errors.Join(calls.CreateTable(ctx), ctl.CreateTable(ctx), ctl.SetDefaultLimit(ctx, "jobs/calls", hourly), calls.Publish(ctx, backlog...)))
	rt := &settle.Runtime{Control: ctl}
	called := []string{}
	rt.Handle(calls, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		called = append(called, d.Key)
		if d.Key == "bob" {
			stop()
		}
		return settle.Ack()
	}, settle.JobOptions(1, "calls.dead"))
	require.NoError(t, rt.Run(ctx))
	require.Equal(t, []string{"ann", "bob"}, called) // bob does not wait for ann's backlog
}
