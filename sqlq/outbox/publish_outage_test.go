package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests a relay with several destinations whose whole broker is slow or failing.

func TestRelay_KeepsKeyOrderWhenADenialEndsDuringACall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, log := standard(t, newStore(t, inSQLite))
		db.record(t, box,
			settle.Message{To: "created", Key: "one", Body: []byte("first")},
			settle.Message{To: "created", Key: "two", Body: []byte("other")},
			settle.Message{To: "paid", Key: "one", Body: []byte("second")},
		)
		var granted atomic.Bool
		p := &fakePublisher{answer: func(settle.Message) error {
			if granted.Swap(true) {
				return nil
			}
			return errNoExchange
		}}
		start(t, &outbox.Relay{Box: box, Publisher: brokerPublisher(p), Done: outbox.OnConfirm, Lease: lease})
		assert.Equal(t, []string{"other", "first", "second"}, bodies(p.await(t, 3)))
		assert.Empty(t, log.of(outbox.EventParked))
	})
}

func TestRelay_EmitsHeldWhileEveryQueueIsBlocked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, log := standard(t, newStore(t, inSQLite))
		db.record(t, box, settle.Message{To: "emails"}, settle.Message{To: "reports"})
		p := &fakePublisher{answer: func(settle.Message) error { return settle.ErrBlocked }}
		start(t, &outbox.Relay{Box: box, Publisher: twoQueues(p, p)})
		ctxtime.Sleep(t.Context(), time.Second)
		held := log.of(outbox.EventHeld)
		require.NotEmpty(t, held)
		assert.ErrorIs(t, held[0].Err, settle.ErrBlocked)
	})
}

func TestRelay_PausesBetweenBatchesWhileNothingIsAccepted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, _ := standard(t, newStore(t, inSQLite))
		db.record(t, box, slices.Repeat([]settle.Message{{To: "emails"}, {To: "reports"}}, 50)...)
		var offered atomic.Int64
		full := publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			offered.Add(int64(len(msgs)))
			ctxtime.Sleep(ctx, time.Millisecond)
			return errors.New("nack")
		})
		start(t, &outbox.Relay{Box: box, Publisher: brokerPublisher(full), Batch: 4})
		ctxtime.Sleep(t.Context(), time.Second)
		assert.Positive(t, offered.Load())
		assert.LessOrEqual(t, offered.Load(), int64(4*21), "one batch in 50 ms")
	})
}

// The broker stores two messages a second, so it confirms a batch well within PublishTimeout.
func TestRelay_DoesNotOverloadASlowBroker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const records = 96
		db, box, log := standard(t, newStore(t, inSQLite))
		for i := range records {
			db.record(t, box, settle.Message{To: fmt.Sprint(i % 8)})
		}
		busy := make(chan struct{}, 1)
		slow := publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			busy <- struct{}{}
			defer func() { <-busy }()
			ctxtime.Sleep(ctx, time.Duration(len(msgs))*500*time.Millisecond)
			return ctx.Err()
		})
		start(t, &outbox.Relay{Box: box, Publisher: brokerPublisher(slow), Done: outbox.OnConfirm, Batch: 8})
		require.Eventually(t, func() bool { return log.count(outbox.EventSent) == records }, 10*time.Minute, time.Second)
		assert.Zero(t, log.count(outbox.EventParked))
	})
}

func TestRelay_StopsCountingTriesWhenEveryRecordIsDenied(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, log := standard(t, newStore(t, inSQLite))
		db.record(t, box, text("accepted"), text("denied in the same call"), text("later"), text("last"))
		var revoked atomic.Bool
		p := &fakePublisher{answer: func(settle.Message) error {
			if revoked.Swap(true) {
				return errNoExchange
			}
			return nil
		}}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Batch: 2, Lease: time.Second, MaxSends: 2})
		ctxtime.Sleep(t.Context(), 10*time.Second)
		assert.NotEmpty(t, log.of(outbox.EventHeld))
		assert.Empty(t, log.of(outbox.EventDeadLettered))
	})
}

func TestRelay_DeadLettersNothingWhenARejectionOfAllBeginsDuringACall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, log := standard(t, newStore(t, inSQLite))
		db.record(t, box, texts(5, "m")...)
		var revoked atomic.Bool
		p := &fakePublisher{answer: func(settle.Message) error {
			if revoked.Swap(true) {
				return errPermission
			}
			return nil
		}}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		ctxtime.Sleep(t.Context(), 3*time.Second)
		assert.NotEmpty(t, log.of(outbox.EventHeld))
		assert.Empty(t, log.of(outbox.EventDeadLettered))
	})
}

func TestRelay_ResumesWithinMaxBackoffAfterAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, _ := standard(t, newStore(t, inSQLite))
		db.record(t, box, slices.Repeat([]settle.Message{{To: "emails"}, {To: "reports"}}, 8)...)
		back := time.Now().Add(2 * time.Second)
		p := &fakePublisher{answer: func(settle.Message) error {
			if time.Now().Before(back) {
				return &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
			}
			return nil
		}}
		slow := publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			ctxtime.Sleep(ctx, time.Millisecond)
			return p.Publish(ctx, msgs...)
		})
		start(t, &outbox.Relay{Box: box, Publisher: twoQueues(slow, slow), Batch: 4, MaxBackoff: 2 * time.Second})
		assert.Less(t, p.await(t, 16)[15].at.Sub(back), 2*time.Second)
	})
}

func TestRelay_ReportsAMissingDestinationWhoseRecordsShareAKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, log := standard(t, newStore(t, inSQLite))
		db.record(t, box, slices.Repeat([]settle.Message{{To: "reports", Key: "ann"}}, 5)...)
		reports := &fakePublisher{answer: func(settle.Message) error { return backend.MarkMissing(settle.Permanent(settle.ErrUnroutable)) }}
		start(t, &outbox.Relay{Box: box, Publisher: twoQueues(new(fakePublisher), reports)})
		ctxtime.Sleep(t.Context(), 3*time.Second)
		assert.NotEmpty(t, log.of(outbox.EventHeld))
		assert.Empty(t, log.of(outbox.EventDeadLettered))
	})
}
