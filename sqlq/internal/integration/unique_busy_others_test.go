package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// eachBusyPublisher runs a test on MySQL and MariaDB for each way in which a duplicate locks a waiting job.
// The jobs of busy are waiting in q.
func eachBusyPublisher(t *testing.T, test func(t *testing.T, a busyApp, q *engine.Queue, level sql.IsolationLevel, busy []settle.Message)) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		for _, c := range []struct {
			name   string
			level  sql.IsolationLevel
			keys   int
			unique settle.Unique
		}{
			{"while_waiting", sql.LevelReadCommitted, 1, settle.Unique{Scope: settle.UniqueWhileWaiting}},
			{"debounced", sql.LevelRepeatableRead, 1, settle.Unique{Replace: true}},
			{"repeatable_read", sql.LevelRepeatableRead, 1, settle.Unique{}},
			{"many_keys", sql.LevelReadCommitted, 8, settle.Unique{}},
			{"many_keys_repeatable_read", sql.LevelRepeatableRead, 12, settle.Unique{Scope: settle.UniqueWhileWaiting}},
		} {
			t.Run(kind+"/"+c.name, func(t *testing.T) {
				t.Parallel()
				a := openBusyApp(t, kind)
				q := sqltest.Create(t, a.db, sqlq.Jobs("jobs", "main"))
				busy := make([]settle.Message, c.keys)
				for i := range busy {
					c.unique.Key = fmt.Sprintf("key %02d", i)
					busy[i] = settle.Message{Body: []byte(c.unique.Key), Unique: c.unique}
				}
				require.NoError(t, q.Publish(t.Context(), busy...))
				test(t, a, q, c.level, busy)
			})
		}
	}
}

// serveBodies runs one worker, and returns the bodies of the jobs that it starts.
func serveBodies(t *testing.T, q *engine.Queue) <-chan string {
	started := make(chan string, 10_000)
	o := limited
	o.Workers = 1
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			started <- string(d.Body)
			return settle.Ack()
		}, o)
	})
	return started
}

func TestUnique_ClaimThatWaitsForABusyKeyDelaysNoOtherJob(t *testing.T) {
	eachBusyPublisher(t, func(t *testing.T, a busyApp, q *engine.Queue, level sql.IsolationLevel, busy []settle.Message) {
		tx, err := a.pool.BeginTx(t.Context(), &sql.TxOptions{Isolation: level})
		require.NoError(t, err)
		require.NoError(t, q.PublishIn(t.Context(), a.wrap(tx), busy...))
		started := serveBodies(t, q)
		// waiting returns the server's id of the connection whose claim is waiting for a row, or 0.
		waiting := func() int {
			return sqltest.One[int](t, a.db, "SELECT COALESCE(max(id), 0) FROM information_schema.processlist WHERE db = DATABASE() "+
				"AND id <> CONNECTION_ID() AND time >= 1 AND info LIKE '%IS TRUE FOR UPDATE%' AND info NOT LIKE '%IS TRUE FOR UPDATE SKIP%'")
		}

		// Other jobs must be published, started and acknowledged within one wait. A slow machine gets further waits.
		for round, within := 0, false; !within; round++ {
			require.Less(t, round, 5, "other jobs finish only after the claim has stopped waiting")
			var claim int
			require.Eventually(t, func() bool {
				claim = waiting()
				return claim != 0
			}, sqltest.Deadline, 20*time.Millisecond, "no claim waits for the locked row")
			var others []settle.Message
			for _, key := range []string{"", "a", busy[0].Unique.Key + " neighbour", "z"} {
				others = append(others, settle.Message{Body: []byte("other"), Unique: settle.Unique{Key: key}})
			}
			for _, m := range others {
				require.NoError(t, q.Publish(t.Context(), m))
				require.Equal(t, []string{"other"}, take(t, started, 1))
			}
			require.Eventually(t, func() bool {
				return sqltest.One[int](t, a.db, "SELECT count(*) FROM jobs WHERE processed_at IS NOT NULL") == (round+1)*len(others)
			}, sqltest.Deadline, 5*time.Millisecond, "the other jobs are not acknowledged")
			within = waiting() == claim
		}
		require.NoError(t, tx.Commit())
		assert.NotContains(t, take(t, started, len(busy)), "other")
	})
}

func TestUnique_BusyKeysAndOtherJobsStartUnderAStreamOfTransactions(t *testing.T) {
	eachBusyPublisher(t, func(t *testing.T, a busyApp, q *engine.Queue, level sql.IsolationLevel, busy []settle.Message) {
		stop := a.stream(t, q, level, busy...)
		defer stop()
		started := serveBodies(t, q)
		missing := make(map[string]bool)
		for _, m := range busy {
			missing[string(m.Body)] = true
		}
		for i := range 10 {
			body := fmt.Sprint("other ", i)
			missing[body] = true
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte(body)}))
		}
		for deadline := time.Now().Add(sqltest.Deadline); len(missing) > 0; {
			require.True(t, time.Now().Before(deadline), "these jobs have not started: %v", missing)
			delete(missing, take(t, started, 1)[0])
		}
	})
}
