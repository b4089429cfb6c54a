package settle

import (
	"bytes"
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
)

// JSON dead-letters bodies that it cannot decode, so Run warns once at startup if the handler has
// no dead-letter queue.
func TestJSON_WarnsWithoutDeadLetterQueue(t *testing.T) {
	json := JSON(func(context.Context, int, *Delivery) Outcome { return Ack() })
	wrapped := Options{Middleware: []Middleware{func(next Handler) Handler { return next }}}
	for name, c := range map[string]struct {
		handler  Handler
		options  Options
		warnings int
	}{
		"JSON":                    {json, wrapped, 1},
		"JSON with a dead letter": {json, Options{DeadLetter: "dead"}, 0},
		"another handler":         {ackAll, Options{}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log bytes.Buffer
				rt := &Runtime{Logger: slog.New(slog.NewTextHandler(&log, nil))}
				rt.Handle(newFake("queue", Traits{}), c.handler, c.options)
				r := start(t, rt)
				synctest.Wait()
				assert.NoError(t, r.stop())
				assert.Equal(t, c.warnings, bytes.Count(log.Bytes(), []byte("no dead-letter queue")))
			})
		})
	}
}

// Run reports the invalid settings of all sources together, before it opens any of them.
func TestRun_ChecksAllSourcesBeforeOpening(t *testing.T) {
	refused := func(setting string) *fakeSource {
		f := newFake(setting, Traits{})
		f.checkErr = &ConfigError{Source: setting, Setting: setting}
		return f
	}
	good := newFake("good", Traits{})
	one := refused("one")
	two := refused("two")
	rt := &Runtime{Logger: discard}
	for _, f := range []*fakeSource{good, one, two} {
		rt.Handle(f, ackAll, Options{})
	}
	err := rt.Run(t.Context())
	assert.ErrorIs(t, err, one.checkErr)
	assert.ErrorIs(t, err, two.checkErr)
	assert.Zero(t, good.opens+one.opens+two.opens)
}
