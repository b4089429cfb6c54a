package integration_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestEnqueue_RepeatsOfAKeyTakeNoStatements(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		require.NoError(t, q.Publish(t.Context(), keyedMessages(settle.Unique{}, "reads the table", "", 1)...))
		for name, scope := range keyScopes {
			var msgs []settle.Message
			for i := range 300 {
				msgs = append(msgs, keyedMessages(scope, name, fmt.Sprint(i), 1)...)
			}
			var receipts []sqlq.Receipt
			var err error
			assert.LessOrEqual(t, b.sent.During(func() { receipts, err = q.Enqueue(t.Context(), msgs...) }), 8, name)
			require.NoError(t, err)
			for i, r := range receipts {
				require.Equal(t, sqlq.Receipt{ID: receipts[0].ID, Duplicate: i > 0}, r, name)
			}
			info, err := q.Get(t.Context(), receipts[0].ID)
			require.NoError(t, err)
			assert.Equal(t, map[bool]string{false: "0", true: "299"}[scope.Replace], string(info.Message.Body), name)
		}
	})
}

func TestEnqueue_RepeatTakesThePlaceOfARejectedMessage(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		if db.OneWriter {
			t.Skip("the trigger does not see a replacement")
		}
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		require.NoError(t, q.Publish(t.Context(), keyedMessages(settle.Unique{}, "reads the table", "", 1)...))
		rejectBodies(t, db)
		for want, bodies := range map[string][]string{"first": {"bad", "first", "b", "c"}, "last": {"a", "b", "last", "bad"}} {
			var msgs []settle.Message
			for _, body := range bodies {
				msgs = append(msgs, settle.Message{Body: []byte(body), Unique: settle.Unique{Key: want, Replace: want == "last"}})
			}
			for i, err := range settle.PublishErrors(q.Publish(t.Context(), msgs...), len(msgs)) {
				assert.Equal(t, bodies[i] == "bad", err != nil, "%s %d: %v", want, i, err)
			}
			info, err := q.GetUnique(t.Context(), want)
			require.NoError(t, err)
			assert.Equal(t, want, string(info.Message.Body))
		}
	})
}
