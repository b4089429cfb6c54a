package mysql

import (
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestUniqueKey_DuplicateAndRowLockDoNotBlockEachOther(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		for _, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead} {
			t.Run(level.String(), func(t *testing.T) {
				name := fmt.Sprintf("jobs_%d", level)
				k := keyedTable{Queue: newQueue(t, db, sqltest.In(sqlq.Standard(name, "m"), sqlq.RowLock{})), db: db, level: level}
				m := k.message("m", "k")
				first, err := k.Enqueue(t.Context(), m)
				require.NoError(t, err)
				duplicate := func() *sql.Tx {
					tx := k.begin(t, 1)
					receipts, err := k.In(tx).Enqueue(t.Context(), m)
					if assert.NoError(t, err) {
						assert.Equal(t, []sqlq.Receipt{{ID: first[0].ID, Duplicate: true}}, receipts)
					}
					return tx
				}

				tx := duplicate()
				free := sqltest.One[int](t, db.Database(), "SELECT count(payload) FROM "+name+" WHERE id = "+first[0].ID+" FOR UPDATE SKIP LOCKED")
				assert.Equal(t, 1, free, "a claim can lock the waiting job")
				require.NoError(t, tx.Rollback())

				c := sqltest.Open(t, k.Queue, settle.Registration{})
				d := sqltest.Receive(t, c, 1)[0]
				require.NoError(t, duplicate().Rollback())
				require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))
			})
		}
	})
}
