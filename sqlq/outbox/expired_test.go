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

// An expired record was never processed. If an operator redrives a copy from the broker's
// dead-letter queue, the handler runs and the record is marked.
func TestMiddleware_HandlesCopyOfExpiredRecord(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		db.record(t, box, settle.Message{To: "orders", Body: []byte("30 CHF"), Expires: time.Millisecond})
		time.Sleep(5 * time.Millisecond) // let the record expire
		stop := start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{}})
		require.Eventually(t, func() bool { return log.count(outbox.EventExpired) == 1 }, sqltest.Deadline, time.Millisecond)
		awaitCounts(t, box, outbox.Counts{})
		stop()

		back := &settle.Delivery{Headers: settle.Headers{outbox.DefaultHeader: log.of(outbox.EventExpired)[0].Record}, Attempt: 1}
		handled := 0
		handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
			handled++
			return settle.Ack()
		})
		for range 2 {
			assert.Equal(t, settle.Ack(), handler(t.Context(), back))
		}
		assert.Equal(t, 1, handled, "once, and not for the second copy")
	})
}

func TestPurge_DeletesExpiredRecords(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		db.record(t, box, settle.Message{To: "orders", Expires: time.Millisecond})
		time.Sleep(5 * time.Millisecond) // let the record expire
		start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{}})
		require.Eventually(t, func() bool { return log.count(outbox.EventExpired) == 1 }, sqltest.Deadline, time.Millisecond)
		awaitCounts(t, box, outbox.Counts{})
		n, err := box.Purge(t.Context(), 0)
		require.NoError(t, err)
		assert.EqualValues(t, 1, n)
	})
}
