package manyqueues

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var kinds = []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, sqltest.SQLite}

// appDB is the app.DB of any dialect.
type appDB struct{ db *engine.Database }

func (a *appDB) Database() *engine.Database { return a.db }

func (a *appDB) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(a.db, t) }

// newTenantApp returns a migrated app with the queues "q0", "q1" and so on.
func newTenantApp(t *testing.T, db *engine.Database, queues int, c app.Config) *app.App[*engine.Queue] {
	c.Logger = sqltest.Quiet
	c.KeepDead = 30 * 24 * time.Hour
	a := app.New(&appDB{db: db}, c)
	require.NoError(t, db.Migrate(logs.With(t.Context(), sqltest.Quiet), a.Migrations()...))
	for i := range queues {
		a.Queue(fmt.Sprint("q", i), 2)
	}
	return a
}

// runUntilReady runs an app until the test ends or stop is called, and returns how long its start took.
func runUntilReady(t *testing.T, a *app.App[*engine.Queue]) (took time.Duration, stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	began := time.Now()
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	require.Eventually(t, func() bool { return a.Runtime.Ready() == nil }, time.Minute, 10*time.Millisecond)
	return time.Since(began), stop
}

// measureStart returns the statements of an app's first start until a second after it is ready, and the time
// until it is ready.
func measureStart(t *testing.T, kind string, queues int, roundTrip time.Duration) (statements int, took time.Duration) {
	onDistantServer(t, kind, roundTrip, func(t *testing.T, db *engine.Database, take func() int) {
		a := newTenantApp(t, db, queues, app.Config{})
		take()
		took, _ = runUntilReady(t, a)
		time.Sleep(time.Second)
		statements = take()
	})
	t.Logf("%d queues: %d statements, ready after %v", queues, statements, took)
	return statements, took
}

func TestStart_AddsAtMostTwoStatementsPerQueue(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			few, _ := measureStart(t, kind, 2, 2*time.Millisecond)
			many, _ := measureStart(t, kind, 200, 2*time.Millisecond)
			assert.LessOrEqual(t, many, few+2*198)
			assert.LessOrEqual(t, many, 600)
		})
	}
}

func TestStart_IsShortOnADistantServer(t *testing.T) {
	statements, took := measureStart(t, sqltest.Postgres, 20, 70*time.Millisecond)
	assert.LessOrEqual(t, statements, 150)
	assert.Less(t, took, 10*time.Second, "on the fake clock")
}
