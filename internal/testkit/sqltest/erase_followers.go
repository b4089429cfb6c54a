package sqltest

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// beforeDelete is a transaction that calls a function before each DELETE.
type beforeDelete struct {
	engine.Execer
	call func()
}

func (tx beforeDelete) Batch(ctx context.Context, steps []engine.Step) error {
	if len(steps) > 0 && strings.HasPrefix(steps[0].SQL, "DELETE") {
		tx.call()
	}
	return tx.Execer.Batch(ctx, steps)
}

// eraseFollowers enqueues jobs after the search, as the handler of a selected job may.
func eraseFollowers(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	enqueue(t, q, settle.Message{Key: "ann"}, settle.Message{Key: "bob"})
	followers := 0
	require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
		follow := func() {
			if followers < 2 {
				followers++
				assert.NoError(t, q.PublishIn(t.Context(), tx, settle.Message{Key: "ann"}, settle.Message{Key: "bob"}))
			}
		}
		r, err := q.DeleteJobsIn(t.Context(), &beforeDelete{tx, follow}, sqlq.JobFilter{Key: "ann"})
		assert.Equal(t, sqlq.JobResult{Total: 3, Done: 3}, r)
		return err
	}))
	assert.Equal(t, [2]int{0, 3}, [2]int{rowsIn(t, db, table.Name+" WHERE msg_key = 'ann'"), rowsIn(t, db, table.Name)})
}
