package pulsar

import (
	"context"
	"fmt"
)

// future is a broker request that can outlive its caller. A distant broker may respond only after the
// Settle call has returned, and the next call then uses the result.
type future[T any] struct {
	done  chan struct{} // closed when value and err are set
	value T
	err   error
}

// awaitFuture starts request in the background unless *at already holds a future, and waits for the
// result until ctx ends. A failed future is cleared, so that the next call repeats the request.
func awaitFuture[T any](ctx context.Context, b *Broker, at **future[T], request func(context.Context) (T, error)) (none T, err error) {
	if *at == nil {
		q := &future[T]{done: make(chan struct{})}
		if !b.start(func() {
			defer close(q.done)
			q.value, q.err = request(b.ctx)
		}) {
			return none, closedError()
		}
		*at = q
	}
	q := *at
	select {
	case <-q.done:
		if q.err != nil {
			*at = nil
		}
		return q.value, q.err
	case <-ctx.Done():
		return none, fmt.Errorf("pulsar: waiting for the schema or key type of a copy: %w", context.Cause(ctx))
	}
}
