package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// keyedTable is a queue with the unique scope and the isolation level to publish with.
type keyedTable struct {
	*Queue
	db     *DB
	server services.Service
	level  sql.IsolationLevel
	scope  settle.Unique
}

// eachScope runs a test for each server, usual isolation level and unique scope.
func eachScope(t *testing.T, test func(*testing.T, keyedTable)) {
	t.Parallel()
	scopes := map[string]settle.Unique{"default": {}, "waiting": {Scope: settle.UniqueWhileWaiting}, "replace": {Replace: true}, "for": {For: time.Hour}}
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		for _, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead} {
			for name, scope := range scopes {
				t.Run(fmt.Sprint(level, "/", name), func(t *testing.T) {
					test(t, keyedTable{newQueue(t, db, sqlq.Standard(fmt.Sprintf("jobs_%s_%d", name, level), "m")), db, s, level, scope})
				})
			}
		}
	})
}

func (k keyedTable) message(queue, key string) settle.Message {
	m := settle.Message{To: queue}
	if key != "" {
		m.Unique = k.scope
		m.Unique.Key = key
	}
	return m
}

// begin opens a transaction in which a lock wait fails after the given number of seconds.
func (k keyedTable) begin(t *testing.T, lockWait int) *sql.Tx {
	tx, err := k.db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: k.level})
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback() })
	_, err = tx.Exec(fmt.Sprint("SET innodb_lock_wait_timeout = ", lockWait))
	require.NoError(t, err)
	return tx
}

// othersPublish checks that publishing to other queues, and with the given keys to queue, waits for
// no lock.
func (k keyedTable) othersPublish(t *testing.T, queue string, keys ...string) {
	t.Helper()
	msgs := []settle.Message{k.message("a", ""), k.message("z", ""), k.message("z", "k")}
	for _, key := range keys {
		msgs = append(msgs, k.message(queue, key))
	}
	for _, m := range msgs {
		tx := k.begin(t, 1)
		require.NoError(t, k.In(tx).Publish(t.Context(), m), "the key %q in queue %q, alongside %q", m.Unique.Key, m.To, queue)
		require.NoError(t, tx.Rollback())
	}
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	require.NoError(t, k.Publish(ctx, k.message(queue, "e")), "a duplicate in a transaction of its own")
}

// The key k lies between the keys e and p, so j and l fall into the gaps next to it.
func TestUniqueKey_OpenTransactionBlocksNoOtherKey(t *testing.T) {
	services.Extended(t)
	eachScope(t, func(t *testing.T, k keyedTable) {
		distant := []string{"", "a", "x"}
		for state, free := range map[string][]string{
			"new":       append(distant, "j", "l", "p"),
			"duplicate": append(distant, "j", "l", "p"),
			"running":   distant,
			"finished":  distant,
		} {
			if state != "new" {
				require.NoError(t, k.Publish(t.Context(), k.message(state, "k")))
			}
			if state == "running" || state == "finished" {
				c := sqltest.Open(t, k.db.Queue(sqlq.Standard(k.Table().Name, state)), settle.Registration{})
				d := sqltest.Receive(t, c, 1)[0]
				if state == "finished" {
					require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))
				}
			}
			require.NoError(t, k.Publish(t.Context(), k.message(state, "e"), k.message(state, "p")))
			tx := k.begin(t, 1)
			receipts, err := k.In(tx).Enqueue(t.Context(), k.message(state, "k"), k.message(state, ""))
			require.NoError(t, err)
			if k.scope.For == 0 {
				assert.NotEmpty(t, receipts[0].ID, state)
			}
			k.othersPublish(t, state, free...)
			require.NoError(t, tx.Rollback())
		}
	})
}

func TestUniqueKey_WaitingTransactionBlocksNoOtherKey(t *testing.T) {
	services.Extended(t)
	eachScope(t, func(t *testing.T, k keyedTable) {
		require.NoError(t, k.Publish(t.Context(), k.message("m", "e"), k.message("m", "p")))
		holder := k.begin(t, 1)
		waiter := k.begin(t, 3600)
		first, err := k.In(holder).Enqueue(t.Context(), k.message("m", "k"))
		require.NoError(t, err)
		var session int
		require.NoError(t, waiter.QueryRow("SELECT CONNECTION_ID()").Scan(&session))
		var second []sqlq.Receipt
		var waiting sync.WaitGroup
		waiting.Go(func() { second, err = k.In(waiter).Enqueue(t.Context(), k.message("m", "k")) })
		sqltest.Eventually(t, k.Database(), 1, fmt.Sprintf("SELECT COUNT(*) FROM information_schema.processlist WHERE id = %d AND info LIKE '%%ON DUPLICATE KEY%%'", session))

		k.othersPublish(t, "m", "", "a", "l", "x")
		require.NoError(t, holder.Commit())
		waiting.Wait()
		require.NoError(t, err)
		assert.True(t, second[0].Duplicate)
		if k.scope.For == 0 {
			assert.Equal(t, first[0].ID, second[0].ID)
		}
		if k.server == services.MariaDB || k.level == sql.LevelReadCommitted { // otherwise the end of the table is locked
			k.othersPublish(t, "m", "", "a", "l", "x")
		}
	})
}

func TestUniqueKey_DistinctKeysAbortNoTransaction(t *testing.T) {
	services.Extended(t)
	eachScope(t, func(t *testing.T, k keyedTable) {
		publish := func(key int) error {
			tx, err := k.db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: k.level})
			if err != nil {
				return err
			}
			if err := k.In(tx).Publish(t.Context(), k.message("m", fmt.Sprint("k", key))); err != nil {
				return errors.Join(err, tx.Rollback())
			}
			return tx.Commit()
		}
		var all sync.WaitGroup
		for key := range 6 {
			all.Go(func() {
				for i := 0; i < 15 && assert.NoError(t, publish(key)); i++ {
				}
			})
		}
		all.Wait()
	})
}

// The ID of a key's row is returned through a session variable. This must work for every ID type,
// even if the transaction's snapshot is older than the row.
func TestUniqueReplace_FindsAnyTypeOfID(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		for i, idType := range []string{"bigint unsigned AUTO_INCREMENT", "varchar(40) CHARACTER SET latin1", "binary(16)"} {
			table := sqlq.Standard(fmt.Sprint("jobs", i), "main")
			table.IDType = idType
			q := newQueue(t, db, table)
			if i == 0 {
				sqltest.Exec(t, q.Database(), "ALTER TABLE jobs0 AUTO_INCREMENT = 9223372036854776001")
			}
			tx := keyedTable{db: db, level: sql.LevelRepeatableRead}.begin(t, 1)
			require.NoError(t, tx.QueryRow("SELECT COUNT(*) FROM "+table.Name).Scan(new(int)))
			m := settle.Message{Unique: settle.Unique{Key: "k", Replace: true}}
			first, err := q.Enqueue(t.Context(), m, m)
			require.NoError(t, err, idType)
			m.Body = []byte("last")
			last, err := q.In(tx).Enqueue(t.Context(), m, settle.Message{Unique: settle.Unique{Key: "k"}})
			require.NoError(t, err, idType)
			require.NoError(t, tx.Commit())
			duplicate := sqlq.Receipt{ID: first[0].ID, Duplicate: true}
			assert.Equal(t, []sqlq.Receipt{duplicate, duplicate, duplicate}, append(last, first[1]), idType)
			info, err := q.Get(t.Context(), duplicate.ID)
			require.NoError(t, err, idType)
			assert.Equal(t, m.Body, info.Message.Body, idType)
		}
	})
}
