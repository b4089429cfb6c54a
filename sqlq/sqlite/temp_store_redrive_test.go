package sqlite

import (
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
