// Package panics recovers from panics in user code that is called outside a handler. Such a panic
// must neither end the process nor be blamed on a message.
package panics

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
)

// Watcher guards a callback that only receives notifications, such as an observer. A panic in the
// callback is logged once per method and otherwise ignored.
type Watcher struct {
	Name   string // the callback's name in the log
	Logger *slog.Logger

	reported sync.Map // the methods that have panicked
}

// Caught recovers from a panic in the named method, and must be deferred directly. The name is
// empty if the callback has only one method.
func (w *Watcher) Caught(method string) {
	v := recover()
	if v == nil {
		return
	}
	if _, again := w.reported.LoadOrStore(method, true); again {
		return
	}
	attrs := []any{"panic", fmt.Sprint(v), "stack", string(debug.Stack())}
	if method != "" {
		attrs = append(attrs, "method", method)
	}
	w.Logger.Error("callback panicked", append(attrs, "callback", w.Name)...)
}

// Call runs call and returns its error. A panic becomes an error that includes name and the panic's
// location, so a repeated panic has the same text.
func Call(name string, call func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("%s panicked in %s: %v", name, place(), v)
		}
	}()
	return call()
}

// Await is like Call for a callback that may ignore ctx. When ctx ends, Await abandons the callback
// in its goroutine and returns an error.
func Await[T any](ctx context.Context, name string, call func() (T, error)) (T, error) {
	var result, zero T
	done := make(chan error, 1)
	go func() {
		done <- Call(name, func() (err error) {
			result, err = call()
			return err
		})
	}()
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return zero, fmt.Errorf("%s did not return: %w", name, context.Cause(ctx))
	}
}

// place returns the file and line that panicked. It must be called from a deferred function.
func place() string {
	calls := make([]uintptr, 16)
	frames := runtime.CallersFrames(calls[:runtime.Callers(3, calls)])
	for {
		f, more := frames.Next()
		if !more || !strings.HasPrefix(f.Function, "runtime.") {
			return fmt.Sprintf("%s:%d", f.File, f.Line)
		}
	}
}

// Logger returns l with a handler that recovers from panics and truncates long values (see
// MaxLogValue). Every logger that a user supplies goes through it.
func Logger(l *slog.Logger) *slog.Logger {
	if _, guarded := l.Handler().(logHandler); guarded {
		return l
	}
	return slog.New(logHandler{Handler: l.Handler(), reported: new(sync.Once)})
}

type logHandler struct {
	slog.Handler
	reported *sync.Once
}

func (h logHandler) Enabled(ctx context.Context, level slog.Level) (enabled bool) {
	defer h.caught(nil)
	return h.Handler.Enabled(ctx, level)
}

func (h logHandler) Handle(ctx context.Context, r slog.Record) (err error) {
	defer h.caught(&err)
	return h.Handler.Handle(ctx, truncated(r))
}

func (h logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	short := make([]slog.Attr, len(attrs))
	for i, a := range attrs {
		short[i] = truncatedAttr(a)
	}
	return logHandler{Handler: h.Handler.WithAttrs(short), reported: h.reported}
}

func (h logHandler) WithGroup(name string) slog.Handler {
	return logHandler{Handler: h.Handler.WithGroup(name), reported: h.reported}
}

// caught recovers from a panic in the handler, and must be deferred directly. It reports the first
// panic on stderr, because the logger is unusable.
func (h logHandler) caught(err *error) {
	v := recover()
	if v == nil {
		return
	}
	if err != nil {
		*err = fmt.Errorf("settle: the handler of a Logger panicked: %v", v)
	}
	h.reported.Do(func() {
		fmt.Fprintf(os.Stderr, "settle: the handler of a Logger panicked, and its log records are lost: %v\n%s", v, debug.Stack())
	})
}
