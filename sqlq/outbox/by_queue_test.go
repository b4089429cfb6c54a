package outbox

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// strictQueue rejects a whole call that has the body "bad".
type strictQueue string

func (q strictQueue) Place() settle.Place { return settle.Place{Queue: string(q)} }

func (strictQueue) Publish(_ context.Context, msgs ...settle.Message) error {
	if slices.ContainsFunc(msgs, func(m settle.Message) bool { return string(m.Body) == "bad" }) {
		return settle.Permanent(errors.New("invalid"))
	}
	return nil
}

func newQuietBox(t *testing.T) *Box {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "db"), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return New(db, Standard("outbox"), Options{Logger: slog.New(slog.DiscardHandler)})
}

func TestByQueue_FailsOnlyTheInvalidMessageOfACall(t *testing.T) {
	s := &session{Relay: Relay{Box: newQuietBox(t)}}
	errs := s.callPublisher(t.Context(), ByQueue[strictQueue]("a", "b"), []settle.Message{{To: "a"}, {To: "b"}, {To: "a", Body: []byte("bad")}})
	assert.NoError(t, errors.Join(errs[:2]...))
	assert.True(t, settle.IsPermanent(errs[2]))
}

func TestByQueue_NeedsNoToForOneQueue(t *testing.T) {
	assert.NoError(t, ByQueue[strictQueue]("a").Publish(t.Context(), settle.Message{}))
	assert.ErrorContains(t, ByQueue[strictQueue]("a", "b").Publish(t.Context(), settle.Message{}), "job.To")
}

func TestByQueue_RejectsAmbiguousQueues(t *testing.T) {
	for reason, p := range map[string]settle.Publisher{"no queue": ByQueue[strictQueue](), `two queues named "a"`: ByQueue[strictQueue]("a", "b", "a")} {
		assert.ErrorContains(t, (&Relay{Box: newQuietBox(t), Done: OnMark, Publisher: p}).Run(t.Context()), reason)
		assert.ErrorContains(t, p.Publish(t.Context(), settle.Message{To: "a"}), reason)
	}
}
