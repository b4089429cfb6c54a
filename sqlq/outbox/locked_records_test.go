package outbox_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestRelay_IsNotBlockedByOpenMarkInTransactions(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inPostgres, inMySQL, inMariaDB}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		handlers := make(chan transaction, 4)
		p := &fakePublisher{answer: func(m settle.Message) error {
			if m.To != "slow" {
				return nil
			}
			tx, err := db.begin(context.Background())
			if err == nil {
				_, err = box.MarkIn(context.Background(), tx, &settle.Delivery{Headers: m.Headers})
				handlers <- tx
			}
			return err
		}}
		for range cap(handlers) {
			db.record(t, box, settle.Message{To: "slow"})
		}
		db.record(t, box, text("m"))
		start(t, &outbox.Relay{Box: box, Publisher: p, Batch: 1})
		p.await(t, cap(handlers)+1)
		for range cap(handlers) {
			tx := <-handlers
			require.NoError(t, tx.commit())
		}
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
	})
}

// The publish fails while a handler's transaction locks the record's row.
func TestRelay_ReleaseOfLockedRecordCountsNoSend(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inPostgres, inMySQL, inMariaDB}, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		db.record(t, box, text("m"))
		held := make(chan transaction, 1)
		p := &fakePublisher{answer: func(m settle.Message) error {
			if len(held) > 0 || log.count(outbox.EventHeld) > 0 {
				return nil
			}
			tx, err := db.begin(context.Background())
			if err == nil {
				_, err = box.MarkIn(context.Background(), tx, &settle.Delivery{Headers: m.Headers})
				held <- tx
			}
			return errors.Join(settle.ErrSessionLost, err)
		}}
		start(t, &outbox.Relay{Box: box, Publisher: p, MaxSends: 1})
		require.Eventually(t, func() bool { return log.count(outbox.EventHeld) > 0 }, sqltest.Deadline, time.Millisecond)
		require.NoError(t, (<-held).rollback())
		require.Eventually(t, func() bool { return log.count(outbox.EventSent) > 0 }, sqltest.Deadline, time.Millisecond)
		assert.Equal(t, 1, log.of(outbox.EventSent)[0].Sends)
	})
}
