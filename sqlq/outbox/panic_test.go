package outbox_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// keyRequiredPublisher panics if a message has no key.
type keyRequiredPublisher struct{ *fakePublisher }

func (c keyRequiredPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	for _, m := range msgs {
		_ = m.Key[0]
	}
	return c.fakePublisher.Publish(ctx, msgs...)
}

// Observe always panics, and the publisher panics for one record. The other records are sent.
func TestRelay_SurvivesPanicsInCallbacks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t, inSQLite).open(t)
		log := new(events)
		observe := func(outbox.Event) { panic("no metrics") }
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Observe: observe, Logger: slog.New(slog.NewTextHandler(log, nil))})
		require.NoError(t, box.CreateTable(t.Context()))
		p := keyRequiredPublisher{new(fakePublisher)}
		db.record(t, box, settle.Message{To: "orders", Key: "a", Body: []byte("a")}, settle.Message{To: "orders", Body: []byte("odd")}, settle.Message{To: "orders", Key: "b", Body: []byte("b")})
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Lease: lease, MaxSends: 2})
		assert.ElementsMatch(t, []string{"a", "b"}, bodies(p.await(t, 2)))
		awaitCounts(t, box, outbox.Counts{SetAside: 1})
		aside, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{})
		require.NoError(t, err)
		assert.Contains(t, aside[0].Cause, "panicked")
		assert.Len(t, p.copies(), 2)
		require.Eventually(t, func() bool { return strings.Contains(log.log(), `callback="outbox: Options.Observe"`) }, sqltest.Deadline, time.Millisecond)
		assert.Equal(t, 1, strings.Count(log.log(), "callback panicked"))
	})
}

// panicMiddlewarePublisher has a middleware that panics after the broker accepts the messages.
type panicMiddlewarePublisher struct{ *fakePublisher }

func (m panicMiddlewarePublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	counts := func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			_ = next(ctx, to, msgs)
			panic("no counter")
		}
	}
	return settle.PublishThrough(ctx, []settle.PublishMiddleware{counts}, settle.Place{}, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return m.fakePublisher.Publish(ctx, msgs...)
	})
}

func TestRelay_DoesNotResendAfterMiddlewarePanic(t *testing.T) {
	t.Parallel()
	db := newStore(t, inSQLite).open(t)
	log := new(events)
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: slog.New(slog.NewTextHandler(log, nil))})
	require.NoError(t, box.CreateTable(t.Context()))
	db.record(t, box, settle.Message{To: "orders", Body: []byte("a")}, settle.Message{To: "orders", Body: []byte("b")})
	p := panicMiddlewarePublisher{new(fakePublisher)}
	start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
	awaitCounts(t, box, outbox.Counts{})
	assert.ElementsMatch(t, []string{"a", "b"}, bodies(p.copies()))
	assert.Contains(t, log.log(), "no counter")
	assert.Contains(t, log.log(), "panic_test.go", "its stack")
}

// panicAfterSendPublisher publishes and then panics, so the relay cannot know the result.
type panicAfterSendPublisher struct{ *fakePublisher }

func (v panicAfterSendPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	_ = v.fakePublisher.Publish(ctx, msgs...)
	panic("no counter")
}

func TestRelay_LimitsSendsWhenPublisherAlwaysPanics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t, inSQLite).open(t)
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, box.CreateTable(t.Context()))
		db.record(t, box, settle.Message{To: "orders", Body: []byte("a")})
		p := panicAfterSendPublisher{new(fakePublisher)}
		start(t, &outbox.Relay{Box: box, Publisher: p, Lease: lease, MaxSends: 2})
		awaitCounts(t, box, outbox.Counts{SetAside: 1})
		assert.Len(t, p.copies(), 2)
	})
}
