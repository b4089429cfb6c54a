package compat

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/outbox"
)

// handles reports whether a queue's marking middleware calls the handler for a copy of a record.
func handles(t *testing.T, box *outbox.Box, queue, record, messageID string) (handled bool) {
	q := new(settlemem.Broker).Queue(queue)
	require.NoError(t, q.Publish(t.Context(), settle.Message{ID: messageID, Headers: settle.Headers{outbox.DefaultHeader: record}}))
	marking := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
		handled = true
		return settle.Ack()
	})
	ctx, stop := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer stop()
	rt := &settle.Runtime{Logger: sqltest.Quiet}
	rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		defer stop()
		assert.Equal(t, settle.Ack(), marking(ctx, d))
		return settle.Ack()
	}, settle.Options{})
	require.NoError(t, rt.Run(ctx))
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	return handled
}

func TestReleasedOutbox_MarkWithoutReceiptsSkipsCopies(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f := load(t, kind, 20)
			box := f.outbox()
			require.NoError(t, f.db.Database().Migrate(t.Context(), box.Migrations()))
			id := sqltest.One[string](t, f.db.Database(), "SELECT id FROM outbox WHERE processed_at IS NOT NULL")
			assert.False(t, handles(t, box, "billing", id, id))
		})
	}
}

// See testdata/writer/v22.go.
func TestReleasedOutbox_KeepsReceiptsAndEmptyBodies(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f := load(t, kind, 22)
			box := outbox.New(f.db, outbox.Standard("events"), outbox.Options{Logger: sqltest.Quiet})
			id := sqltest.One[string](t, f.db.Database(), "SELECT id FROM events WHERE processed_at IS NOT NULL")
			assert.False(t, handles(t, box, "billing", id, "order-1"))
			assert.True(t, handles(t, box, "shipping", id, "order-1"))

			var sent log
			relay := &outbox.Relay{Box: box, Done: outbox.OnConfirm, Publisher: publisher(func(m settle.Message) {
				assert.Equal(t, m.Key == "nil", m.Body == nil, m.Key)
				sent.add([]byte(m.Key), 1)
			})}
			defer start(t, relay.Run)()
			sent.await(t, 2)
		})
	}
}
