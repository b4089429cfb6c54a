package failover

import (
	"context"
	"database/sql"
	"sync"
	"testing"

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
	eachSite(t, func(t *testing.T, s *site) {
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
		require.Equal(t, defaultSize, appConnections(c))

		others := make([]client, 8)
		for i := range others {
			others[i] = s.connect(t)
			holdConnections(t, others[i], maxConns)()
		}
		require.Eventually(t, func() bool { return appConnections(c) <= (72-len(others)*maxConns)/4 }, sqltest.Deadline, poll)
		require.Positive(t, appConnections(c), "they did not just expire")

		for _, other := range others {
			require.NoError(t, other.Close())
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
	eachSite(t, func(t *testing.T, s *site) {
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
