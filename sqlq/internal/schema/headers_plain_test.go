package schema

import (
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
