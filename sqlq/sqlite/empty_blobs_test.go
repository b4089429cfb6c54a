package sqlite

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

// eachEmptyBody runs test with the SQL of each empty value, and the body that it must be read as.
func eachEmptyBody(t *testing.T, test func(t *testing.T, db *DB, stored string, want []byte)) {
	t.Parallel()
	t.Run("blob", func(t *testing.T) { test(t, openFile(t, Options{}), "x''", nil) })
	t.Run("text", func(t *testing.T) { test(t, openFile(t, Options{}), "''", []byte{}) })
}

func TestEmptyBody_IsReadAsNilOnlyFromABlob(t *testing.T) {
	eachEmptyBody(t, func(t *testing.T, db *DB, stored string, want []byte) {
		q := newQueue(t, db, sqlq.Standard("jobs", "main"))
		sqltest.Publish(t, q, "")
		sqltest.Exec(t, &db.db, "UPDATE jobs SET payload = "+stored)

		info, err := q.Get(t.Context(), "1")
		require.NoError(t, err)
		assert.Equal(t, want, info.Message.Body, "Get")

		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		info, err = q.GetIn(t.Context(), Tx(tx), "1")
		require.NoError(t, err)
		require.NoError(t, tx.Rollback())
		assert.Equal(t, want, info.Message.Body, "GetIn")

		c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 1, DeadLetter: "dead"})
		d := sqltest.Receive(t, c, 1)[0]
		assert.Equal(t, want, d.Body, "the delivery")

		require.NoError(t, sqltest.Settle(c, d, deadLetterVerdict))
		letter, err := deadletter.Get(t.Context(), q.DeadLetters("dead"), "1")
		require.NoError(t, err)
		assert.Equal(t, want, letter.Message.Body, "the dead letter")
	})
}

// firstBody is a publisher that passes on the first body that it gets.
type firstBody chan []byte

func (c firstBody) Publish(_ context.Context, msgs ...settle.Message) error {
	select {
	case c <- msgs[0].Body:
	default:
	}
	return nil
}

func TestEmptyBody_IsRelayedAsNilOnlyFromABlob(t *testing.T) {
	eachEmptyBody(t, func(t *testing.T, db *DB, stored string, want []byte) {
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		require.NoError(t, box.CreateTable(t.Context()))
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, box.Record(t.Context(), Tx(tx), settle.Message{To: "orders"}))
		require.NoError(t, tx.Commit())
		sqltest.Exec(t, &db.db, "UPDATE outbox SET headers = NULL, payload = "+stored) // as an earlier release stored it

		sent := make(firstBody, 1)
		sqltest.Serve(t, func(rt *settle.Runtime) { rt.Add(&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: sent}) })
		select {
		case body := <-sent:
			assert.Equal(t, want, body)
		case <-time.After(deadline):
			t.Fatal("the record was not relayed")
		}
	})
}
