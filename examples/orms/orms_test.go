//go:build !basic

package orms

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// forEachORM runs test once per ORM, each time in a new schema.
func forEachORM(t *testing.T, test func(t *testing.T, db *postgres.DB, orm ORM)) {
	for name, open := range map[string]func(*sql.DB) (ORM, error){
		"gorm": func(pool *sql.DB) (ORM, error) { return NewGORM(pool) },
		"sqlx": func(pool *sql.DB) (ORM, error) { return NewSQLX(pool), nil },
		"bun":  func(pool *sql.DB) (ORM, error) { return NewBun(pool), nil },
		"ent":  func(pool *sql.DB) (ORM, error) { return Ent{pool}, nil },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.Close()) })
			_, err = db.Pool().Exec(t.Context(), Schema)
			require.NoError(t, err)
			orm, err := open(db.SQL())
			require.NoError(t, err)
			test(t, db, orm)
		})
	}
}

func newQueue(t *testing.T, db *postgres.DB, name string) *postgres.Queue {
	q := db.Queue(sqlq.Standard("jobs", name))
	require.NoError(t, q.CreateTable(t.Context()))
	return q
}

// customers selects the customers of all invoices, sorted by name.
const customers = "SELECT coalesce(string_agg(customer, ',' ORDER BY customer), '') FROM invoices"

var errUndo = errors.New("undo it")

// The ORM inserts an invoice and publishes to a queue and an outbox in one transaction. Ann's
// transaction commits and Bob's rolls back, so all three tables must hold only Ann's row.
func TestPublish_CommitsWithTheORMTransaction(t *testing.T) {
	forEachORM(t, func(t *testing.T, db *postgres.DB, orm ORM) {
		orders := newQueue(t, db, "orders")
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		for customer, end := range map[string]error{"ann": nil, "bob": errUndo} {
			m := settle.Message{To: "orders", Body: []byte(customer), Unique: settle.Unique{Key: customer}}
			require.ErrorIs(t, orm.Order(t.Context(), customer, func(tx *sql.Tx) error {
				return errors.Join(orders.InSQL(tx).Publish(t.Context(), m), box.Record(t.Context(), postgres.SQLTx(tx), m), end)
			}), end)
		}
		assert.Equal(t, "ann", sqltest.One[string](t, db.Database(), customers))
		assert.Equal(t, "ann", sqltest.One[string](t, db.Database(), "SELECT string_agg(convert_from(payload, 'UTF8'), ',') FROM jobs"))
		assert.Equal(t, "ann", sqltest.One[string](t, db.Database(), "SELECT string_agg(convert_from(payload, 'UTF8'), ',') FROM outbox"))
	})
}

// billing returns a handler that inserts an invoice and then fails the first attempt. The second
// attempt inserts it again and publishes to next.
func billing(orm ORM, next *postgres.Queue) func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
	return func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if err := orm.Bill(ctx, tx, string(d.Body)); err != nil {
			return settle.DeadLetter(err)
		}
		if d.Attempt == 1 {
			return settle.Retry(errUndo)
		}
		if err := next.InSQL(tx).Publish(ctx, settle.Message{Body: d.Body}); err != nil {
			return settle.DeadLetter(err)
		}
		return settle.Ack()
	}
}

// A handler writes through the ORM, once under HandleSQLTx and once under an inbox. The writes of the
// failed first attempts must roll back, leaving one invoice per distinct message.
func TestHandler_ORMWritesCommitWithTheAck(t *testing.T) {
	forEachORM(t, func(t *testing.T, db *postgres.DB, orm ORM) {
		orders := newQueue(t, db, "orders")
		copies := newQueue(t, db, "copies")
		next := newQueue(t, db, "next")
		box := inbox.New(db.WithSQLTx(), inbox.Options{Consumer: "billing"})
		require.NoError(t, box.CreateTable(t.Context()))
		sqltest.Publish(t, orders, "ann", "bob")
		for range 2 { // the same message twice
			require.NoError(t, copies.Publish(t.Context(), settle.Message{ID: "7", Body: []byte("cleo")}))
		}
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			o := settle.Options{Workers: 2, MaxAttempts: 4, DeadLetter: "dead"}
			postgres.HandleSQLTx(rt, orders, billing(orm, next), o)
			box.Handle(rt, copies, billing(orm, next), o)
		})
		sqltest.Eventually(t, db.Database(), 0, "SELECT count(*) FROM jobs WHERE queue <> 'next'")
		require.NoError(t, stop())
		assert.Equal(t, "ann,bob,cleo", sqltest.One[string](t, db.Database(), customers))
		assert.Equal(t, 3, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs"))
	})
}
