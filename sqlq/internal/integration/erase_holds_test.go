package integration_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// forAnHour returns a message that holds a key for a period. Its Key is the name by which a test deletes it.
func forAnHour(name, key string) settle.Message {
	return settle.Message{Key: name, Unique: settle.Unique{Key: key, For: time.Hour}}
}

func enqueueOne(t *testing.T, q *engine.Queue, m settle.Message) sqlq.Receipt {
	t.Helper()
	receipts, err := q.Enqueue(t.Context(), m)
	require.NoError(t, err)
	return receipts[0]
}

func mustDelete(t *testing.T, q *engine.Queue, f sqlq.JobFilter, want int) {
	t.Helper()
	r, err := q.DeleteJobs(t.Context(), f)
	require.NoError(t, err)
	require.Equal(t, want, r.Done)
}

func isHeld(t *testing.T, q *engine.Queue, key string) bool {
	t.Helper()
	_, err := q.GetUniqueHold(t.Context(), key)
	if !errors.Is(err, sqlq.ErrNotFound) {
		require.NoError(t, err)
	}
	return err == nil
}

func TestDeleteJobs_FreesThePeriodOfAWaitingJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "my queue"))
		enqueueOne(t, q, forAnHour("bob", "bob"))
		enqueueOne(t, q, forAnHour("ann", `enqueued "zoë" `))
		require.NoError(t, q.Publish(t.Context(), forAnHour("ann", "published")))
		require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
			return q.PublishIn(t.Context(), tx, forAnHour("ann", "in a transaction"))
		}))
		var many []settle.Message
		for i := range 20 {
			many = append(many, forAnHour("ann", fmt.Sprint("in a set ", i)))
		}
		require.NoError(t, q.Publish(t.Context(), many...))
		assert.True(t, enqueueOne(t, q, forAnHour("cy", "published")).Duplicate)

		mustDelete(t, q, sqlq.JobFilter{Key: "ann"}, 23)
		assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"), "only bob's job and its hold are left")
		assert.False(t, enqueueOne(t, q, forAnHour("ann", "published")).Duplicate)
		assert.True(t, isHeld(t, q, "bob"))
	})
}

func TestDeleteJobs_KeepsOnlyAPeriodThatIsDone(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		sqltest.Create(t, db, sqlq.Jobs("failed", "main"))
		for _, c := range []struct {
			key, deadLetter string
			verdict         settle.Verdict
			held            bool
		}{
			{"succeeded", "main.dead", sqltest.Ack, true},
			{"dropped", "main.dead", settle.Verdict{Action: settle.ActionDrop}, true},
			{"retrying", "main.dead", settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour, Cause: errDeclined}, false},
			{"dead", "main.dead", settle.Verdict{Action: settle.ActionDeadLetter, Cause: errDeclined}, false},
			{"dead in a table", "table:failed", settle.Verdict{Action: settle.ActionDeadLetter, Cause: errDeclined}, false},
		} {
			enqueueOne(t, q, forAnHour("ann", c.key))
			consumer := sqltest.Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: c.deadLetter})
			d := sqltest.Receive(t, consumer, 1)[0]
			assert.Empty(t, d.Headers, "a handler does not see the record of the hold")
			require.NoError(t, sqltest.Settle(consumer, d, c.verdict))
			require.NoError(t, consumer.Close(t.Context()))
			mustDelete(t, q, sqlq.JobFilter{Key: "ann", DeadLetter: c.deadLetter}, 1)
			assert.Equal(t, c.held, isHeld(t, q, c.key), c.key)
		}

		require.NoError(t, q.Cancel(t.Context(), enqueueOne(t, q, forAnHour("ann", "cancelled")).ID))
		assert.True(t, isHeld(t, q, "cancelled"))
		mustDelete(t, q, sqlq.JobFilter{Key: "ann"}, 1)
		assert.False(t, isHeld(t, q, "cancelled"))
	})
}

func TestDeleteJobs_LeavesThePeriodOfALaterJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		for key, end := range map[string]func(key string){
			"released": func(key string) { require.NoError(t, q.ReleaseUnique(t.Context(), key)) },
			"over":     func(string) { endPeriods(t, db) },
		} {
			enqueueOne(t, q, forAnHour("first", key))
			end(key)
			require.False(t, enqueueOne(t, q, forAnHour("second", key)).Duplicate)
			mustDelete(t, q, sqlq.JobFilter{Key: "first"}, 1)
			assert.True(t, isHeld(t, q, key), key)
			mustDelete(t, q, sqlq.JobFilter{Key: "second"}, 1)
			assert.False(t, isHeld(t, q, key), key)
		}
	})
}

func endPeriods(t *testing.T, db *engine.Database) {
	sqltest.Exec(t, db, "UPDATE jobs SET retry_after = created_at WHERE queue = 'main/unique'")
}

func TestUniqueFor_NeedsNoPrivilegeToUpdateHeaders(t *testing.T) {
	eachAccount(t, func(t *testing.T, owner *engine.Database, account func(string) *engine.Database) {
		table := sqlq.Jobs("jobs", "main")
		sqltest.Create(t, owner, table)
		q := engine.NewQueue(account("SELECT, INSERT, UPDATE (queue, retry_after, payload, attempt, unique_key)"), table)
		enqueueOne(t, q, forAnHour("ann", "k"))
		assert.True(t, enqueueOne(t, q, forAnHour("ann", "k")).Duplicate)
		endPeriods(t, owner)
		assert.False(t, enqueueOne(t, q, forAnHour("ann", "k")).Duplicate)
	})
}

func TestUniqueFor_WorksWithAShortHeadersColumn(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres)
	table := sqlq.Jobs("jobs", "main")
	sqltest.Create(t, db, table)
	sqltest.Exec(t, db, "ALTER TABLE jobs ALTER headers TYPE varchar(100), ALTER headers SET DEFAULT '{}', ALTER headers SET NOT NULL")
	q := engine.NewQueue(db, table)
	m := forAnHour("ann", strings.Repeat("k", 100))
	assert.False(t, enqueueOne(t, q, m).Duplicate)
	assert.True(t, enqueueOne(t, q, m).Duplicate)
}
