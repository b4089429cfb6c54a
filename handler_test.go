package settle

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"context"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFromError_UsesOptionsBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("jobs", Traits{Delay: DelayBySource})
		verdicts := make(chan Verdict, 1)
		f.settle = func(_ context.Context, _ *fakeConsumer, batch []Settlement) { verdicts <- batch[0].Verdict }
		rt := &Runtime{}
		fail := func(context.Context, *Delivery) error { return errTest }
		sub := rt.Handle(f, FromError(fail, Backoff{}), Options{MaxAttempts: 3, Backoff: Backoff{Base: time.Minute, Min: time.Minute}})
		r := start(t, rt)
		require.NoError(t, sub.WaitOpen(t.Context()))
		f.session(1).incoming <- deliveries("a")
		assert.Equal(t, Verdict{Action: ActionRetry, Cause: errTest, Delay: time.Minute}, <-verdicts)
		assert.NoError(t, r.stop())
	})
}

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

func TestJSON(t *testing.T) {
	type order struct{ Number int }
	var got order
	h := JSON(func(_ context.Context, o order, _ *Delivery) Outcome {
		got = o
		return Ack()
	})
	assert.Equal(t, Ack(), h(t.Context(), &Delivery{Body: []byte(`{"Number": 7, "other": true}`)}))
	assert.Equal(t, 7, got.Number)
	for _, body := range []string{"", "{", `{"Number": "x"}`, "\xff"} {
		o := h(t.Context(), &Delivery{Body: []byte(body)})
		assert.Equal(t, outcomeDeadLetter, o.kind, "%q", body)
		assert.ErrorContains(t, o.Cause(), "order")
	}
}

func TestFromError(t *testing.T) {
	var err error
	h := FromError(func(context.Context, *Delivery) error { return err }, Backoff{Base: time.Second, Min: time.Second})
	assert.Equal(t, Ack(), h(t.Context(), &Delivery{Attempt: 1}))
	err = errTest
	assert.Equal(t, RetryAfter(time.Second, errTest), h(t.Context(), &Delivery{Attempt: 1}))
	err = fmt.Errorf("wrapped: %w", Permanent(errTest))
	o := h(t.Context(), &Delivery{Attempt: 1})
	assert.Equal(t, outcomeDeadLetter, o.kind)
	assert.ErrorIs(t, o.Cause(), errTest)
}
