package settle

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func compressed[W io.WriteCloser](t *testing.T, writer func(io.Writer) W, text []byte) []byte {
	var out bytes.Buffer
	w := writer(&out)
	_, err := w.Write(text)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return out.Bytes()
}

func TestJSON_DecodesEncodedBodies(t *testing.T) {
	plain := []byte(`"é"`)
	withBOM := append([]byte("\ufeff"), plain...)
	for name, d := range map[string]*Delivery{
		"UTF-8 BOM":             {Body: withBOM},
		"UTF-16LE":              {Body: []byte{0xff, 0xfe, '"', 0, 0xe9, 0, '"', 0}},
		"UTF-16BE":              {Body: []byte{0xfe, 0xff, 0, '"', 0, 0xe9, 0, '"'}},
		"gzip":                  {Body: compressed(t, gzip.NewWriter, plain), ContentEncoding: "gzip"},
		"gzip without a label":  {Body: compressed(t, gzip.NewWriter, plain)},
		"gzip with a BOM":       {Body: compressed(t, gzip.NewWriter, withBOM), ContentEncoding: "gzip"},
		"deflate":               {Body: compressed(t, zlib.NewWriter, plain), ContentEncoding: "deflate"},
		"character set as name": {Body: plain, ContentEncoding: "utf-8"},
		"plain but labelled":    {Body: plain, ContentEncoding: "gzip"},
	} {
		t.Run(name, func(t *testing.T) {
			var got string
			outcome := JSON(func(_ context.Context, v string, _ *Delivery) Outcome { got = v; return Ack() })(t.Context(), d)
			assert.Equal(t, Ack(), outcome)
			assert.Equal(t, "é", got)
		})
	}
}

func TestJSON_DeadLettersUndecodableBodies(t *testing.T) {
	for want, d := range map[string]*Delivery{
		"invalid gzip data":       {Body: compressed(t, gzip.NewWriter, []byte(`"text"`))[:15]},
		"invalid UTF-16":          {Body: []byte{0xff, 0xfe, '1'}},
		`"zstd" is not supported`: {Body: []byte{0x28, 0xb5, 0x2f, 0xfd}, ContentEncoding: "zstd"},
		"unexpected end of JSON":  {},
	} {
		t.Run(want, func(t *testing.T) {
			outcome := JSON(func(context.Context, string, *Delivery) Outcome { return Ack() })(t.Context(), d)
			assert.Equal(t, ActionDeadLetter, outcome.Action())
			assert.ErrorContains(t, outcome.Cause(), want)
		})
	}
}
