package failover

import (
	"context"
	"database/sql"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

const defaultSize = 16

func (s *site) connectWithDefaults(t *testing.T) (c client) {
	var err error
	if s.server.isPostgres() {
		c, err = postgres.Open(s.line.URL(), postgres.Options{})
	} else {
		c, err = mysql.Open(s.line.URL(), mysql.Options{})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close()) })
	return c
}

// beginTransactions has n transactions of the application open at the same time, until end is called.
func beginTransactions(t *testing.T, c client, n int) (end func()) {
	ctx, cancel := context.WithTimeout(context.Background(), sqltest.Deadline)
	all := make([]*sql.Tx, n)
	var began sync.WaitGroup
	for i := range all {
		began.Go(func() {
			var err error
			all[i], err = c.SQL().BeginTx(ctx, nil)
			assert.NoError(t, err)
		})
	}
	began.Wait()
	end = sync.OnceFunc(func() {
		defer cancel()
		for _, tx := range all {
			if tx != nil {
				assert.NoError(t, tx.Commit())
			}
		}
	})
	t.Cleanup(end)
	return end
}

func appConnections(c client) int {
	if db, ok := c.(*postgres.DB); ok {
		return int(db.Pool().Stat().TotalConns())
	}
	return c.SQL().Stats().OpenConnections
}

func TestDefaultPools_KeepTheirSizeInASingleProcess(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		s.limitConnections(t, "97")
		c := s.connectWithDefaults(t)
		beginTransactions(t, c, defaultSize)
		holdConnections(t, c, defaultSize)
		assert.Equal(t, defaultSize, appConnections(c))
	})
}

func TestDefaultPools_FailNoTransactionOnAFullServer(t *testing.T) {
	eachSiteIn(t, nil, func(t *testing.T, s *site) {
		s.limitConnections(t, "5")
		var callers sync.WaitGroup
		processes := []client{s.connectWithDefaults(t), s.connectWithDefaults(t)}
		for i := range 4 * defaultSize {
			callers.Go(func() {
				for range 5 {
					beginTransactions(t, processes[i%2], 1)()
				}
			})
		}
		callers.Wait()
	})
}

func TestDefaultPools_YieldToOtherClientsAndGrowAgain(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		s.limitConnections(t, "72")
		c := s.connectWithDefaults(t)
		beginTransactions(t, c, defaultSize)()

		const others = 8
		const share = (72 - others*maxConns) / 4
		var leave []func()
		for range others {
			other := s.connect(t)
			leave = append(leave, holdConnections(t, other, maxConns), func() { assert.NoError(t, other.Close()) })
		}
		require.Eventually(t, func() bool { return appConnections(c) <= share }, sqltest.Deadline, poll)
		end := beginTransactions(t, c, share-1) // settle's pool has a connection too
		brief, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		var err error
		for n := share - 1; n < defaultSize && err == nil; n++ {
			_, err = c.SQL().BeginTx(brief, nil) // it ends with its context
		}
		require.ErrorIs(t, err, context.DeadlineExceeded)
		end()

		for _, do := range leave {
			do()
		}
		beginTransactions(t, c, defaultSize)
	})
}

func TestDefaultPools_KeepTheConnectionsOfWorkers(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		const workers = 10
		s.limitConnections(t, "20")
		c := s.connectWithDefaults(t)
		sqltest.Publish(t, sqltest.Create(t, c.Database(), jobs("main")), make([]string, workers)...)
		var running sync.WaitGroup
		running.Add(workers)
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(engine.NewQueue(c.Database(), sqltest.In(jobs("main"), sqlq.RowLock{})), func(context.Context, *settle.Delivery) settle.Outcome {
				running.Done()
				running.Wait()
				return settle.Ack()
			}, settle.Options{Workers: workers})
		})
		running.Wait()
	})
}

func TestDefaultPools_KeepASizeThatTheApplicationSets(t *testing.T) {
	eachSiteIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, s *site) {
		if s.server.isPostgres() {
			t.Skip("a pgxpool cannot be resized")
		}
		s.limitConnections(t, "30")
		c := s.connectWithDefaults(t)
		c.SQL().SetMaxOpenConns(20)
		beginTransactions(t, c, 20)
		assert.Equal(t, 20, c.SQL().Stats().MaxOpenConnections)
	})
}
