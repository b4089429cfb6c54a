package integration_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestEnqueue_ConcurrentCallsAgreeOnEachUniqueKey(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		const rounds, callers, keys = 4, 4, 60
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		for round := range rounds {
			var calls sync.WaitGroup
			var mu sync.Mutex
			byKey := make(map[string][]sqlq.Receipt)
			for caller := range callers {
				msgs := make([]settle.Message, keys)
				for i := range msgs {
					msgs[i].Unique.Key = fmt.Sprint(round, "-", i)
				}
				if round%2 == 1 && caller%2 == 1 {
					slices.Reverse(msgs)
				}
				calls.Go(func() {
					receipts, err := q.Enqueue(t.Context(), msgs...)
					assert.NoError(t, err)
					mu.Lock()
					defer mu.Unlock()
					for i, m := range msgs {
						byKey[m.Unique.Key] = append(byKey[m.Unique.Key], receipts[i])
					}
				})
			}
			calls.Wait()
			for key, receipts := range byKey {
				id := sqltest.One[string](t, db, "SELECT id FROM jobs WHERE unique_key = '"+key+"'")
				want := slices.Repeat([]sqlq.Receipt{{ID: id, Duplicate: true}}, callers)
				want[0].Duplicate = false
				require.ElementsMatch(t, want, receipts, key)
			}
		}
	})
}

// An INSERT that meets a key locks its index entry until its transaction ends.
func TestEnqueue_DuplicateHasTheIDWhileItsKeyIsLocked(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			db := open(t, kind)
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			m := settle.Message{Unique: settle.Unique{Key: "k"}}
			first, err := q.Enqueue(t.Context(), m)
			require.NoError(t, err)
			require.NoError(t, db.Transact(t.Context(), db.DB, func(tx engine.Execer) error {
				_, err := tx.Exec(t.Context(), "INSERT INTO jobs (queue, payload, unique_key) VALUES ('main', '', 'k') ON DUPLICATE KEY UPDATE id = id")
				if err != nil {
					return err
				}
				second, err := q.Enqueue(t.Context(), m)
				assert.Equal(t, []sqlq.Receipt{{ID: first[0].ID, Duplicate: true}}, second)
				return err
			}))
		})
	}
}
