package integration_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestJobs_FiltersSeeTheCauseThatListsShow(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, fifoTable("a"))
		causes := []string{"declined", "interrupted by crashes: 1", "interrupted by crashes: 1, then by one more", ""}
		for state, values := range map[sqlq.JobState]string{
			sqlq.JobRetrying: "'a', " + inHours(db, future),
			sqlq.JobReady:    "'a', " + inHours(db, "0"),
			sqlq.JobDead:     "'a.dead', NULL", // a custom statement may keep the column
		} {
			for _, cause := range causes {
				sqltest.Exec(t, db, fmt.Sprintf("INSERT INTO jobs (queue, locked_until, payload, attempt, cause) VALUES (%s, '', 2, '[waiting for attempt 2] %s')", values, cause))
			}
			jobs := listState(t, q, state)
			require.Len(t, jobs, len(causes))
			for _, job := range jobs {
				_, id := reason.Group(job.Cause)
				f := sqlq.JobFilter{State: state, DeadLetter: "a.dead", CauseID: id}
				selected, err := q.SelectJobs(t.Context(), f)
				require.NoError(t, err)
				assert.Equal(t, []string{job.ID}, selected, "%s %q", state, job.Cause)
				assert.Len(t, listAllQueues(t, q, f), 1, "%s %q", state, job.Cause)
			}
			assert.Empty(t, listAllQueues(t, q, sqlq.JobFilter{State: state, Text: "waiting for"}))
		}
		var dead []string
		require.NoError(t, q.DeadLetters("a.dead").Walk(t.Context(), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
			dead = append(dead, l.Cause)
			return deadletter.ActionKeep
		}))
		assert.ElementsMatch(t, causes, dead)
	})
}
