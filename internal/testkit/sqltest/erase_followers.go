package sqltest

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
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

// eraseEndlessFollowers enqueues another matching job before each DELETE.
func eraseEndlessFollowers(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ann := sqlq.JobFilter{Key: "ann"}
	enqueue(t, q, settle.Message{Key: "ann"})
	require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
		follow := func() { assert.NoError(t, q.PublishIn(t.Context(), tx, settle.Message{Key: "ann"})) }
		r, err := q.DeleteJobsIn(t.Context(), &beforeDelete{tx, follow}, ann)
		assert.ErrorIs(t, err, sqlq.ErrInFlight)
		assert.ErrorContains(t, err, "still being enqueued")
		assert.Equal(t, [3]int{5, 4, 1}, [3]int{r.Total, r.Done, r.Skipped})
		return nil
	}))
	r, err := q.DeleteJobs(t.Context(), ann)
	require.NoError(t, err)
	assert.Equal(t, sqlq.JobResult{Total: 1, Done: 1}, r)
}

// eraseConfirmedJobs enqueues a matching job while the user of the command is asked for confirmation.
func eraseConfirmedJobs(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	enqueue(t, q, settle.Message{Key: "ann"})
	plan, err := action.Selection{Queue: q, Key: "ann"}.Plan(t.Context(), action.Change{Kind: action.Erase}, nil)
	require.NoError(t, err)
	enqueue(t, q, settle.Message{Key: "ann"}, settle.Message{Key: "bob"})
	r, err := plan.Apply(t.Context(), nil)
	require.NoError(t, err)
	assert.Equal(t, [2]int{1, 1}, [2]int{r.Done, r.Skipped})
	assert.Equal(t, 2, rowsIn(t, db, table.Name), "nobody has confirmed the later job")
}

// beforeStatement is a transaction that passes the text of each query and batch step to a function first.
type beforeStatement struct {
	engine.Execer
	call func(text string)
}

func (tx beforeStatement) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	tx.call(text)
	return tx.Execer.Query(ctx, text, args...)
}

func (tx beforeStatement) Batch(ctx context.Context, steps []engine.Step) error {
	for _, step := range steps {
		tx.call(step.SQL)
	}
	return tx.Execer.Batch(ctx, steps)
}

// eraseFollowerOfMissedJob lets the only matching job enqueue another and leave the table, after the search has
// read the newest rows and before it reaches that job.
func eraseFollowerOfMissedJob(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ann := settle.Message{Key: "ann", Body: []byte(`{"Customer":"ann"}`)}
	enqueue(t, q, ann)
	require.NoError(t, q.Publish(t.Context(), make([]settle.Message, 1100)...))
	pages := 0
	require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
		run := func(text string) {
			if !strings.Contains(text, table.Payload) || !strings.Contains(text, "ORDER BY") {
				return
			}
			if pages++; pages == 2 {
				_, err := tx.Exec(t.Context(), "DELETE FROM "+table.Name+" WHERE msg_key = 'ann'")
				assert.NoError(t, err)
				assert.NoError(t, q.PublishIn(t.Context(), tx, ann))
			}
		}
		r, err := q.DeleteJobsIn(t.Context(), &beforeStatement{tx, run}, sqlq.JobFilter{Argument: "Customer=ann"})
		assert.Equal(t, sqlq.JobResult{Total: 1, Done: 1}, r)
		return err
	}))
	require.Greater(t, pages, 1, "the search needs several pages")
	assert.Zero(t, rowsIn(t, db, table.Name+" WHERE msg_key = 'ann'"))
}
