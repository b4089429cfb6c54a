package outbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// A key is held until its message is processed, not only until it is sent. With Unique.For it is
// held for that duration regardless.
func TestUniqueKeys(t *testing.T) {
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		ctx := context.Background()
		message := func(u settle.Unique) settle.Message {
			u.Tell = true
			return settle.Message{To: "orders", Body: []byte("keyed"), Unique: u}
		}
		publish := func(u settle.Unique) error { return box.Publisher().Publish(ctx, message(u)) }
		key := settle.Unique{Key: "k"}
		hour := settle.Unique{Key: "k", For: time.Hour}

		tx, err := db.begin(ctx)
		require.NoError(t, err)
		require.NoError(t, box.Record(ctx, tx, message(key), message(hour), text("plain")))
		err = box.Record(ctx, tx, text("beside"), message(key), message(hour))
		require.ErrorIs(t, err, settle.ErrDuplicate)
		var publishErr *settle.PublishError
		require.ErrorAs(t, err, &publishErr)
		require.Len(t, publishErr.Failed, 2, "only the two duplicates fail")
		require.NoError(t, tx.commit(), "the transaction is still usable")
		assert.ErrorIs(t, publish(key), settle.ErrDuplicate)
		require.NoError(t, box.Publisher().Publish(ctx, settle.Message{To: "orders", Unique: key}), "without Tell, a duplicate is no error")
		require.NoError(t, box.Publisher().Publish(ctx, settle.Message{To: "elsewhere", Unique: key}), "another destination has separate keys")
		assert.Equal(t, 5, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox"))

		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Pause: time.Minute})
		sent := p.await(t, 5)
		assert.ErrorIs(t, publish(key), settle.ErrDuplicate, "the key is held until the message is processed")
		for _, c := range sent {
			d := &settle.Delivery{Headers: c.Headers, Attempt: 1}
			ack := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }
			require.Equal(t, settle.Ack(), box.Middleware()(ack)(ctx, d))
		}
		require.NoError(t, publish(key), "processing releases the key")
		assert.ErrorIs(t, publish(hour), settle.ErrDuplicate, "the hour is not over")

		sqltest.OnePublisherWins(t, func() error { return publish(settle.Unique{Key: "of fifty"}) })
	})
}

// An outbox without the unique_key column still works, but rejects messages with a unique key.
func TestUniqueKeysInAnOldOutbox(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, _, _ := standard(t, s)
		drop := "DROP INDEX outbox_relay_unique"
		if s.kind == inMySQL || s.kind == inMariaDB {
			drop += " ON outbox_relay"
		}
		db.exec(t, drop)
		db.exec(t, "ALTER TABLE outbox_relay DROP COLUMN unique_key")
		box := newBox(t, db, outbox.Standard("outbox"), new(events))
		db.record(t, box, text("plain"))
		err := box.Publisher().Publish(context.Background(), settle.Message{To: "orders", Unique: settle.Unique{Key: "k"}})
		assert.True(t, settle.IsPermanent(err))
		assert.ErrorContains(t, err, `no column "unique_key"`)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		p.await(t, 1)
	})
}

// If the database compares "k" and "k " as equal, Publish fails instead of dropping the message.
func TestUniqueKeys_TrailingSpaceIsNoDuplicate(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		for _, hold := range []time.Duration{0, time.Hour} {
			before := sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox")
			publish := func(key string) error {
				return box.Publisher().Publish(t.Context(), settle.Message{To: "orders", Unique: settle.Unique{Key: key, For: hold}})
			}
			require.NoError(t, publish("k"))
			err := publish("k ")
			recorded := sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox") - before
			assert.Equal(t, recorded == 1, settle.IsPermanent(err), "%d recorded: %v", recorded, err)
			assert.NotErrorIs(t, err, settle.ErrDuplicate)
		}
	})
}

// The key is held until MarkIn's transaction commits. Meanwhile Publish returns ErrDuplicate
// without waiting for that transaction.
func TestUniqueKeys_HeldUntilMarkInCommits(t *testing.T) {
	onStores(t, []string{inPostgres, inMySQL, inMariaDB}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		keyed := settle.Message{To: "orders", Unique: settle.Unique{Key: "k", Tell: true}}
		db.record(t, box, keyed)
		p := &fakePublisher{}
		stop := start(t, &outbox.Relay{Box: box, Publisher: p})
		d := &settle.Delivery{Headers: p.await(t, 1)[0].Headers}
		stop()
		tx, err := db.begin(t.Context())
		require.NoError(t, err)
		_, err = box.MarkIn(t.Context(), tx, d)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
		defer cancel()
		assert.ErrorIs(t, box.Publisher().Publish(ctx, keyed), settle.ErrDuplicate)
		require.NoError(t, tx.commit())
		assert.NoError(t, box.Publisher().Publish(t.Context(), keyed))
	})
}
