package schema

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestHeaderValue_AgreesWithDecodeHeaders(t *testing.T) {
	for _, text := range []string{
		`{"tenant":"a"}`, `{ "x": 1, "tenant" : "a b" }`, `{"tenant":42}`, `{"tenant":-7}`, `{"tenant":1.50}`, `{"tenant":1e3}`,
		`{"tenant":12345678901234567890}`, `{"tenant":true}`, `{"tenant":null}`, `{"tenant":""}`, `{"tenant":"\u00e9\"\\"}`,
		`{"t\u0065nant":"a"}`, `{"tenant":[1,"a"]}`, `{"tenant":{"tenant":"a"}}`, `{"x":{"tenant":"a"}}`, `{"x":"tenant"}`,
		`{"x":"\",\"tenant\":\"a"}`, `{"tenant":"a","tenant":"b"}`, `{"Tenant":"a"}`, `{"tenant":"a:,}"}`,
		``, `null`, `[]`, `["tenant","a"]`, `"tenant"`, `{"tenant":"a"`, `{"tenant":"a\`, `{"tenant":a}`, `tenant: a`, `{:}`,
	} {
		h, _ := DecodeHeaders([]byte(text))
		assert.Equal(t, h.Get("tenant"), string(HeaderValue([]byte(text), "tenant")), text)
	}
}
