// Package gather does the work of several calls together, such as those of a table's queues.
package gather

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/panics"
)

// linger is how long a worker waits for further items, before its first batch and after each.
const linger = 2 * time.Millisecond

// Work describes how items are processed. Its functions get the values of one caller's context, and are
// cancelled when all callers have given up.
type Work[T any] struct {
	// Most is the size of a batch.
	Most int
	// Enter acquires what the batches need. The worker keeps it while items keep arriving, so callers with
	// several steps wait for it only once.
	Enter func(context.Context) (_ context.Context, leave func())
	// Batch processes items. Its result is that of all their calls.
	Batch func(context.Context, []T) error
	// Grace returns how long the work may outlast the deadline of its last caller.
	Grace func() time.Duration
}

// Group has one worker for each key in use. The zero value is ready for concurrent use.
type Group[K comparable, T any] struct {
	mu      sync.Mutex // guards workers, and their batches and callers
	workers map[K]*worker[T]
}

type worker[T any] struct {
	batches []*batch[T] // that have not begun
	callers int
	cancel  context.CancelFunc
}

type batch[T any] struct {
	items []T
	first context.Context // of the first caller
	done  chan struct{}
	err   error // valid when done is closed
}

// Do adds item to a batch, and returns the result of that batch. Calls with the same key must pass equivalent
// work. If ctx ends first, Do returns its error, and the work may still use item.
func (g *Group[K, T]) Do(ctx context.Context, key K, item T, work Work[T]) error {
	w, b := g.join(ctx, key, item, work)
	select {
	case <-b.done:
		g.leave(key, w, false)
		return b.err
	case <-ctx.Done():
	}
	switch {
	case !g.leave(key, w, true):
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		time.AfterFunc(work.Grace(), w.cancel)
	default:
		w.cancel()
	}
	return ctx.Err()
}

func (g *Group[K, T]) join(ctx context.Context, key K, item T, work Work[T]) (*worker[T], *batch[T]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w := g.workers[key]
	if w == nil {
		shared, cancel := context.WithCancel(context.WithoutCancel(ctx))
		w = &worker[T]{cancel: cancel}
		if g.workers == nil {
			g.workers = make(map[K]*worker[T])
		}
		g.workers[key] = w
		go g.serve(shared, key, w, work)
	}
	if n := len(w.batches); n == 0 || len(w.batches[n-1].items) >= work.Most {
		w.batches = append(w.batches, &batch[T]{first: ctx, done: make(chan struct{})})
	}
	b := w.batches[len(w.batches)-1]
	b.items = append(b.items, item)
	w.callers++
	return w, b
}

// leave reports whether the worker's last caller has given up. It then gets no further batch.
func (g *Group[K, T]) leave(key K, w *worker[T], gaveUp bool) (abandoned bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w.callers--
	if abandoned = gaveUp && w.callers == 0; abandoned {
		w.batches = nil
		g.retire(key, w)
	}
	return abandoned
}

// retire makes later calls start another worker. The caller holds mu.
func (g *Group[K, T]) retire(key K, w *worker[T]) {
	if g.workers[key] == w {
		delete(g.workers, key)
	}
}

func (g *Group[K, T]) serve(ctx context.Context, key K, w *worker[T], work Work[T]) {
	defer w.cancel()
	ctxtime.Sleep(ctx, linger)
	ctx, leave := work.Enter(ctx)
	defer leave()
	for b := g.next(ctx, key, w); b != nil; b = g.next(ctx, key, w) {
		b.err = panics.Call("the shared work of several queues", func() error { return work.Batch(ctx, b.items) })
		close(b.done)
		ctxtime.Sleep(b.first, linger) // the worker must not outlast a shutdown
	}
}

// next returns the next batch, or nil if the worker has none. A worker whose context has ended gets no new items.
func (g *Group[K, T]) next(ctx context.Context, key K, w *worker[T]) *batch[T] {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(w.batches) == 0 || ctx.Err() != nil {
		g.retire(key, w)
	}
	if len(w.batches) == 0 {
		return nil
	}
	b := w.batches[0]
	w.batches = w.batches[1:]
	return b
}
