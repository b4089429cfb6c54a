package cookbook

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var OrderPlaced = job.Define[int]("order.placed") // each listener is an app with its own handler for it

func TestEvent_ReachesEveryListener(t *testing.T) {
	ctx := t.Context()
	db, err := sqlite.Open(t.TempDir()+"/shop.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	a := app.New(db, app.Config{})
	listeners := []*sqlite.Queue{a.EnqueueOnly("billing"), a.EnqueueOnly("shipping")}
	require.NoError(t, a.Migrate(ctx))

	tx, err := db.SQL().BeginTx(ctx, nil) // add your own writes to tx
	require.NoError(t, err)
	for _, queue := range listeners {
		_, err := OrderPlaced.Enqueue(ctx, queue.In(tx), 7)
		require.NoError(t, err)
	}
	require.NoError(t, tx.Commit()) // all listeners get the event, or none

	for _, queue := range listeners {
		depth, err := queue.Depth(ctx, "")
		require.NoError(t, err)
		require.EqualValues(t, 1, *depth.Ready) // a job with its own retries
	}
}
