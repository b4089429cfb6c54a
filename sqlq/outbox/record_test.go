package outbox_test

import (
	"context"
	"fmt"
	"maps"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/publishlog"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// A message that the table would reject, truncate or alter fails with a permanent error before
// anything is written.
func TestRecord_InvalidMessageKeepsTransactionUsable(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		types := map[string]string{inSQLite: "text", inPostgres: "jsonb", inMySQL: "json", inMariaDB: "json"}
		db.exec(t, fmt.Sprintf("CREATE TABLE narrow (id varchar(32) PRIMARY KEY, name varchar(10), payload %s, headers %s, k varchar(10))", types[s.kind], types[s.kind]))
		narrow := newBox(t, db, outbox.Table{Name: "narrow", ID: "id", To: "name", Payload: "payload", Headers: "headers", Key: "k"}, log)

		all := sqltest.InvalidMessages()
		all["a priority in a header that is none"] = settle.Message{Headers: settle.Headers{"h": math.Inf(1)}}
		strict := maps.Clone(all)
		if s.kind != inSQLite {
			strict["a destination that is too long"] = settle.Message{To: "more than ten"}
			strict["a key that is too long"] = settle.Message{Key: "more than ten"}
			strict["a body that is no JSON"] = settle.Message{Body: []byte("{")}
		}
		tx, err := db.begin(context.Background())
		require.NoError(t, err)
		good := 0
		for b, messages := range map[*outbox.Box]map[string]settle.Message{box: all, narrow: strict} {
			for name, m := range messages {
				if m.Body == nil {
					m.Body = []byte("1")
				}
				fine := settle.Message{To: "orders", Key: "k", Body: []byte("1")}
				err := b.Record(context.Background(), tx, fine, m)
				assert.True(t, settle.IsPermanent(err), "%s: %v", name, err)
				assert.ErrorContains(t, err, "message 1", name)
				require.NoError(t, b.Record(context.Background(), tx, fine), name)
				good++
			}
		}
		late := settle.Message{To: "orders", Body: []byte("1"), Delay: math.MaxInt64}
		require.NoError(t, box.Record(context.Background(), tx, late), "no delay is too long")
		require.NoError(t, tx.commit())
		assert.Equal(t, good+1, sqltest.One[int](t, db.Database(), "SELECT (SELECT count(*) FROM outbox) + (SELECT count(*) FROM narrow)"))
	})
}

func TestRecord_NoticesWidenedColumn(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inPostgres, inMySQL}, func(t *testing.T, s store) {
		db, _, log := standard(t, s)
		db.exec(t, "CREATE TABLE narrow (id varchar(32) PRIMARY KEY, name varchar(10), payload varchar(10))")
		box := newBox(t, db, outbox.Table{Name: "narrow", ID: "id", To: "name", Payload: "payload"}, log)
		sqltest.AcceptsAfterColumnChange(t, box.Publisher().Publish, settle.Message{To: "more than ten", Body: []byte("1")}, func() {
			db.exec(t, map[string]string{inPostgres: "ALTER TABLE narrow ALTER name TYPE varchar(50)", inMySQL: "ALTER TABLE narrow MODIFY name varchar(50)"}[s.kind])
		})
	})
}

// Recorded messages pass through the database's publish middleware, and are sent with its changes.
func TestPublishMiddleware(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		var log publishlog.Log
		db.Database().Middleware = log.Middleware()
		db.record(t, box, text("in a transaction"))
		require.NoError(t, box.Publisher().Publish(context.Background(), text("by itself")))
		place := settle.Place{Broker: db.Database().Dialect.Name(), Queue: "outbox"}
		assert.Equal(t, []settle.Place{place, place}, log.Places())
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		for _, m := range p.await(t, 2) {
			assert.Equal(t, "yes", m.Headers.Get(publishlog.Header))
		}
	})
}

// A trigger rejects one message. The call records none of its messages, and the transaction keeps
// its earlier work.
func TestRecord_RejectedInsertKeepsTransactionUsable(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		sqltest.RejectInserts(t, db.Database(), "outbox", "msg_key", sqltest.TriggerErrors(db.Database())[1])
		sqltest.RejectInserts(t, db.Database(), "outbox_relay", "msg_key", sqltest.TriggerErrors(db.Database())[1]) // a message with a unique key is inserted here first
		fine := text("fine")
		odd := text("odd")
		odd.Key = "odd"
		unique := odd
		unique.Unique = settle.Unique{Key: "k"}
		tx, err := db.begin(context.Background())
		require.NoError(t, err)
		for _, m := range []settle.Message{odd, unique} {
			require.NoError(t, box.Record(context.Background(), tx, fine))
			err = box.Record(context.Background(), tx, fine, m, fine)
			assert.True(t, settle.IsPermanent(err), "%v", err)
			assert.ErrorContains(t, err, "message 1")
		}
		require.NoError(t, box.Record(context.Background(), tx, fine), "the transaction goes on")
		require.NoError(t, tx.commit())
		assert.Equal(t, 3, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox"))
		assert.Equal(t, 3, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay"))
	})
}
