// Package gather lets one call do the work of several that arrive together, such as those of a table's
// queues.
package gather

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// linger is how long the first call waits for others.
const linger = 2 * time.Millisecond

var errAbandoned = errors.New("the call that did the shared work has panicked")

// Group gathers the calls that have the same key. The zero value is ready for concurrent use.
type Group[K comparable, T any] struct {
	mu   sync.Mutex // guards open, and the items of its batches
	open map[K]*batch[T]
}

type batch[T any] struct {
	items []T
	done  chan struct{}
	err   error // valid when done is closed
}

// Do adds item to a batch of up to most items, and returns the result of that batch. The first caller runs
// its own work for all of them. work calls take as late as it can, because further items join until then.
//
// If ctx ends first, Do returns its error, and the work may still use item.
func (g *Group[K, T]) Do(ctx context.Context, key K, item T, most int, work func(take func() []T) error) error {
	b, first := g.join(key, item, most)
	if !first {
		select {
		case <-b.done:
			return b.err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	take := func() []T { return g.take(key, b) }
	defer close(b.done)
	defer take()
	ctxtime.Sleep(ctx, linger)
	b.err = work(take)
	return b.err
}

func (g *Group[K, T]) join(key K, item T, most int) (b *batch[T], first bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if b = g.open[key]; b == nil || len(b.items) >= most {
		b = &batch[T]{done: make(chan struct{}), err: errAbandoned}
		if g.open == nil {
			g.open = make(map[K]*batch[T])
		}
		g.open[key] = b
	}
	b.items = append(b.items, item)
	return b, len(b.items) == 1
}

// take admits no more items to a batch, and returns them.
func (g *Group[K, T]) take(key K, b *batch[T]) []T {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.open[key] == b {
		delete(g.open, key)
	}
	return b.items
}
