package schema

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

func TestDecodeHeaders_FastPathReadsWhatServersPrint(t *testing.T) {
	for _, text := range []string{`{"a":"1","b":""}`, `{"a": "1", "b": ""}`} {
		assert.Equal(t, settle.Headers{"a": "1", "b": ""}, decodePlainHeaders(text), text)
	}
}

func FuzzDecodeHeaders_FastPathMatchesJSON(f *testing.F) {
	for _, text := range []string{
		`{"a":"1"}`, `{"a":"1","a":"2"}`, `{"a":"}"}`, `{"a":"\""}`, `{"a":"\u0041"}`, `{"a":1}`, `{"a":"1",}`, `{"a":"1"}}`, `{"a":"1"`,
		`{"a"}`, `{}`, `}`, ``, "{\"a\":\"\xff\"}", "{\"a\":\"\n\"}", `{"a":"1"{"b":"2"}`,
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if fast := decodePlainHeaders(text); fast != nil {
			slow, err := decodeJSONHeaders([]byte(text))
			require.NoError(t, err)
			assert.Equal(t, slow, fast)
		}
	})
}

func FuzzEncodeHeaders_FastPathMatchesJSON(f *testing.F) {
	for _, name := range []string{"a", "zz", "", `"`, "é", fieldHeaders[0]} {
		f.Add(name, "<1>", "report")
	}
	f.Add("a", `\`, "report")
	f.Add("a", "", "\n")
	f.Fuzz(func(t *testing.T, name, value, id string) {
		m := &settle.Message{Headers: settle.Headers{name: value, "m": "2"}}
		*fieldsOf(m)[0] = id
		fast, ok := encodePlainHeaders(m.Headers, fieldsOf(m))
		if !ok {
			require.NotEqual(t, []string{"zz", "<1>", "report"}, []string{name, value, id}, "these are plain")
			return
		}
		want := map[string]string{name: value, "m": "2"}
		if id != "" {
			want[fieldHeaders[0]] = id
		}
		var slow strings.Builder
		encoder := json.NewEncoder(&slow)
		encoder.SetEscapeHTML(false)
		require.NoError(t, encoder.Encode(want))
		assert.Equal(t, slow.String(), fast+"\n")
	})
}
