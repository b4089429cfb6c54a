package sqltest

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file checks that headers arrive as they were published, or are rejected.

// nested returns a value inside of depth lists and maps.
func nested(r *rand.Rand, depth int) any {
	v := []any{"ä<\"\\", r.Int64(), -0.5, true, nil}[r.IntN(5)]
	for range depth {
		if r.IntN(2) == 0 {
			v = []any{v}
		} else {
			v = map[string]any{"k": v}
		}
	}
	return v
}

func headerLimits(t *testing.T, open func() Client) {
	c := open()
	q := Create(t, c.DB, mainQueue)
	box := createOutbox(t, c)
	consumer := Open(t, q, settle.Registration{})
	sent := relay(t, box)
	r := rand.New(rand.NewPCG(1, 2))
	cycle := map[string]any{}
	cycle["h"] = cycle
	type sample struct {
		value any
		fits  bool
	}
	samples := []sample{
		{cycle, false},
		{nested(r, 10_000), false},
		{nested(r, headers.MaxDepth+1), false},
		{nested(r, headers.MaxDepth), true},
		{make([]any, headers.MaxValues), false},
		{make([]any, headers.MaxValues-1), true},
	}
	for range 3 {
		samples = append(samples, sample{nested(r, r.IntN(headers.MaxDepth)), true}, sample{nested(r, headers.MaxDepth+1+r.IntN(100)), false})
	}
	for i, s := range samples {
		m := settle.Message{Headers: settle.Headers{"h": s.value}}
		for way, err := range []error{
			q.Publish(t.Context(), m),
			inTx(t, c, func(tx engine.Execer) error { return q.PublishIn(t.Context(), tx, m) }),
			box.Publisher().Publish(t.Context(), m),
			inTx(t, c, func(tx engine.Execer) error { return box.Record(t.Context(), tx, m) }),
		} {
			require.Equal(t, s.fits, err == nil, "sample %d, way %d: %v", i, way, err)
			require.Equal(t, !s.fits, settle.IsPermanent(err), "sample %d, way %d: %v", i, way, err)
		}
		for n := 0; s.fits && n < 2; n++ {
			d := Receive(t, consumer, 1)[0]
			assert.Equal(t, m.Headers, d.Headers, "sample %d", i)
			require.NoError(t, Settle(consumer, d, Ack))
			assert.Equal(t, m.Headers, await(t, sent).Headers, "sample %d", i)
		}
	}
}

func unreadableHeaders(t *testing.T, open func() Client) {
	c := open()
	q := Create(t, c.DB, mainQueue)
	consumer := Open(t, q, settle.Registration{})
	for stored, want := range map[string]settle.Headers{"[1]": {sqlq.HeaderUnreadable: "[1]"}, "[]": nil, "null": nil} {
		Exec(t, c.DB, "INSERT INTO jobs (queue, payload, headers) VALUES ('main', '', '"+stored+"')")
		q.Wake()
		d := Receive(t, consumer, 1)[0]
		assert.Equal(t, want, d.Headers, stored)
		require.NoError(t, Settle(consumer, d, Ack))
	}
}

func carriesEncodingAndReplyTo(t *testing.T, open func() Client) {
	c := open()
	m := settle.Message{ContentEncoding: "gzip", ReplyTo: "answers"}
	q := Create(t, c.DB, mainQueue)
	require.NoError(t, q.Publish(t.Context(), m))
	d := Receive(t, Open(t, q, settle.Registration{}), 1)[0]
	assert.Equal(t, m, settle.Message{ContentEncoding: d.ContentEncoding, ReplyTo: d.ReplyTo, Headers: d.Headers})

	bare := sqlq.Standard("bare", "")
	bare.Headers = ""
	assert.True(t, settle.IsPermanent(Create(t, c.DB, bare).Publish(t.Context(), m)), "the table cannot store them")

	side := outbox.Standard("side")
	side.Headers = "" // the side table stores them
	for _, table := range []outbox.Table{outbox.Standard("outbox"), side} {
		box := outbox.New(open(), table, outbox.Options{Logger: Quiet})
		require.NoError(t, box.CreateTable(t.Context()))
		require.NoError(t, box.Publisher().Publish(t.Context(), m))
		got := await(t, relay(t, box))
		assert.Equal(t, m, settle.Message{ContentEncoding: got.ContentEncoding, ReplyTo: got.ReplyTo})
		assert.Empty(t, got.Headers)
	}
}
