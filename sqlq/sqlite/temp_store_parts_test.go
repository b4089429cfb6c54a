package sqlite

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/notemp"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The pool spills to files, and none can be created. One UPDATE of 100 dead letters would need one.
func TestNoTempDir_DeadLettersAreRedrivenInParts(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		const letters = 205
		db := wrapFile(t)
		q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
		insertNumbered(t, db, letters, "jobs (queue, attempt, payload)", "'dead', 2, hex(zeroblob(500))")
		_, err := deadletter.Redrive(t.Context(), q.DeadLetters("dead"), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, letters, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	})
}

// The pool is the same. A statement that needed a file would fail, and its jobs would be changed one by one.
func TestNoTempDir_JobsAreChangedInParts(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		const jobs = 205
		db := wrapFile(t)
		sqltest.FailOnFallback(t, db.Database())
		q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
		insertNumbered(t, db, jobs, "jobs (queue, attempt, payload)", "'main', 1, hex(zeroblob(500))")
		var ids []string
		for i := range jobs {
			ids = append(ids, strconv.Itoa(i+1))
		}
		for _, change := range []sqlq.JobChange{{Action: sqlq.JobSetPriority, Priority: 5}, {Action: sqlq.JobCancel}} {
			result, err := q.ChangeJobs(t.Context(), ids, change)
			require.NoError(t, err)
			assert.Equal(t, jobs, result.Done)
		}
	})
}
