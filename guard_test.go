package settle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These errors have a working Error method, but make errors.Is or errors.As panic or loop.
type (
	unwrapPanics struct{}
	isPanics     struct{}
	asPanics     struct{}
	joinPanics   struct{}
	endless      struct{}
)

func (unwrapPanics) Error() string { return "sound" }
func (unwrapPanics) Unwrap() error { panic("Unwrap") }
func (isPanics) Error() string     { return "sound" }
func (isPanics) Is(error) bool     { panic("Is") }
func (asPanics) Error() string     { return "sound" }
func (asPanics) As(any) bool       { panic("As") }
func (joinPanics) Error() string   { return "sound" }
func (joinPanics) Unwrap() []error { panic("Unwrap") }
func (endless) Error() string      { return "sound" }
func (e endless) Unwrap() error    { return e }

func TestCause_PanicInUnwrapIsOrAsFailsDelivery(t *testing.T) {
	for name, cause := range map[string]error{
		"Unwrap": unwrapPanics{}, "Is": isPanics{}, "As": asPanics{}, "Unwrap of many": joinPanics{},
		"below another": errors.Join(errTest, unwrapPanics{}), "an endless chain": endless{},
	} {
		t.Run(name, func(t *testing.T) {
			handler := func(_ context.Context, d *Delivery) Outcome {
				switch d.ID {
				case "b":
					return DeadLetter(cause)
				case "c":
					panic(cause)
				}
				return Ack()
			}
			withRuntime(t, Traits{Delay: DelayBySource}, Options{MaxAttempts: 2, DeadLetter: "dead"}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				f.session(1).incoming <- deliveries("a", "b", "c", "d")
				synctest.Wait()
				done := f.session(1).settlements()
				assert.Equal(t, []string{"a ack", "b retry", "c retry", "d ack"}, actions(done))
				var p *PanicError
				assert.ErrorAs(t, done[1].Verdict.Cause, &p)
				require.ErrorAs(t, done[2].Verdict.Cause, &p)
				assert.ErrorContains(t, p, fmt.Sprintf("%T", cause))
				assert.NoError(t, r.stop())
			})
		})
	}
}

// panickingObserver panics in one of its methods.
type panickingObserver struct{ in string }

func (o panickingObserver) Received(ctx context.Context, _ *Delivery) context.Context {
	if o.in == "Received" {
		panic(o.in)
	}
	return ctx
}

func (o panickingObserver) Settled(context.Context, Settled) {
	if o.in == "Settled" {
		panic(o.in)
	}
}

func (o panickingObserver) Noticed(Notice) {
	if o.in == "Noticed" {
		panic(o.in)
	}
}

func (o panickingObserver) Idle() bool {
	if o.in == "Idle" {
		panic(o.in)
	}
	return false
}

// A panic in an Observer is logged once, and does not affect any delivery.
func TestObserver_PanicIsLoggedOnceAndIgnored(t *testing.T) {
	for _, in := range []string{"Received", "Settled", "Noticed", "Idle"} {
		t.Run(in, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake("queue", Traits{})
				lines := newLogLines()
				rt := &Runtime{Observer: panickingObserver{in}, Logger: lines.logger()}
				rt.Handle(f, ackAll, Options{MaxAttempts: 1, DeadLetter: "dead"})
				r := start(t, rt)
				synctest.Wait()
				f.session(1).incoming <- deliveries("a", "b", "c")
				synctest.Wait()
				assert.Equal(t, []string{"a ack", "b ack", "c ack"}, actions(f.session(1).settlements()))
				assert.NoError(t, r.stop())
				assert.Equal(t, 1, lines.containing("callback panicked"))
			})
		})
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

// panickingLog is a slog.Handler that panics.
type panickingLog struct{ slog.Handler }

func (panickingLog) Enabled(context.Context, slog.Level) bool  { return true }
func (panickingLog) Handle(context.Context, slog.Record) error { panic("the log is closed") }
func (l panickingLog) WithAttrs([]slog.Attr) slog.Handler      { return l }

func TestLogger_PanicIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		rt := &Runtime{Logger: slog.New(panickingLog{discard.Handler()})}
		rt.Handle(f, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Len(t, f.session(1).settlements(), 1)
		assert.NoError(t, r.stop())
	})
}

// Panic values whose methods end the goroutine.
type (
	errorExits  struct{}
	stringExits struct{}
)

func (errorExits) Error() string   { runtime.Goexit(); return "" }
func (stringExits) String() string { runtime.Goexit(); return "" }

func TestPanic_ValueThatCallsGoexitIsOneCountedFailure(t *testing.T) {
	for _, value := range []any{errorExits{}, stringExits{}} {
		t.Run(fmt.Sprintf("%T", value), func(t *testing.T) {
			calls := 0
			handler := func(context.Context, *Delivery) Outcome {
				if calls++; calls == 1 {
					panic(value)
				}
				return Ack()
			}
			withRuntime(t, Traits{Delay: DelayBySource}, Options{MaxAttempts: 2, DeadLetter: "dead"}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				f.session(1).incoming <- deliveries("a", "b")
				synctest.Wait()
				done := f.session(1).settlements()
				require.Equal(t, []string{"a retry", "b ack"}, actions(done))
				assert.ErrorContains(t, done[0].Verdict.Cause, fmt.Sprintf("%T", value))
				assert.NoError(t, r.stop())
			})
		})
	}
}
