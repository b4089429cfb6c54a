package integration_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// Two shards have one name in the control table, so that they share a pause and limits.
func TestPolledDepth_IgnoresTheSampleOfAnotherShard(t *testing.T) {
	for _, shard := range []string{"database", "table"} {
		t.Run(shard, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := open(t, sqltest.SQLite)
				table := sqlq.Standard("jobs", "main")
				table.ControlName = "orders"
				first := sqltest.Create(t, db, table)
				otherDB := db
				if shard == "database" {
					otherDB = open(t, sqltest.SQLite)
				} else {
					table.Name = "other_jobs"
				}
				second := sqltest.Create(t, otherDB, table)
				ctl := control.New(first, control.Options{})
				require.NoError(t, ctl.CreateTable(t.Context()))
				require.NoError(t, ctl.Pause(t.Context(), control.NameOf(first)))
				start := func(q settle.Source) (sub *settle.Subscription) {
					sqltest.Serve(t, func(rt *settle.Runtime) {
						rt.Control = control.New(first, control.Options{})
						sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
					})
					return sub
				}
				sqltest.Publish(t, first, "a", "b")
				sqltest.Publish(t, second, "c")
				start(first)
				time.Sleep(15 * time.Second)
				sub := start(second)
				time.Sleep(time.Second)

				depth, err := sub.RecentDepth(t.Context(), time.Hour)
				require.NoError(t, err)
				assert.Equal(t, 1, *depth.Ready)
			})
		})
	}
}
