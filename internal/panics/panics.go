// Package panics is for the user's own code where it is called outside of a handler: a panic in it neither ends the
// process nor is taken for the fault of a message.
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

// Watcher is somebody who is told things and has no say in them, such as an observer. What panics in it is logged once a
// method, and changes nothing.
type Watcher struct {
	Name   string // as the log has it
	Logger *slog.Logger

	told sync.Map // the methods that have panicked
}

// Caught is deferred around a call of the method; the name is empty if there is but one. It recovers.
func (w *Watcher) Caught(method string) {
	v := recover()
	if v == nil {
		return
	}
	if _, again := w.told.LoadOrStore(method, true); again {
		return
	}
	attrs := []any{"panic", fmt.Sprint(v), "stack", string(debug.Stack())}
	if method != "" {
		attrs = append(attrs, "method", method)
	}
	w.Logger.Error("callback panicked", append(attrs, "callback", w.Name)...)
}

// Call returns what call returns, or its panic as an error: the same one each time. The name says whose it is.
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

// place returns the line that panicked. It is called by what is deferred.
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
	return slog.New(logHandler{Handler: l.Handler(), told: new(sync.Once)})
}

type logHandler struct {
	slog.Handler
	told *sync.Once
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
	return logHandler{Handler: h.Handler.WithAttrs(attrs), told: h.told}
}

func (h logHandler) WithGroup(name string) slog.Handler {
	return logHandler{Handler: h.Handler.WithGroup(name), told: h.told}
}

// caught is deferred: it recovers. There is no log left that could tell of it.
func (h logHandler) caught(err *error) {
	v := recover()
	if v == nil {
		return
	}
	if err != nil {
		*err = fmt.Errorf("settle: the handler of a Logger panicked: %v", v)
	}
	h.told.Do(func() {
		fmt.Fprintf(os.Stderr, "settle: the handler of a Logger panicked, and its log records are lost: %v\n%s", v, debug.Stack())
	})
}
