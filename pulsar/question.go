package pulsar

import (
	"context"
	"fmt"
)

// question is one to the broker that outlives who asks it: the answer of a distant broker may come after that.
type question[T any] struct {
	done  chan struct{} // closed when there is an answer
	value T
	err   error
}

// answerTo has a question asked, aside, and waits for the answer until ctx ends. Who asks again with the same at finds
// the same question; one that has failed is asked again.
func answerTo[T any](ctx context.Context, b *Broker, at **question[T], ask func(context.Context) (T, error)) (none T, err error) {
	if *at == nil {
		q := &question[T]{done: make(chan struct{})}
		if !b.start(func() {
			defer close(q.done)
			q.value, q.err = ask(b.ctx)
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
