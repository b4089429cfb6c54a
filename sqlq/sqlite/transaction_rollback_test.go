package sqlite

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	modernc "modernc.org/sqlite"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// This file tests handler transactions that SQLite rolls back, that run too long, or that block
// each other.

// interruption is called by the SQL function interrupt, and so while a statement runs.
var interruption atomic.Pointer[context.CancelFunc]

func init() {
	modernc.MustRegisterScalarFunction("interrupt", 0, func(*modernc.FunctionContext, []driver.Value) (driver.Value, error) {
		cancel := *interruption.Load()
		cancel()
		return int64(1), nil
	})
}

// SQLite rolls back the whole transaction when a write is interrupted, or on an OR ROLLBACK
// conflict. A handler that ignores the error and acks has lost its writes, so its message must be
// redelivered.
func TestATransactionThatSQLiteEndedSettlesNothing(t *testing.T) {
	services.Extended(t)
	for name, fail := range map[string]func(context.Context, *sql.Tx) error{
		"an interrupted statement": func(ctx context.Context, tx *sql.Tx) error {
			short, cancel := context.WithCancel(ctx)
			defer cancel()
			interruption.Store(&cancel)
			_, err := tx.ExecContext(short, "INSERT INTO ledger WITH RECURSIVE n(i) AS (SELECT interrupt() UNION ALL SELECT i + 1 FROM n) SELECT 'more' FROM n LIMIT 100000000")
			return err
		},
		"a conflict that rolls back": func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT OR ROLLBACK INTO seen VALUES ('x')")
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			db, q := ledger(t, Options{}, longLease)
			sqltest.Exec(t, &db.db, "CREATE TABLE seen (id TEXT PRIMARY KEY); INSERT INTO seen VALUES ('x')")
			sqltest.Publish(t, q, "a")
			stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				out := write(func(*settle.Delivery) settle.Outcome { return settle.Ack() })(ctx, tx, d)
				if d.Attempt == 1 {
					assert.Error(t, fail(ctx, tx))
				}
				return out
			}, settle.Options{})
			sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
			require.NoError(t, stop())
			assert.Equal(t, "a/2", sqltest.One[string](t, &db.db, entries), "the ack must commit together with the handler's write")
		})
	}
}

// Transactional handlers of several queues in one file wait for each other. None loses its lease,
// because a lease is measured from the start of the row's own transaction.
func TestTransactionsOfSeveralQueuesWaitForEachOther(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		const queues = 6
		db := openFile(t, Options{})
		var mu sync.Mutex
		var failed []error
		rt := &settle.Runtime{Logger: sqltest.Quiet, Observer: observerFunc(func(s settle.Settled) {
			mu.Lock()
			defer mu.Unlock()
			if s.Err != nil {
				failed = append(failed, s.Err)
			}
		})}
		for i := range queues {
			table := leased(1200 * time.Millisecond) // less than the others' handlers take together
			table.GroupValue = fmt.Sprint("queue", i)
			q := newQueue(t, db, table)
			sqltest.Publish(t, q, "a")
			HandleTx(rt, q, func(_ context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome {
				time.Sleep(250 * time.Millisecond)
				if d.Attempt == 1 {
					return settle.Retry(errors.New("once more"))
				}
				return settle.Ack()
			}, settle.Options{Timeout: 590 * time.Millisecond, MaxAttempts: 20, DeadLetter: "dead"})
		}
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- rt.Run(ctx) }()
		sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
		cancel()
		require.NoError(t, <-ran)
		assert.Empty(t, failed)
	})
}

// Two consumers share each queue, as during a deploy. While they wait for other queues' handlers,
// they must not take over each other's messages, which would use up attempts.
func TestAWaitForOtherHandlersSpendsNoAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const queues = 8
		const lease = 300 * time.Millisecond
		db := openFile(t, Options{})
		var attempts atomic.Int64
		all := make([]*Queue, queues)
		for i := range all {
			table := leased(lease)
			table.GroupValue = fmt.Sprint("queue", i)
			all[i] = newQueue(t, db, table)
			sqltest.Publish(t, all[i], "a", "b", "c", "d")
		}
		serve := func() (stop func() error) {
			return sqltest.Serve(t, func(rt *settle.Runtime) {
				for _, q := range all {
					HandleTx(rt, q, func(_ context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome {
						time.Sleep(lease / 6)
						attempts.Add(int64(d.Attempt))
						return settle.Ack()
					}, settle.Options{Timeout: lease * 7 / 15, MaxAttempts: 3, DeadLetter: "dead"})
				}
			})
		}
		stop := serve()
		also := serve()
		sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs WHERE queue <> 'dead'")
		require.NoError(t, errors.Join(stop(), also()))
		assert.Equal(t, int64(4*queues), attempts.Load(), "each was handled once, at its first attempt")
	})
}

// A stuck handler blocks the file's other writers for no longer than its lease. The usual cause is
// calling Publish instead of In(tx).Publish.
func TestAStuckHandlerKeepsOthersWaitingNoLongerThanItsLease(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		db, q := ledger(t, Options{}, 500*time.Millisecond)
		elsewhere := leased(time.Minute)
		elsewhere.GroupValue = "elsewhere"
		other := db.Queue(elsewhere)
		sqltest.Publish(t, q, "a")
		inside := make(chan struct{}, 10)
		lost := make(chan error, 10)
		rt := &settle.Runtime{Logger: sqltest.Quiet, Observer: observerFunc(func(s settle.Settled) { lost <- s.Err })}
		HandleTx(rt, q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
			inside <- struct{}{}
			ctx, cancel := context.WithTimeout(context.Background(), deadline)
			defer cancel()
			if err := other.Publish(ctx, settle.Message{Body: []byte("from the handler")}); err != nil {
				return settle.Drop(err)
			}
			return settle.Ack()
		}, settle.Options{Timeout: 200 * time.Millisecond})
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- rt.Run(ctx) }()
		<-inside
		within, stop := context.WithTimeout(t.Context(), deadline/2)
		defer stop()
		require.NoError(t, other.Publish(within, settle.Message{Body: []byte("from outside")}), "the publish must not wait for the stuck handler indefinitely")
		require.ErrorIs(t, <-lost, settle.ErrLeaseLost)
		cancel()
		<-ran
	})
}

// In(tx).Publish uses only the caller's transaction, so it works on a pool of one connection.
func TestPublishTxNeedsNoSecondConnection(t *testing.T) {
	services.Extended(t)
	db, q := ledger(t, Options{}, time.Minute)
	pool, err := sql.Open("sqlite", "file:"+sqltest.One[string](t, &db.db, "SELECT file FROM pragma_database_list"))
	require.NoError(t, err)
	defer pool.Close()
	pool.SetMaxOpenConns(1)
	narrow, err := Wrap(pool, Options{})
	require.NoError(t, err)
	tx, err := pool.Begin()
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	require.NoError(t, narrow.Queue(q.Table()).In(tx).Publish(ctx, settle.Message{Body: []byte("x")}))
	require.NoError(t, tx.Commit())
	assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
}
