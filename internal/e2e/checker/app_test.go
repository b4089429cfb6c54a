package checker

import (
	"context"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/postgres"
)

// appRuns run in addition to the configurations of a seed. Their workers are set up as in
// docs/production.md: each is an app with a table prefix that migrates at start, and listens for
// notifications.
var appRuns = []config{
	{onPostgres, lease, integerIDs, rateLimit, byQueue, typed, jobRecord, severalWorkers, severalProcesses, crashLimit, inApp},
}

func (s setup) tablePrefix() string {
	if s.Config.has(inApp) {
		return "shop_"
	}
	return ""
}

// migratedApp returns an app without queues. It repeats Migrate, because a fault can interrupt it.
func (w *worker) migratedApp(ctx context.Context) (*app.Base, error) {
	const tries = 10
	a := app.New(w.db.pool.(*postgres.DB), app.Config{
		TablePrefix: w.tablePrefix(),
		Table:       w.table(),
		Control:     control.Options{Lease: permitLease, Logger: silent},
		Logger:      silent,
	})
	ctx = context.WithoutCancel(ctx) // a stop during the start is not a failure
	err := a.Migrate(ctx)
	for try := 1; err != nil && try < tries; try++ {
		ctxtime.Sleep(ctx, poll)
		err = a.Migrate(ctx)
	}
	return a.Base, err
}
