package settle

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBatchMiddlewareIsOutermostFirst(t *testing.T) {
	var order []string
	named := func(name string) BatchMiddleware {
		return func(next BatchHandler) BatchHandler {
			return func(ctx context.Context, batch []*Delivery) []Outcome {
				order = append(order, name)
				return next(ctx, batch)
			}
		}
	}
	handler := func(context.Context, []*Delivery) []Outcome { return []Outcome{Ack()} }
	o := Options{BatchMiddleware: []BatchMiddleware{named("outer"), named("inner")}}
	withBatchRuntime(t, o, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, []string{"outer", "inner"}, order)
	})
}

// The Runtime's middleware wraps every handler, outside the middleware in its Options.
func TestRuntimeMiddlewareWrapsAllHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var order []string // one handler runs at a time
		one := func(name string) Middleware {
			return func(next Handler) Handler {
				return func(ctx context.Context, d *Delivery) Outcome {
					order = append(order, name+" "+d.ID)
					return next(ctx, d)
				}
			}
		}
		many := func(next BatchHandler) BatchHandler {
			return func(ctx context.Context, batch []*Delivery) []Outcome {
				order = append(order, "batch "+batch[0].ID)
				return next(ctx, batch)
			}
		}
		rt := &Runtime{Middleware: []Middleware{one("runtime")}, BatchMiddleware: []BatchMiddleware{many}}
		single := newFake("single", Traits{})
		batch := newFake("batch", Traits{})
		rt.Handle(single, ackAll, Options{Middleware: []Middleware{one("own")}})
		rt.HandleBatch(batch, func(context.Context, []*Delivery) []Outcome { return []Outcome{Ack()} }, Options{})
		r := start(t, rt)
		synctest.Wait()
		single.session(1).incoming <- deliveries("a")
		synctest.Wait()
		batch.session(1).incoming <- deliveries("b")
		synctest.Wait()
		assert.Equal(t, []string{"runtime a", "own a", "batch b"}, order)
		assert.NoError(t, r.stop())
	})
}

// The middleware's changes are published, but the caller's messages are not modified.
func TestPublishMiddlewareMayChangeMessages(t *testing.T) {
	tag := func(value string) PublishMiddleware {
		return func(next PublishFunc) PublishFunc {
			return func(ctx context.Context, to Place, msgs []Message) error {
				for i := range msgs {
					msgs[i].Headers = msgs[i].Headers.Clone()
					if msgs[i].Headers == nil {
						msgs[i].Headers = make(Headers)
					}
					msgs[i].Headers["tags"] = msgs[i].Headers.Get("tags") + value
				}
				return next(ctx, to, msgs)
			}
		}
	}
	own := []Message{{Headers: Headers{"tags": "0"}}, {}}
	var got []Message
	place := Place{Broker: "rabbitmq", Queue: "orders"}
	require.NoError(t, PublishThrough(t.Context(), []PublishMiddleware{tag("1"), tag("2")}, place, own, func(_ context.Context, to Place, msgs []Message) error {
		assert.Equal(t, place, to)
		got = msgs
		return nil
	}))
	assert.Equal(t, []Message{{Headers: Headers{"tags": "012"}}, {Headers: Headers{"tags": "12"}}}, got)
	assert.Equal(t, []Message{{Headers: Headers{"tags": "0"}}, {}}, own)
}

// Errors identify messages by index, so a middleware must not add or remove any. Such a middleware
// fails the call, as does one that returns nil or panics while wrapping.
func TestPublishMiddleware_InvalidMiddlewareFailsCall(t *testing.T) {
	none := func(context.Context, Place, []Message) error {
		t.Error("something was published")
		return nil
	}
	for name, m := range map[string]PublishMiddleware{
		"1 of 2 messages": func(next PublishFunc) PublishFunc {
			return func(ctx context.Context, to Place, msgs []Message) error { return next(ctx, to, msgs[:1]) }
		},
		"returned nil":   func(PublishFunc) PublishFunc { return nil },
		"while wrapping": func(PublishFunc) PublishFunc { panic("no tracer") },
	} {
		err := PublishThrough(t.Context(), []PublishMiddleware{m}, Place{}, make([]Message, 2), none)
		assert.ErrorContains(t, err, name)
		var config *ConfigError // a ConfigError does not blame a message
		assert.NotEqual(t, IsPermanent(err), errors.As(err, &config), name)
	}
}

func TestPublishMiddleware_PanicFailsCall(t *testing.T) {
	counts := func(PublishFunc) PublishFunc {
		return func(_ context.Context, to Place, _ []Message) error {
			panic("no counter for " + to.Queue)
		}
	}
	err := PublishThrough(t.Context(), []PublishMiddleware{counts}, Place{}, make([]Message, 2), nil)
	var p *PanicError
	require.ErrorAs(t, err, &p)
	assert.ErrorContains(t, err, "PublishMiddleware")
	assert.Contains(t, string(p.Stack), "middleware_test.go")
	assert.False(t, IsPermanent(err), "the caller may retry")
}

// If a middleware panics after the broker has answered, the error keeps the broker's result for
// each message. The caller therefore does not republish confirmed messages.
func TestPublishMiddleware_PanicAfterPublishKeepsResults(t *testing.T) {
	counts := func(next PublishFunc) PublishFunc {
		return func(ctx context.Context, to Place, msgs []Message) error {
			_ = next(ctx, to, msgs)
			panic("no counter")
		}
	}
	for _, answer := range []error{nil, errTest, &PublishError{Total: 2, Failed: []FailedMessage{{Index: 1, Err: ErrUnroutable}}}} {
		err := PublishThrough(t.Context(), []PublishMiddleware{counts}, Place{}, make([]Message, 2), func(context.Context, Place, []Message) error { return answer })
		var p *PanicError
		require.ErrorAs(t, err, &p)
		assert.Equal(t, PublishErrors(answer, 2), PublishErrors(err, 2))
	}
}

func TestMiddleware_PanicWhileWrappingIsConfigError(t *testing.T) {
	rt := &Runtime{Logger: discard}
	rt.Handle(newFake("queue", Traits{}), ackAll, Options{Middleware: []Middleware{func(Handler) Handler { panic("no tracer") }}})
	var config *ConfigError
	require.ErrorAs(t, rt.Run(t.Context()), &config)
	assert.Equal(t, "Middleware", config.Setting)
	assert.ErrorContains(t, config, "no tracer")
}

func TestMiddlewareIsOutermostFirst(t *testing.T) {
	var order []string
	named := func(name string) Middleware {
		return func(next Handler) Handler {
			return func(ctx context.Context, d *Delivery) Outcome {
				order = append(order, name)
				return next(ctx, d)
			}
		}
	}
	o := Options{Middleware: []Middleware{named("outer"), named("inner")}}
	withRuntime(t, Traits{}, o, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, []string{"outer", "inner"}, order)
	})
}
