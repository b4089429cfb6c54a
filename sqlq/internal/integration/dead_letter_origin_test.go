package integration_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// deadLetterInto dead-letters n messages of q, as many at a time as it receives.
func deadLetterInto(t *testing.T, q *engine.Queue, group string, n int) {
	t.Helper()
	c, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{Workers: 3, DeadLetter: group}))
	require.NoError(t, err)
	for n > 0 {
		ds := sqltest.Receive(t, c, min(n, 3))
		for _, err := range sqltest.SettleAll(c, settle.Verdict{Action: settle.ActionDeadLetter, Cause: assert.AnError}, ds...) {
			require.NoError(t, err)
		}
		n -= len(ds)
	}
	require.NoError(t, c.Close(t.Context()))
}

func redrive(t *testing.T, dead deadletter.Queue, f deadletter.Filter, o deadletter.Options) int {
	t.Helper()
	result, err := deadletter.Redrive(t.Context(), dead, f, o)
	require.NoError(t, err)
	require.Empty(t, result.Refusals)
	return result.Done
}

func TestRedrive_ReturnsEachDeadLetterOfASharedGroupToItsQueue(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		tables := []sqlq.Table{sqlq.Jobs("jobs", "emails")}
		for name, form := range formsOf(db.Dialect.Name(), "shared") {
			tables = append(tables, sqltest.In(sqlq.Standard(name, "emails"), form))
		}
		for _, table := range tables {
			emails := sqltest.Create(t, db, table)
			const name = `pay"ments \ é:id`
			table.GroupValue = name
			payments := engine.NewQueue(db, table)
			headers := settle.Headers{"tenant": "a", "cents": int64(1<<53 + 1)}
			require.NoError(t, payments.Publish(t.Context(), settle.Message{}, settle.Message{}, settle.Message{ID: "p", Headers: headers}))
			sqltest.Publish(t, emails, "email")
			deadLetterInto(t, payments, "emails.dead", 3)
			deadLetterInto(t, emails, "emails.dead", 1)

			dead := emails.DeadLetters("emails.dead")
			letters, _, err := deadletter.List(t.Context(), dead, deadletter.Query{Filter: deadletter.Filter{From: name, ID: "p"}})
			require.NoError(t, err)
			require.Len(t, letters, 1, table.Name)
			assert.Equal(t, payments.Name(), letters[0].Source)
			assert.Equal(t, headers, letters[0].Message.Headers)

			assert.Equal(t, 4, redrive(t, payments.DeadLetters("emails.dead"), deadletter.Filter{}, deadletter.Options{}))
			for q, want := range map[*engine.Queue]int{emails: 1, payments: 3} {
				n, err := q.Len(t.Context())
				require.NoError(t, err)
				assert.Equal(t, want, n, q.Name())
			}
			assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(headers) FROM "+table.Name), "a redrive restores the headers")
		}
	})
}

// An earlier release dead-letters a row without recording its queue.
func TestRedrive_ForgetsTheRecordedQueue(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		payments := sqltest.Create(t, db, sqlq.Standard("jobs", "payments"))
		refunds := engine.NewQueue(db, sqlq.Standard("jobs", "refunds"))
		require.NoError(t, payments.Publish(t.Context(), settle.Message{ID: "p"}))
		deadLetterInto(t, payments, "failed", 1)
		redrive(t, payments.DeadLetters("failed"), deadletter.Filter{}, deadletter.Options{To: "refunds"})
		sqltest.Exec(t, db, "UPDATE jobs SET queue = 'failed', attempt = 2 WHERE queue = 'refunds'")

		assert.Equal(t, 1, redrive(t, refunds.DeadLetters("failed"), deadletter.Filter{}, deadletter.Options{}))
		assert.Equal(t, "refunds", sqltest.One[string](t, db, "SELECT queue FROM jobs"))
	})
}

func TestDeadLetter_RecordsItsQueueInATextColumnIfThatFits(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "payments"))
		sqltest.Exec(t, db, "ALTER TABLE jobs DROP COLUMN headers")
		sqltest.Exec(t, db, "ALTER TABLE jobs ADD COLUMN headers varchar(80)")
		long := fmt.Sprintf(`{"a":"%s"}`, strings.Repeat("x", 70))
		texts := []string{"", "[]", "null", "{ }", `{"a": "}"} `, "a=1", `["a"]`, long}
		for i, text := range texts {
			sqltest.Exec(t, db, fmt.Sprintf("INSERT INTO jobs (queue, payload, msg_key, headers) VALUES ('payments', 'm', '%d', '%s')", i, text))
		}
		deadLetterInto(t, q, "failed", len(texts))

		emails := engine.NewQueue(db, sqlq.Standard("jobs", "emails"))
		assert.Equal(t, len(texts), redrive(t, emails.DeadLetters("failed"), deadletter.Filter{}, deadletter.Options{}))
		for i, text := range texts {
			row := fmt.Sprintf(" FROM jobs WHERE msg_key = '%d'", i)
			if i < 5 {
				assert.Equal(t, "payments", sqltest.One[string](t, db, "SELECT queue"+row), text)
			} else {
				assert.Equal(t, text, sqltest.One[string](t, db, "SELECT headers"+row))
			}
		}
	})
}

func TestDeadLetter_HidesItsRecordedQueueFromAHandler(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "payments"))
		sqltest.Publish(t, q, "m")
		deadLetterInto(t, q, "failed", 1)
		c := sqltest.Open(t, engine.NewQueue(db, sqlq.Standard("jobs", "failed")), settle.Registration{})
		assert.Nil(t, sqltest.Receive(t, c, 1)[0].Headers)
	})
}

func TestDeadLetter_LeavesHeadersThatAConstraintRestricts(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres)
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "payments"))
	sqltest.Exec(t, db, "ALTER TABLE jobs ADD CHECK (headers IS NULL)")
	sqltest.Publish(t, q, "m")
	deadLetterInto(t, q, "failed", 1)
	assert.Equal(t, 1, redrive(t, q.DeadLetters("failed"), deadletter.Filter{}, deadletter.Options{}))
}
