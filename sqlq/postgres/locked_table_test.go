package postgres

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// On the pool of the production guide, another table is locked while it has running jobs, a backlog and a
// publisher.
func TestTableLock_DelaysNoOtherTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, locked := range []string{"others", "jobs_batches"} {
		t.Run(locked, func(t *testing.T) {
			t.Parallel()
			onFakeClockWith(t, Options{MaxConns: 3}, func(t *testing.T, db *DB) { assertJobsStartDespite(t, db, locked) })
		})
	}
}

func assertJobsStartDespite(t *testing.T, db *DB, locked string) {
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	require.NoError(t, a.Migrate(t.Context()))
	others := newQueue(t, db, sqlq.Standard("others", "main"))
	a.Runtime.Handle(others, func(context.Context, *settle.Delivery) settle.Outcome {
		time.Sleep(3 * time.Second)
		return settle.Ack()
	}, settle.Options{Workers: 4})
	timed := job.Define[int]("timed")
	started := make(chan struct{}, 1)
	timed.Work(a.Router, func(context.Context, int, *settle.Delivery) error {
		started <- struct{}{}
		return nil
	})
	q := a.Queue("main", 4)
	sqltest.Publish(t, others, "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12")

	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	time.Sleep(2 * time.Second)
	lock, err := db.Pool().Begin(ctx)
	require.NoError(t, err)
	defer func() { assert.NoError(t, lock.Rollback(t.Context())) }()
	_, err = lock.Exec(ctx, "LOCK TABLE "+locked)
	require.NoError(t, err)

	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(2 * time.Second) {
		running.Go(func() { _ = others.Publish(ctx, settle.Message{}) }) // it fails if the test ends first
		began := time.Now()
		_, err := timed.Enqueue(ctx, q, 0)
		require.NoError(t, err)
		<-started
		require.Less(t, time.Since(began), 5*time.Second, "on the fake clock")
		require.NoError(t, a.Runtime.Ready())
	}
}
