package integration_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// appDB is an app.DB that counts its calls.
type appDB struct {
	db    *engine.Database
	calls atomic.Int64
}

func (m *appDB) Database() *engine.Database { return m.db }

func (m *appDB) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(m.db, t) }

func newAppDB(db *engine.Database) *appDB {
	m := new(appDB)
	shared := new(database.Shared)
	m.db = &engine.Database{
		Dialect: db.Dialect, Home: db.Home, Poll: 500 * time.Millisecond,
		DB: distantDB{db.DB, &m.calls}, Durable: distantDB{db.Durable, &m.calls},
		Shared: func(context.Context) (*database.Shared, error) { return shared, nil },
	}
	return m
}

// onEachServer runs a test with a fake clock and a table "jobs".
func onEachServer(t *testing.T, test func(*testing.T, *engine.Database, *appDB)) {
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			synctest.Test(t, func(t *testing.T) {
				db := open(t, kind)
				sqltest.Create(t, db, sqlq.Jobs("jobs", "q0"))
				test(t, db, newAppDB(db))
			})
		})
	}
}

// idleAppCalls returns the calls that an app with idle queues makes in a minute.
func idleAppCalls(t *testing.T, queues int) (calls int64) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, sqltest.Postgres)
		m := newAppDB(db)
		a := app.New(m, app.Config{Logger: sqltest.Quiet})
		require.NoError(t, db.Migrate(t.Context(), a.Migrations()...))
		for i := range queues {
			a.Queue(fmt.Sprint("q", i), 1)
		}
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- a.Runtime.Run(ctx) }()
		time.Sleep(35 * time.Second)
		m.calls.Store(0)
		time.Sleep(time.Minute)
		calls = m.calls.Load()
		stop()
		require.NoError(t, <-done)
		t.Logf("%d queues: %d calls", queues, calls)
	})
	return calls
}

func TestIdleApp_CostDoesNotGrowWithQueues(t *testing.T) {
	const more = 20
	assert.Less(t, idleAppCalls(t, 2+more), idleAppCalls(t, 2)+5*more, "separate readings cost 18 calls per queue")
}

func TestIdleDepth_SharesQueriesAndStaysCurrent(t *testing.T) {
	onEachServer(t, func(t *testing.T, db *engine.Database, m *appDB) {
		queues := make(map[string]*engine.Queue)
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			queues[name] = m.Queue(sqlq.Jobs("jobs", name))
		}
		polling, _ := countcache.Allow(t.Context())
		poll := func(names ...string) (calls int64) {
			want := make([]settle.Depth, len(names))
			for i, name := range names {
				var err error
				want[i], err = queues[name].Depth(t.Context(), name+".dead")
				require.NoError(t, err)
			}
			m.calls.Store(0)
			var readers sync.WaitGroup
			for i, name := range names {
				readers.Go(func() {
					got, err := queues[name].Depth(polling, name+".dead")
					assert.NoError(t, err)
					assert.Equal(t, want[i], got, name)
				})
			}
			readers.Wait()
			return m.calls.Load()
		}
		dead := m.Queue(sqlq.Jobs("jobs", "a.dead"))
		require.NoError(t, dead.Publish(t.Context(), settle.Message{}))
		assert.Equal(t, poll("a"), poll("a", "b", "c", "d", "e"))

		require.NoError(t, dead.Publish(t.Context(), make([]settle.Message, 210)...))
		require.NoError(t, queues["b"].Publish(t.Context(), settle.Message{Delay: time.Hour}))
		poll("a", "b", "c", "d", "e")

		sqltest.Exec(t, db, "DROP TABLE jobs")
		_, err := queues["c"].Depth(polling, "c.dead")
		assert.ErrorContains(t, err, "no such table")
	})
}

func TestIdleRetention_CostsOneQueryPerAge(t *testing.T) {
	onEachServer(t, func(t *testing.T, db *engine.Database, m *appDB) {
		service := m.Queue(sqlq.Jobs("jobs", "a")).Retention(sqlq.Retention{KeepProcessed: time.Hour, KeepDead: time.Hour, DeadLetter: "a.dead", Logger: sqltest.Quiet})
		reports := make(chan error, 10)
		go func() { assert.NoError(t, service.Serve(t.Context(), func(err error) { reports <- err })) }()
		round := func() (calls int) {
			m.calls.Store(0)
			require.NoError(t, <-reports)
			return int(m.calls.Load())
		}
		round() // the report that the service has started
		round()
		assert.Equal(t, 2, round())

		require.NoError(t, m.Queue(sqlq.Jobs("jobs", "a.dead")).Publish(t.Context(), settle.Message{}, settle.Message{Priority: 1}))
		assert.Greater(t, round(), 2, "the first dead letters cause a full round")
		assert.Equal(t, 2, round())

		cutoff := db.Dialect.Later(schema.Column{Type: "timestamp with time zone", Digits: 6}, fmt.Sprint(-time.Hour.Microseconds()))
		for priority, left := range []int{1, 0} {
			sqltest.Exec(t, db, fmt.Sprintf("UPDATE jobs SET cause = 'failed', final_state = 'dead', retry_after = %s WHERE priority = %d", cutoff, priority))
			round()
			assert.Equal(t, left, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"), "the next round deletes a row that has reached its age")
		}

		sqltest.Exec(t, db, "DROP TABLE jobs")
		assert.ErrorContains(t, <-reports, "no such table")
	})
}
