package driver

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
)

type TimeLimitKey struct{}

// WithTimeLimit returns a context under which the server cancels statements that exceed the time
// limit. The limit grows while the server is slow; see [admission.Line.Patience].
func WithTimeLimit(ctx context.Context, most time.Duration) context.Context {
	return context.WithValue(ctx, TimeLimitKey{}, most)
}

// Connected starts the time limit of the call under ctx, now that it has a connection, and
// registers that connection's [Conn.Cancel]. Call over when the call ends. A [DB] uses it in Batch,
// so that waiting for the pool does not count as waiting for a row lock.
func Connected(ctx context.Context, cancel func(context.Context)) (over func()) {
	most, ok := ctx.Value(TimeLimitKey{}).(time.Duration)
	if !ok {
		return func() {}
	}
	began := time.Now()
	ended := make(chan struct{})
	asked := make(chan struct{})
	timer := time.AfterFunc(most, func() {
		defer close(asked)
		select {
		case <-ended:
			return
		case <-time.After(admission.PatienceOf(ctx, most) - time.Since(began)):
		}
		ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
		defer stop()
		cancel(ctx)
	})
	return func() {
		if !timer.Stop() {
			close(ended)
			<-asked // the cancellation must not hit the connection's next statement
		}
	}
}

// cancelTimeout bounds a cancel request to the server.
const cancelTimeout = 2 * time.Second

type RepeatedKey struct{}

// Repeated reports whether the engine retries the call under ctx if it fails. A [DB] may then skip
// checking the connection first.
func Repeated(ctx context.Context) bool { return ctx.Value(RepeatedKey{}) != nil }
