package postgres

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The table has no RetryAfter column, so it cannot defer a message. An endlessly retried message
// must not hold a connection or block other messages.
func TestRetriesArePacedWithoutATimeColumn(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	plain := func(q *Queue) sqltest.Register {
		return func(rt *settle.Runtime, h settle.Handler, o settle.Options) { rt.Handle(q, h, o) }
	}
	inTx := func(q *Queue) sqltest.Register { return sharedTx(q, HandleTx).WithoutTx }
	for name, c := range map[string]struct {
		form   sqlq.Form
		handle func(*Queue) sqltest.Register
	}{
		"row lock":                         {sqlq.RowLock{}, plain},
		"row lock with a transaction":      {sqlq.RowLock{}, inTx},
		"lease with a transaction":         {sqlq.Lease{}, inTx},
		"advisory lock":                    {sqlq.AdvisoryLock{Key: "paced-{id}"}, plain},
		"advisory lock with a transaction": {sqlq.AdvisoryLock{Key: "pacedtx-{id}"}, inTx},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			onFakeClock(t, func(t *testing.T, db *DB) {
				q := newQueue(t, db, sqltest.TableWithoutDelay(c.form))
				sqltest.CheckRetryPacing(t, q, c.handle(q), settle.Options{Workers: 1})
			})
		})
	}
}

// A custom claim does not exclude the rows that this process has deferred.
func TestRetriesArePacedWithCustomClaim(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	table := sqltest.TableWithoutDelay(sqlq.Lease{})
	table.Headers = ""
	table.Key = ""
	table.CreatedAt = ""
	table.ExpiresAt = ""
	table.Statements.Claim = `UPDATE jobs SET attempt = attempt + 1, locked_until = now() + CAST(:lease AS bigint) * interval '1 microsecond' WHERE id IN (
		SELECT id FROM jobs WHERE queue = :group AND (locked_until IS NULL OR locked_until <= now()) ORDER BY id DESC LIMIT CAST(:limit AS bigint) FOR UPDATE SKIP LOCKED)
		RETURNING id, payload, CAST(attempt AS bigint), locked_until`
	onFakeClock(t, func(t *testing.T, db *DB) {
		q := newQueue(t, db, table)
		sqltest.HotRetryBacksOff(t, q, func(rt *settle.Runtime, h func(*settle.Delivery) settle.Outcome) {
			HandleTx(rt, q, func(_ context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome { return h(d) }, settle.Options{Workers: 1})
		})
	})
}
