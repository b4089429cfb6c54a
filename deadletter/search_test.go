package deadletter_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
)

func TestSearch_ContinuesAfterItsTimeLimit(t *testing.T) {
	t.Parallel()
	_, sub := brokerWithDeadLetters(t, "hay", "a Needle", "hay", "hay", "needles", "hay")
	dead, err := deadletter.Of(sub)
	require.NoError(t, err)
	query := deadletter.Query{Filter: deadletter.Filter{Text: "NEEDLE"}, Preview: 1, Limit: 1}

	page, err := deadletter.Search(t.Context(), dead, query, time.Hour)
	require.NoError(t, err)
	assert.Equal(t, "1", ids(page.Letters))
	assert.Equal(t, "a", string(page.Letters[0].Message.Body))
	assert.False(t, page.Stopped)
	assert.NotEmpty(t, page.Next)

	var found []*deadletter.Letter
	stops := 0
	for more := true; more; more = query.After != "" {
		page, err := deadletter.Search(t.Context(), dead, query, time.Nanosecond)
		require.NoError(t, err)
		found = append(found, page.Letters...)
		query.After = page.Next
		if page.Stopped {
			stops++
		}
	}
	assert.Equal(t, "1 4", ids(found))
	assert.Positive(t, stops)
}

func TestSendBackEdited_RejectsQueueThatWouldIgnoreTheBody(t *testing.T) {
	t.Parallel()
	_, sub := brokerWithDeadLetters(t, "typo")
	dead, err := deadletter.Of(sub)
	require.NoError(t, err)
	letters, _, err := deadletter.List(t.Context(), dead, deadletter.Query{})
	require.NoError(t, err)
	edit := deadletter.Edit{Body: []byte("fixed")}

	thirdParty := deadletter.Guard(struct{ deadletter.Queue }{dead}, "orders.dead")
	require.ErrorIs(t, deadletter.RedriveEdited(t.Context(), thirdParty, letters[0].ID, edit), errors.ErrUnsupported)
	require.NoError(t, deadletter.RedriveEdited(t.Context(), dead, letters[0].ID, edit))
	require.ErrorIs(t, deadletter.RedriveEdited(t.Context(), dead, letters[0].ID, edit), deadletter.ErrNotFound)

	live, _, err := deadletter.List(t.Context(), sub.Source().(deadletter.Source).DeadLetters("orders"), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}})
	require.NoError(t, err)
	require.Len(t, live, 1)
	assert.Equal(t, "fixed", string(live[0].Message.Body))
}
