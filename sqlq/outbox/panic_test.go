package outbox_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// careless is a publisher that panics if a message has no key.
type careless struct{ *script }

func (c careless) Publish(ctx context.Context, msgs ...settle.Message) error {
	for _, m := range msgs {
		_ = m.Key[0]
	}
	return c.script.Publish(ctx, msgs...)
}

// A relay outlives what panics in the user's code. What panics for one record keeps no other back.
func TestARelayOutlivesPanicsOfTheUsersCode(t *testing.T) {
	t.Parallel()
	db := newStore(t, inSQLite).open(t)
	log := new(events)
	told := func(outbox.Event) { panic("no metrics") }
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Observe: told, Logger: slog.New(slog.NewTextHandler(log, nil))})
	require.NoError(t, box.CreateTable(t.Context()))
	p := careless{new(script)}
	db.record(t, box, settle.Message{To: "orders", Key: "a", Body: []byte("a")}, settle.Message{To: "orders", Body: []byte("odd")}, settle.Message{To: "orders", Key: "b", Body: []byte("b")})
	start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Lease: lease, MaxSends: 2})
	assert.ElementsMatch(t, []string{"a", "b"}, bodies(p.await(t, 2)))
	awaitCounts(t, box, outbox.Counts{SetAside: 1})
	aside, err := box.SetAside(t.Context(), 1)
	require.NoError(t, err)
	assert.Contains(t, aside[0].Reason, "panicked")
	assert.Len(t, p.copies(), 2)
	require.Eventually(t, func() bool { return strings.Contains(log.log(), `callback="outbox: Options.Observe"`) }, sqltest.Deadline, time.Millisecond)
	assert.Equal(t, 1, strings.Count(log.log(), "callback panicked"))
}

// miscounting is a publisher whose middleware panics when the broker has the messages.
type miscounting struct{ *script }

func (m miscounting) Publish(ctx context.Context, msgs ...settle.Message) error {
	counts := func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			_ = next(ctx, to, msgs)
			panic("no counter")
		}
	}
	return settle.PublishThrough(ctx, []settle.PublishMiddleware{counts}, settle.Place{}, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return m.script.Publish(ctx, msgs...)
	})
}

// What the broker has is sent, whatever panics behind it.
func TestAPanicBehindTheBrokerHasNothingSentAgain(t *testing.T) {
	t.Parallel()
	db := newStore(t, inSQLite).open(t)
	log := new(events)
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: slog.New(slog.NewTextHandler(log, nil))})
	require.NoError(t, box.CreateTable(t.Context()))
	db.record(t, box, settle.Message{To: "orders", Body: []byte("a")}, settle.Message{To: "orders", Body: []byte("b")})
	p := miscounting{new(script)}
	start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
	awaitCounts(t, box, outbox.Counts{})
	assert.ElementsMatch(t, []string{"a", "b"}, bodies(p.copies()))
	assert.Contains(t, log.log(), "no counter")
	assert.Contains(t, log.log(), "panic_test.go", "its stack")
}

// vain is a publisher that panics with all it has sent, and nobody can tell that it has.
type vain struct{ *script }

func (v vain) Publish(ctx context.Context, msgs ...settle.Message) error {
	_ = v.script.Publish(ctx, msgs...)
	panic("no counter")
}

// A publisher that panics with every record sends none for ever.
func TestAPublisherThatPanicsWithAll(t *testing.T) {
	t.Parallel()
	db := newStore(t, inSQLite).open(t)
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, box.CreateTable(t.Context()))
	db.record(t, box, settle.Message{To: "orders", Body: []byte("a")})
	p := vain{new(script)}
	start(t, &outbox.Relay{Box: box, Publisher: p, Lease: lease, MaxSends: 2})
	awaitCounts(t, box, outbox.Counts{SetAside: 1})
	assert.Len(t, p.copies(), 2)
}
