package sqltest

import (
	"context"
	"encoding/json"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// InvalidMessages returns messages that every database must reject, such as those with NUL bytes or
// invalid UTF-8 in their metadata.
func InvalidMessages() map[string]settle.Message {
	header := func(v any) settle.Message { return settle.Message{Headers: settle.Headers{"h": v}} }
	return map[string]settle.Message{
		"a NUL in a header":              header("a\x00"),
		"a NUL in bytes of a header":     header([]byte{0}),
		"a NUL deep in a header":         header([]any{map[string]any{"a": "\x00"}}),
		"a NUL in a header's name":       {Headers: settle.Headers{"h\x00": "a"}},
		"a NUL in an ID":                 {ID: "a\x00"},
		"a NUL in a key":                 {Key: "a\x00"},
		"a NUL in a group":               {To: "a\x00"},
		"a header that is not text":      header("\xff"),
		"a header that is not text deep": header(map[string]any{"a": []string{"\xff"}}),
		"a header's name that is none":   {Headers: settle.Headers{"\xff": "a"}},
		"half of a surrogate pair":       header(json.RawMessage(`"\ud800"`)),
		"both halves in the wrong order": header(json.RawMessage(`"\\\ude00\ud83d"`)),
		"a number that is none":          header(math.NaN()),
		"an ID that is not text":         {ID: "\xff"},
		"a key that is not text":         {Key: "\xed\xa0\x80"},
		"a group that is not text":       {To: "\xff"},
	}
}

// RejectsInvalidMessages publishes each message in the caller's transaction, together with a valid
// one. Only the invalid message must fail, with a permanent error and before it reaches the
// database, so that the transaction stays usable. It returns the number of valid messages
// published.
func RejectsInvalidMessages(t *testing.T, q *engine.Queue, tx engine.Execer, messages map[string]settle.Message) (good int) {
	t.Helper()
	for name, m := range messages {
		if m.Body == nil {
			m.Body = []byte(`"bad"`)
		}
		fine := settle.Message{Body: []byte(`"good"`), Headers: settle.Headers{"h": json.RawMessage(`"\ud83d\ude00 \\u0000"`)}}
		err := q.PublishIn(t.Context(), tx, fine, m)
		good++
		var p *settle.PublishError
		require.ErrorAs(t, err, &p, name)
		require.Len(t, p.Failed, 1, "%s: %v", name, err)
		assert.Equal(t, 1, p.Failed[0].Index, name)
		assert.True(t, settle.IsPermanent(p.Failed[0].Err), "%s: %v", name, err)
	}
	return good
}

// AcceptsAfterColumnChange checks that a publisher rejects m permanently, and accepts it after grow
// has changed the column.
func AcceptsAfterColumnChange(t *testing.T, publish func(context.Context, ...settle.Message) error, m settle.Message, grow func()) {
	t.Helper()
	err := publish(t.Context(), m)
	require.Error(t, err)
	assert.True(t, settle.IsPermanent(settle.PublishErrors(err, 1)[0]), "%v", err)
	grow()
	require.Eventually(t, func() bool { return publish(t.Context(), m) == nil }, Deadline, 10*time.Millisecond, "the message is still rejected: %v", err)
}
