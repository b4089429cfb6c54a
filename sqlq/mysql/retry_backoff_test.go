package mysql

import (
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// On a table without RetryAfter, a message that is retried indefinitely neither holds a connection
// nor blocks other messages.
func TestRetriesArePacedWithoutATimeColumn(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	plain := func(q *Queue) sqltest.Register {
		return func(rt *settle.Runtime, h settle.Handler, o settle.Options) { rt.Handle(q, h, o) }
	}
	inTx := func(q *Queue) sqltest.Register { return sharedTx(q).WithoutTx }
	for name, c := range map[string]struct {
		form   sqlq.Form
		handle func(*Queue) sqltest.Register
	}{
		"row lock":                    {sqlq.RowLock{}, plain},
		"row lock with a transaction": {sqlq.RowLock{}, inTx},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				q := newQueue(t, openFresh(t, s, Options{}), sqltest.TableWithoutDelay(c.form))
				sqltest.CheckRetryPacing(t, q, c.handle(q), settle.Options{Workers: 1})
			})
		})
	}
}
