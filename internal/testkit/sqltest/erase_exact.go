package sqltest

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests that a deletion hits no other job than the caller means.

func eraseByLiteralValue(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	customers := []any{"ann ", " ann", `"ann"`, "ann\n", "a<b&ë", "", "7", "007", "7.0", "7e0", "null", "true", 7, true, nil, "ann"}
	for _, customer := range customers {
		body, err := json.Marshal(map[string]any{"Customer": customer})
		require.NoError(t, err)
		enqueue(t, q, settle.Message{Body: body})
	}
	for _, argument := range []string{
		"Customer=ann ", "Customer= ann", `Customer="ann"`, "Customer=ann\n", "Customer=7.0", "Customer=7e0",
		sqlq.ArgumentEquals("Customer", "ann\xff"), sqlq.ArgumentEquals("Customer", []string{"ann"}), sqlq.ArgumentEquals("Customer", func() {}),
	} {
		_, err := q.DeleteJobs(t.Context(), sqlq.JobFilter{Argument: argument})
		assert.ErrorAs(t, err, new(*settle.ConfigError), argument)
		_, err = q.SelectJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobReady, Argument: argument})
		assert.ErrorAs(t, err, new(*settle.ConfigError), argument)
		_, err = deadletter.Delete(t.Context(), q.DeadLetters("main.dead"), deadletter.Filter{Argument: argument}, deadletter.Options{})
		assert.ErrorContains(t, err, "invalid Filter.Argument", argument)
	}
	require.Equal(t, len(customers), rowsIn(t, db, table.Name))

	for _, customer := range customers {
		assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{Argument: sqlq.ArgumentEquals("Customer", customer)}), "%#v", customer)
	}
	enqueue(t, q, settle.Message{Body: []byte(`{"Customer":7}`)}, settle.Message{Body: []byte(`{"Customer":"007"}`)})
	assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{Argument: "Customer=007"}))
	assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{Argument: "Customer=7"}))
}

func eraseByAmbiguousID(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	calls := map[string]func(sqlq.JobFilter) (sqlq.JobResult, error){
		"queue": func(f sqlq.JobFilter) (sqlq.JobResult, error) { return q.DeleteJobs(t.Context(), f) },
		"table": func(f sqlq.JobFilter) (sqlq.JobResult, error) {
			return q.DeleteTableJobs(t.Context(), nil, f, action.Groups{})
		},
	}
	for name, call := range calls {
		for _, state := range []sqlq.JobState{"", sqlq.JobWaiting} {
			id := enqueue(t, q, settle.Message{Body: []byte("invoice")})[0]
			email := settle.Message{Body: []byte("email"), ID: id}
			enqueue(t, q, email)
			for _, f := range []sqlq.JobFilter{{State: state, ID: id}, {State: state, RowID: id, MessageID: id}} {
				_, err := call(f)
				assert.ErrorAs(t, err, new(*settle.ConfigError), "%s: %+v", name, f)
			}
			leaves := func(f sqlq.JobFilter, want ...string) {
				t.Helper()
				f.State = state
				_, err := call(f)
				require.NoError(t, err)
				require.Equal(t, want, allJobs(t, q, inState(sqlq.JobReady)), "%s: %+v", name, f)
			}
			leaves(sqlq.JobFilter{MessageID: id}, "invoice")
			enqueue(t, q, email)
			leaves(sqlq.JobFilter{RowID: id}, "email")
			leaves(sqlq.JobFilter{ID: id})
		}
	}

	c := Open(t, q, browseRegistration)
	id := enqueue(t, q, settle.Message{})[0]
	enqueue(t, q, settle.Message{ID: id})
	for range 2 {
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("no")}))
	}
	letters := q.DeadLetters("main.dead")
	_, err := deadletter.Delete(t.Context(), letters, deadletter.Filter{ID: id}, deadletter.Options{})
	assert.ErrorContains(t, err, "nothing was changed")
	_, err = deadletter.Redrive(t.Context(), letters, deadletter.Filter{ID: id}, deadletter.Options{})
	assert.ErrorContains(t, err, "nothing was changed")
	for _, f := range []deadletter.Filter{{MessageID: id}, {ID: id}} {
		r, err := deadletter.Delete(t.Context(), letters, f, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Done, "%+v", f)
	}
}
