package mysql

import (
	"context"
	"database/sql"
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A message that is retried for ever on a table that cannot put it off keeps no connection, and nobody waiting.
func TestRetriesArePacedWithoutATimeColumn(t *testing.T) {
	t.Parallel()
	plain := func(q *Queue) func(*settle.Runtime, func(*settle.Delivery) settle.Outcome) {
		return func(rt *settle.Runtime, h func(*settle.Delivery) settle.Outcome) {
			rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome { return h(d) }, settle.Options{Workers: 1})
		}
	}
	inTx := func(q *Queue) func(*settle.Runtime, func(*settle.Delivery) settle.Outcome) {
		return func(rt *settle.Runtime, h func(*settle.Delivery) settle.Outcome) {
			HandleTx(rt, q, func(_ context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome { return h(d) }, settle.Options{Workers: 1})
		}
	}
	for name, c := range map[string]struct {
		form   sqlq.Form
		handle func(*Queue) func(*settle.Runtime, func(*settle.Delivery) settle.Outcome)
	}{
		"row lock":                    {sqlq.RowLock{}, plain},
		"row lock with a transaction": {sqlq.RowLock{}, inTx},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				q := newQueue(t, fresh(t, s, Options{}), sqltest.Untimed(c.form))
				sqltest.Paced(t, q, c.handle(q))
			})
		})
	}
}
