package integration_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// deadLettersOfThreeQueues leaves n dead letters of each of the queues q0, q1 and q2. A body names
// its queue.
func deadLettersOfThreeQueues(t *testing.T, db *engine.Database, dead string, n int) deadletter.Queue {
	t.Helper()
	sqltest.Create(t, db, sqlq.Jobs("jobs_dead", "any"))
	var q *engine.Queue
	for _, name := range []string{"q0", "q1", "q2"} {
		q = sqltest.Create(t, db, sqlq.Jobs("jobs", name))
		sqltest.Publish(t, q, slices.Repeat([]string{name}, n)...)
		c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: dead, Batch: n})
		for _, err := range sqltest.SettleAll(c, sqltest.DeadLetter, sqltest.Receive(t, c, n)...) {
			require.NoError(t, err)
		}
	}
	return q.DeadLetters(dead)
}

func TestDeadLetters_AreChangedInSets(t *testing.T) {
	const each = 30
	for _, name := range []string{"dead", "table:jobs_dead"} {
		for _, deletes := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, deletes: %t", name, deletes), func(t *testing.T) {
				eachDatabase(t, func(t *testing.T, db *engine.Database) {
					sent := sqltest.CountStatements(db)
					dead := deadLettersOfThreeQueues(t, db, name, each)
					letters := len(list(t, dead, deadletter.Query{Limit: 100})) // a dead-letter table lists one queue
					require.GreaterOrEqual(t, letters, each)
					change, left := deadletter.Redrive, letters
					if deletes {
						change, left = deadletter.Delete, 0
					}
					n := sent.During(func() {
						result, err := change(t.Context(), dead, deadletter.Filter{}, deadletter.Options{})
						require.NoError(t, err)
						assert.Equal(t, deadletter.Result{Done: letters}, result)
					})
					assert.Less(t, n, each)
					assert.Empty(t, list(t, dead, deadletter.Query{}))
					assert.Equal(t, left, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
					for _, queue := range []string{"q0", "q1", "q2"} {
						jobs, _, err := engine.NewQueue(db, sqlq.Jobs("jobs", queue)).List(t.Context(), sqlq.ListQuery{State: sqlq.StateReady})
						require.NoError(t, err)
						for _, job := range jobs {
							assert.Equal(t, queue, string(job.Message.Body))
							left--
						}
					}
					assert.Zero(t, left)
				})
			})
		}
	}
}

// A dead letter is redriven and fails again after its page was read. It stays, and only it is reported.
func TestDeadLetters_SetSparesOneThatFailedAgain(t *testing.T) {
	for _, name := range []string{"dead", "table:jobs_dead"} {
		for _, action := range []deadletter.Action{deadletter.ActionRedrive, deadletter.ActionDelete} {
			t.Run(fmt.Sprint(name, ", ", action), func(t *testing.T) {
				eachDatabase(t, func(t *testing.T, db *engine.Database) {
					dead := deadLettersOfThreeQueues(t, db, name, 3)
					table := map[string]string{"dead": "jobs", "table:jobs_dead": "jobs_dead"}[name]
					backdate(t, db, table, "retry_after")
					letters := list(t, dead, deadletter.Query{})
					again := letters[1].ID
					// Another one of its set fails no earlier, as in a column of whole seconds.
					sqltest.Exec(t, db, fmt.Sprintf("UPDATE %s SET retry_after = created_at WHERE id = %s", table, letters[2].ID))
					results := make(map[string]error)
					query := deadletter.Query{Done: func(l *deadletter.Letter, err error) { results[l.ID] = err }}
					require.NoError(t, dead.Walk(t.Context(), query, func(l *deadletter.Letter) deadletter.Action {
						if l.ID == again {
							sqltest.Exec(t, db, fmt.Sprintf("UPDATE %s SET retry_after = created_at WHERE id = %s", table, again))
						}
						return action
					}))
					require.Len(t, results, len(letters))
					for id, err := range results {
						if id == again {
							assert.ErrorIs(t, err, deadletter.ErrNotFound)
						} else {
							assert.NoError(t, err)
						}
					}
					left := list(t, dead, deadletter.Query{})
					require.Len(t, left, 1)
					assert.Equal(t, again, left[0].ID)
				})
			})
		}
	}
}
