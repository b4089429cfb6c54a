package integration_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// rejectBodies makes the table reject the body "bad".
func rejectBodies(t *testing.T, db *engine.Database) {
	if db.OneWriter {
		sqltest.Exec(t, db, "CREATE TRIGGER no_bad BEFORE INSERT ON jobs WHEN CAST(NEW.payload AS TEXT) = 'bad' BEGIN SELECT RAISE(ABORT, 'no_bad'); END")
	} else {
		sqltest.Exec(t, db, "ALTER TABLE jobs ADD CONSTRAINT no_bad CHECK (payload <> 'bad')")
	}
}

func TestEnqueue_RejectedRowsCostNoMoreThanTheirShare(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		rejectBodies(t, db)
		sqltest.Publish(t, q, "reads the table")
		sent := sqltest.CountStatements(db)
		enqueue := func(n int) int {
			sqltest.Exec(t, db, "DELETE FROM jobs")
			msgs := make([]settle.Message, n)
			for i := range msgs {
				if msgs[i].Body = fmt.Append(nil, i); i%50 == 7 {
					msgs[i].Body = []byte("bad")
				}
			}
			var receipts []sqlq.Receipt
			var err error
			statements := sent.During(func() { receipts, err = q.Enqueue(t.Context(), msgs...) })
			page, _, failed := q.List(t.Context(), sqlq.ListQuery{Limit: 1000})
			require.NoError(t, failed)
			for i, err := range settle.PublishErrors(err, n) {
				if i%50 == 7 {
					require.True(t, settle.IsPermanent(err), "message %d: %v", i, err)
					require.ErrorContains(t, err, "no_bad")
					require.Zero(t, receipts[i])
					continue
				}
				require.NoError(t, err)
				require.Equal(t, []string{receipts[i].ID, fmt.Sprint(i)}, []string{page[0].ID, string(page[0].Message.Body)})
				page = page[1:]
			}
			require.Empty(t, page)
			return statements
		}
		assert.LessOrEqual(t, enqueue(1000), 15*enqueue(100))
	})
}
