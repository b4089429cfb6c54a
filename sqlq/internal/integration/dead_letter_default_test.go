package integration_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

const undecodable = `{"ID":"7"}`

var ackOrders = settle.JSON(func(context.Context, struct{ ID int }, *settle.Delivery) settle.Outcome { return settle.Ack() })

func TestDeadLetter_DefaultsToTheQueuesDeadGroup(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for name, form := range formsOf(db.Dialect.Name(), "default") {
			q := sqltest.Create(t, db, sqltest.In(sqlq.Standard(name, "orders"), form))
			sqltest.Publish(t, q, undecodable, `{"ID":8}`)
			var sub *settle.Subscription
			stop := sqltest.Serve(t, func(rt *settle.Runtime) { sub = rt.Handle(q, ackOrders, settle.Options{}) })
			sqltest.Eventually(t, db, 0, "SELECT count(*) FROM "+name+" WHERE queue = 'orders'")
			require.NoError(t, stop())
			assert.Equal(t, "orders.dead", sub.DeadLetter())
			assert.Equal(t, "orders.dead", sqltest.One[string](t, db, "SELECT queue FROM "+name), name)
		}
	})
}

func TestDeadLetter_NoDeadLetterDropsTheRow(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "orders"))
		sqltest.Publish(t, q, undecodable)
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, ackOrders, settle.Options{MaxAttempts: 3, DeadLetter: settle.NoDeadLetter})
		})
		sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs")
		require.NoError(t, stop())
	})
}

// keptCounter counts the reports of dead letters that have no destination.
type keptCounter struct{ atomic.Int64 }

func (*keptCounter) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

func (*keptCounter) Settled(context.Context, settle.Settled) {}

func (k *keptCounter) Noticed(n settle.Notice) {
	if n.Kind == settle.NoticeRefused && errors.Is(n.Err, settle.ErrNoDeadLetter) {
		k.Add(1)
	}
}

// requireKept consumes q with the zero Options. Its undecodable message must stay, and the others must finish.
func requireKept(t *testing.T, db *engine.Database, q *engine.Queue) {
	t.Helper()
	sqltest.Publish(t, q, `{"ID":6}`, undecodable, `{"ID":8}`, `{"ID":9}`)
	kept := new(keptCounter)
	var sub *settle.Subscription
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Observer = kept
		sub = rt.Handle(q, ackOrders, settle.Options{})
	})
	done := func() bool { return kept.Load() > 0 && sub.Status().Counts.Ack == 3 }
	require.Eventually(t, done, services.Patience(20*time.Second), 5*time.Millisecond)
	require.NoError(t, stop())
	assert.Empty(t, sub.DeadLetter())
	assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM "+q.Table().Name))
	assert.Equal(t, undecodable, string(sqltest.One[[]byte](t, db, "SELECT payload FROM "+q.Table().Name)))
}

func TestDeadLetter_StaysInATableWithoutGroups(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for name, form := range formsOf(db.Dialect.Name(), "kept") {
			t.Run(name, func(t *testing.T) {
				table := sqltest.In(sqlq.Standard(name, ""), form)
				table.Group = ""
				requireKept(t, db, sqltest.Create(t, db, table))
			})
		}
	})
}

func TestDeadLetter_StaysIfTheGroupColumnCannotHoldTheDefault(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres)
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "orders"))
	sqltest.Exec(t, db, "ALTER TABLE jobs ADD CHECK (queue IN ('orders', 'emails'))")
	requireKept(t, db, q)

	rt := new(settle.Runtime)
	rt.Handle(q, ackOrders, settle.Options{MaxAttempts: 3})
	var config *settle.ConfigError
	require.ErrorAs(t, rt.Run(t.Context()), &config, "an attempt limit needs the destination")
	assert.Equal(t, "DeadLetter", config.Setting)
}

func TestDeadLetter_StaysIfTheGroupColumnHasAnotherType(t *testing.T) {
	for name, c := range map[string]struct{ kind, change string }{
		"postgres bigint": {sqltest.Postgres, "ALTER TABLE jobs ALTER queue DROP DEFAULT, ALTER queue TYPE bigint USING 0"},
		"mysql bigint":    {sqltest.MySQL, "ALTER TABLE jobs MODIFY queue bigint NOT NULL"},
		"mysql enum":      {sqltest.MySQL, "ALTER TABLE jobs MODIFY queue enum('7', '8') NOT NULL"},
		"mariadb char":    {sqltest.MariaDB, "ALTER TABLE jobs MODIFY queue char(2) NOT NULL"},
	} {
		t.Run(name, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, c.kind)
			t.Parallel()
			db := open(t, c.kind)
			table := sqlq.Standard("jobs", "7")
			table.Unique = ""
			sqltest.Create(t, db, table)
			sqltest.Exec(t, db, c.change)
			requireKept(t, db, engine.NewQueue(db, table))
		})
	}
}
