package main

import (
	"encoding/binary"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// publishBothWays publishes content from a file and from a pipe, each to a new queue.
func publishBothWays(t *testing.T, content string, flags []string, check func(a callResult, queue string)) {
	t.Helper()
	require.NoError(t, os.WriteFile("input", []byte(content), 0o600))
	queue := uniqueName()
	check(call(t, "", append([]string{"publish", queue, "input"}, flags...)...), queue)
	queue = uniqueName()
	check(call(t, content, append([]string{"publish", queue}, flags...)...), queue)
}

func TestPublish_ReadsFilesAsPeopleSaveThem(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	powerShell, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\uFEFF{\"a\":\"é\"}\r\n{\"a\":2}\r\n")))
	for content, flags := range map[string][]string{
		"\uFEFF{\"a\":\"é\"}\n{\"a\":2}\n":             nil,
		string(powerShell):                             nil,
		"{\"a\":\"é\"}\r\n\r\n   \r\n{\"a\":2}":        {"-format", "jsonl"},
		"[\n  {\"a\": \"é\"},\n  {\"a\": 2}\n]":        {"-format", "json"},
		"{\n  \"a\": \"é\"\n}\n{\n  \"a\": 2\n}":       {"-format", "json"},
		`[0,{"a":"é"},{"a":2}]`:                        {"-format", "json", "-skip", "1"},
		`[{"body":"{\"a\":\"é\"}"},{"body":{"a": 2}}]`: {"-format", "json", "-messages"},
	} {
		publishBothWays(t, content, flags, func(a callResult, queue string) {
			assert.Equal(t, "2 messages published\n", a.out, a.errs)
			assert.Equal(t, []string{`{"a":"é"}`, `{"a":2}`}, bodies(t, "tail", "-json", queue))
		})
	}
}

func TestPublish_InvalidInputQueuesNothing(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	messages := []string{"-messages"}
	for _, c := range []struct {
		content string
		flags   []string
		want    string
	}{
		{"[\n  {\"a\": 1}\n]\n", nil, "line 1: input looks like a JSON array, not one message per line; use -format json"},
		{strings.Repeat("{\"a\":1}\n", 3*batchMessages) + `{"a":`, nil, "line 601: invalid JSON"},
		{"```json\n{\"a\":1}\n{\"a\":2}\n```\n", nil, "line 1: not a JSON object, although line 2 is one"},
		{`{"to":"ann@example.com"}`, messages, `line 1: invalid JSON message: missing "body"; remove -messages`},
		{`{"body":null}`, messages, `missing "body"`},
		{"{\"body\":\"x\"}\n{\"body\":\"x\",\"ttl\":5}", messages, `line 2: invalid JSON message: unknown field "ttl"`},
		{"{\"body\":\"x\"}\nnone", messages, "line 2: invalid JSON"},
		{`{"body":"x"} {"body":"y"}`, messages, "line 1: invalid JSON"},
		{`{"body":"x","body_base64":"eA=="}`, messages, "both"},
		{`{"body":"x","id":7}`, messages, `"id" cannot be a JSON number`},
		{`{"body":"x","delay":"soon"}`, messages, `invalid "delay"`},
		{"a\nb", []string{"-unique", "k"}, `line 2: -unique "k" would be the same for several messages`},
		{"a\nb", []string{"-id", "7"}, `line 2: -id "7" would be the same`},
		{"{\"n\":1}\n{\"m\":2}", []string{"-id", "{.n}"}, "line 2: -id: the body has no string or number at {.n}"},
		{"a", []string{"-format", "csv"}, `unknown -format "csv"`},
	} {
		publishBothWays(t, c.content, c.flags, func(a callResult, queue string) {
			assert.Equal(t, exitUsage, a.code, c.want)
			assert.Contains(t, a.errs, c.want)
			assert.Empty(t, mustCall(t, "tail", "-json", queue), c.want)
		})
	}
}

func TestPublish_AppliesTypeIDAndUnique(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	a := call(t, `{"order":{"id":12345678901234567890}}`+"\n"+`{"order":{"id":"b"}}`+"\n"+`{"order":{"id":"b"}}`,
		"publish", "orders", "-type", "order.created", "-id", "order-{.order.id}", "-unique", "{.order.id}")
	require.Zero(t, a.code, a.errs)
	assert.Equal(t, "2 messages published, 1 duplicate skipped\n", a.out)
	sent := decodeAll[letter](t, mustCall(t, "tail", "-json", "orders"))
	require.Len(t, sent, 2)
	assert.Equal(t, []string{"order-12345678901234567890", "order-b", "order.created"}, []string{sent[0].MessageID, sent[1].MessageID, sent[1].Type})

	const delayed = `{"id":"7","body":"x","delay":"5m","unique":"k"}`
	assert.Equal(t, "1 message published\n", call(t, delayed, "publish", "-messages", "orders").out)
	assert.JSONEq(t, `{"published":0,"duplicates":1,"refused":null}`, call(t, "x", "publish", "-json", "-unique", "k", "orders").out)
	depth, err := q.Depth(t.Context(), "")
	require.NoError(t, err)
	assert.Equal(t, 1, *depth.Delayed)
}

func TestPublish_DryRunPublishesNothing(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	a := call(t, "one\n\ntwo\n", "publish", "-dry-run", "orders")
	assert.Equal(t, "LINE  BODY\n   1  one\n   3  two\ndry run: 2 messages would be published\n", a.out, a.errs)
	assert.Empty(t, mustCall(t, "tail", "-json", "orders"))
	assert.Contains(t, call(t, " \n", "publish", "orders").errs, "the input has no messages")
	t.Setenv("SETTLE_URL", "")
	assert.Zero(t, call(t, "one", "publish", "-dry-run", "orders").code, "no server is needed")
	assert.Equal(t, exitUsage, call(t, "{", "publish", "-dry-run", "orders").code)
}

func TestMessageOf_KeepsEveryField(t *testing.T) {
	t.Parallel()
	m, err := messageOf([]byte(`{"body":"","reply_to":"r","content_encoding":"gzip","headers":{"a":[1,{"b":2.5}]}}`), settle.Message{Type: "t"})
	require.NoError(t, err)
	assert.Equal(t, settle.Message{
		Body: []byte{}, ReplyTo: "r", ContentEncoding: "gzip", Type: "t", Headers: settle.Headers{"a": []any{int64(1), map[string]any{"b": 2.5}}},
	}, m)
}

// endless is a pipe that delivers a line every 100 ms.
type endless struct{}

func (endless) Read(b []byte) (int, error) {
	<-time.After(100 * time.Millisecond)
	return copy(b, "line\n"), nil
}

func TestValidate_DoesNotWaitForAnEndlessPipe(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, whole, err := new(input).validate(t.Context(), endless{})
		require.NoError(t, err)
		assert.False(t, whole)
		began := time.Now()
		replayed := make([]byte, batchMessages*len("line\n"))
		_, err = io.ReadFull(r, replayed)
		require.NoError(t, err)
		assert.Zero(t, time.Since(began), "the validated lines are replayed")
	})
}
