// Package logs passes Runtime.Logger to the services, sources and controls of a runtime that have no
// logger of their own. It travels in the context of Serve, Open and Join.
package logs

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"

	"github.com/settlemq/settle/internal/util/panics"
)

type key struct{}

// With returns a context that carries the runtime's logger, which may be nil.
func With(ctx context.Context, runtime *slog.Logger) context.Context {
	return context.WithValue(ctx, key{}, runtime)
}

// Of returns the runtime's logger, or nil.
func Of(ctx context.Context) *slog.Logger {
	runtime, _ := ctx.Value(key{}).(*slog.Logger)
	return runtime
}

// For returns own, or else the logger of ctx, or else slog.Default(), guarded by [panics.Logger].
func For(ctx context.Context, own *slog.Logger) *slog.Logger {
	return panics.Logger(cmp.Or(own, Of(ctx), slog.Default()))
}

// OrInherited is like [For] for an object that logs before it joins a runtime. If own is nil, the
// result and the loggers derived from it write to slog.Default() until [Inherit] is called.
func OrInherited(own *slog.Logger) *slog.Logger {
	if own != nil {
		return panics.Logger(own)
	}
	h := &inherited{target: new(atomic.Pointer[slog.Logger]), derive: func(h slog.Handler) slog.Handler { return h }}
	h.target.Store(panics.Logger(slog.Default()))
	return slog.New(h)
}

// Inherit redirects a result of [OrInherited] to the logger of ctx, if there is one.
func Inherit(ctx context.Context, l *slog.Logger) {
	runtime := Of(ctx)
	if h, ok := l.Handler().(*inherited); ok && runtime != nil {
		h.target.Store(panics.Logger(runtime))
	}
}

// inherited is a slog.Handler whose target can be replaced.
type inherited struct {
	target *atomic.Pointer[slog.Logger]
	derive func(slog.Handler) slog.Handler // adds the attributes and groups
}

func (h *inherited) Enabled(ctx context.Context, level slog.Level) bool {
	return h.target.Load().Enabled(ctx, level)
}

func (h *inherited) Handle(ctx context.Context, r slog.Record) error {
	return h.derive(h.target.Load().Handler()).Handle(ctx, r)
}

func (h *inherited) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &inherited{h.target, func(to slog.Handler) slog.Handler { return h.derive(to).WithAttrs(attrs) }}
}

func (h *inherited) WithGroup(name string) slog.Handler {
	return &inherited{h.target, func(to slog.Handler) slog.Handler { return h.derive(to).WithGroup(name) }}
}
