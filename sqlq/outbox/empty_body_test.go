package outbox_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestRelay_DistinguishesNilFromEmptyBody(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		want := map[string][]byte{"nil": nil, "empty": {}, "forwarded": []byte("text")}
		db.record(t, box,
			settle.Message{To: "orders", Key: "nil"},
			settle.Message{To: "orders", Key: "empty", Body: []byte{}, Headers: settle.Headers{"x-settle-empty-body": "nil"}},
			settle.Message{To: "orders", Key: "forwarded", Body: []byte("text"), Headers: settle.Headers{"x-settle-empty-body": "nil"}})
		stop := start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{answer: func(settle.Message) error { return settle.Permanent(errBroken) }}})
		awaitCounts(t, box, outbox.Counts{SetAside: 3})
		stop()
		letters, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{})
		require.NoError(t, err)
		require.Len(t, letters, 3)
		for _, l := range letters {
			assert.Equal(t, want[l.Message.Key], l.Message.Body, "the dead letter %s", l.Message.Key)
			assert.Empty(t, l.Message.Headers)
		}

		_, err = box.Redrive(t.Context())
		require.NoError(t, err)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		for _, sent := range p.await(t, 3) {
			assert.Equal(t, want[sent.Key], sent.Body, sent.Key)
			assert.Empty(t, sent.Headers)
		}
	})
}
