package backend

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// emails records what is published, and fails the second message of each call.
type emails struct {
	JobSource
	published []settle.Message
}

var errFull = errors.New("the queue is full")

func (*emails) Name() string { return "emails" }

func (*emails) Place() settle.Place { return settle.Place{Queue: "emails"} }

func (e *emails) Publish(_ context.Context, msgs ...settle.Message) error {
	e.published = msgs
	if len(msgs) < 2 {
		return nil
	}
	return &settle.PublishError{Failed: []settle.FailedMessage{{Index: 1, Err: errFull}}, Total: len(msgs)}
}

func TestPublish_ReportsEachMessageAtItsIndex(t *testing.T) {
	to := new(emails)
	msgs := []settle.Message{{Priority: 1}, {ID: "a", To: "emails"}, {ID: "b"}, {Delay: time.Hour}}
	errLong := errors.New("too long")
	err := PublishJobs(t.Context(), to, to, func(time.Duration) error { return errLong }, msgs)

	assert.Equal(t, msgs[1:3], to.published)
	errs := settle.PublishErrors(err, len(msgs))
	assert.True(t, settle.IsPermanent(errs[0]))
	assert.NoError(t, errs[1])
	assert.Equal(t, errFull, errs[2])
	assert.ErrorIs(t, errs[3], errLong)
}

func TestPublish_RejectsUniqueWhileKept(t *testing.T) {
	to := new(emails)
	err := PublishJobs(t.Context(), to, to, nil, []settle.Message{{Unique: settle.Unique{Key: "a", Scope: settle.UniqueWhileKept}}})
	assert.ErrorContains(t, err, "UniqueWhileKept is not supported; keep this job type in a queue table")
	assert.True(t, settle.IsPermanent(err))
	assert.Empty(t, to.published)
}

func TestPublishScheduled_GivesTheMessageAnID(t *testing.T) {
	to := new(emails)
	require.NoError(t, PublishScheduled(Scheduled(t.Context()), to, []settle.Message{{}}))
	assert.NotEmpty(t, to.published[0].ID)
}

func TestPublish_RejectsAllRunsOfAScheduleTogether(t *testing.T) {
	to := new(emails)
	err := PublishJobs(Scheduled(t.Context()), to, to, nil, []settle.Message{{Priority: 1}, {ID: "a"}})
	assert.ErrorContains(t, err, "Priority")
	assert.Empty(t, to.published)
}
