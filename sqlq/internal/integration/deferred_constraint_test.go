package integration_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestEnqueue_DeferredConstraintFailsOnlyItsMessages(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres)
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, db, "CREATE TABLE customers (id text PRIMARY KEY); INSERT INTO customers VALUES ('known')")
	sqltest.Exec(t, db, "ALTER TABLE jobs ADD FOREIGN KEY (msg_key) REFERENCES customers DEFERRABLE INITIALLY DEFERRED")
	msgs := slices.Repeat([]settle.Message{keyed("known")}, 40)
	msgs[7] = keyed("missing")
	msgs[39] = keyed("missing")

	receipts, err := q.Enqueue(t.Context(), msgs...)
	var partial *settle.PublishError
	require.ErrorAs(t, err, &partial)
	require.Len(t, partial.Failed, 2)
	for _, failed := range partial.Failed {
		assert.Equal(t, "missing", msgs[failed.Index].Key)
		assert.True(t, settle.IsPermanent(failed.Err), "%v", failed.Err)
	}
	for i, receipt := range receipts {
		assert.Equal(t, msgs[i].Key == "known", receipt.ID != "", "receipt %d", i)
	}
	assert.Equal(t, 38, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
}
