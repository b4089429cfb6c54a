package postgres

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// beforeLostReply is the context key of a function that runs before a batch whose reply is lost.
type beforeLostReply struct{}

type replyLosingDB struct{ engine.DB }

func (db replyLosingDB) Batch(ctx context.Context, steps []engine.Step) error {
	before, ok := ctx.Value(beforeLostReply{}).(func())
	if !ok {
		return db.DB.Batch(ctx, steps)
	}
	before()
	if err := db.DB.Batch(context.WithoutCancel(ctx), steps); err != nil {
		return err
	}
	return driver.Unsure(io.ErrUnexpectedEOF)
}

func TestAck_LostReplyIsDistinguishedFromCancellation(t *testing.T) {
	t.Parallel()
	db, err := Open(sqltest.NewDatabase(t, sqltest.Postgres), Options{})
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	db.Database().DB = replyLosingDB{db.Database().DB}
	q := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "main"))
	c := sqltest.Open(t, q, settle.Registration{})

	for _, want := range []error{nil, settle.ErrCancelled} {
		require.NoError(t, q.Publish(t.Context(), settle.Message{}))
		d := sqltest.Receive(t, c, 1)[0]
		cancel := want != nil
		ctx := context.WithValue(t.Context(), beforeLostReply{}, func() {
			if cancel {
				assert.NoError(t, q.Cancel(t.Context(), d.ID))
				cancel = false
			}
		})
		first := []settle.Settlement{{Delivery: d, Verdict: sqltest.Ack}}
		c.Settle(ctx, first)
		require.ErrorIs(t, first[0].Err, io.ErrUnexpectedEOF)
		require.ErrorIs(t, sqltest.Settle(c, d, sqltest.Ack), want)
	}
}
