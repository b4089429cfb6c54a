package outbox

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestPublishHistory_KeepsNewestFailureWhenFull(t *testing.T) {
	t.Parallel()
	st := new(publishHistory)
	for n := range maxFailures + 10 {
		id := fmt.Sprint(n)
		st.recordRejection(id, false)
		st.recordSuccess()
		assert.True(t, st.succeededSince(id), id)
	}
	assert.Len(t, st.failures, maxFailures)
}

// evictingPublisher rejects the messages to "bad". It also evicts that record from the history, as
// the failures of a concurrent batch would.
type evictingPublisher struct {
	*publishHistory
	calls int
}

func (p *evictingPublisher) Publish(_ context.Context, msgs ...settle.Message) error {
	p.calls++
	failed := &settle.PublishError{Total: len(msgs)}
	for i, m := range msgs {
		if m.To == "bad" {
			failed.Failed = append(failed.Failed, settle.FailedMessage{Index: i, Err: &settle.RefusedError{Reason: "a limit"}})
		}
	}
	p.forget("bad")
	if len(failed.Failed) > 0 {
		return failed
	}
	return nil
}

// The eviction must not cause an endless loop of publishes.
func TestPublish_DeadLettersRecordEvictedFromHistory(t *testing.T) {
	t.Parallel()
	p := &evictingPublisher{publishHistory: new(publishHistory)}
	s := &session{Relay: Relay{Box: &Box{o: Options{Logger: slog.Default()}}, Publisher: p, PublishTimeout: time.Minute, history: p.publishHistory, health: &health{report: func(error) {}}}}
	one := func(to string) *record {
		return &record{d: &settle.Delivery{Attempt: 1}, idText: to, message: settle.Message{To: to}, verdict: settle.Verdict{Action: settle.ActionRelease}}
	}
	bad := one("bad")
	other := one("bad") // a second rejection makes the relay send a probe
	other.idText = "other"
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	assert.NoError(t, s.publish(ctx, []*record{one("good"), bad, other}))
	assert.Equal(t, settle.ActionDeadLetter, bad.verdict.Action)
	assert.Equal(t, 3, p.calls)
}
