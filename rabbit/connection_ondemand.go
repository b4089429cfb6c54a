package rabbit

import (
	"context"
	"sync"
)

// onDemand holds a connection or channel that is created on first use, and again once it is
// unusable. Concurrent callers share one attempt, which is cancelled when the last of them leaves.
type onDemand[T resource] struct {
	broker *Broker
	create func(ctx context.Context) (T, error) // never runs concurrently

	mu      sync.Mutex // guards the fields below
	value   T          // the newest
	has     bool       // value is set
	attempt *attempt[T]
	last    <-chan struct{} // closed when the newest attempt has ended; nil: there was none
}

// resource is a value that onDemand can hold.
type resource interface {
	unusable() bool
	discard() // closes it without waiting
}

// attempt is one call of create.
type attempt[T resource] struct {
	waiters int // guarded by onDemand.mu
	cancel  context.CancelFunc
	done    chan struct{} // closed when value and err are set
	value   T
	err     error
}

// current returns the resource if it exists and is usable.
func (o *onDemand[T]) current() (made T, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.has && !o.value.unusable() {
		return o.value, true
	}
	return made, false
}

// get returns the resource, and makes one attempt to create it if necessary. It returns the cause of
// ctx if that ends first.
func (o *onDemand[T]) get(ctx context.Context) (none T, err error) {
	if made, ok := o.current(); ok {
		return made, nil
	}
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}
	a, err := o.join()
	if err != nil {
		return none, err
	}
	select {
	case <-a.done:
		return a.value, a.err
	case <-ctx.Done():
		o.mu.Lock()
		defer o.mu.Unlock()
		if a.waiters--; a.waiters == 0 && o.attempt == a {
			o.attempt = nil
			a.cancel()
		}
		return none, context.Cause(ctx)
	}
}

// replace stores next if the current resource is usable and isOld accepts it. It reports whether it did.
func (o *onDemand[T]) replace(isOld func(T) bool, next T) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.has || o.value.unusable() || !isOld(o.value) {
		return false
	}
	o.value = next
	return true
}

// join returns the running attempt, or starts one.
func (o *onDemand[T]) join() (*attempt[T], error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.has && !o.value.unusable() { // created since get checked
		done := make(chan struct{})
		close(done)
		return &attempt[T]{value: o.value, done: done}, nil
	}
	if o.attempt == nil {
		a := &attempt[T]{done: make(chan struct{})}
		ctx, cancel := context.WithCancel(o.broker.ctx)
		a.cancel = cancel
		before := o.last
		if !o.broker.start(func() { o.run(ctx, a, before) }) {
			cancel()
			return nil, closedError()
		}
		o.attempt = a
		o.last = a.done
	}
	o.attempt.waiters++
	return o.attempt, nil
}

// run creates the resource once the previous attempt has ended.
func (o *onDemand[T]) run(ctx context.Context, a *attempt[T], before <-chan struct{}) {
	defer close(a.done)
	defer a.cancel()
	if before != nil {
		<-before
	}
	made, err := o.create(ctx)
	if err != nil && o.broker.ctx.Err() != nil {
		err = closedError()
	}

	o.mu.Lock()
	wanted := o.attempt == a
	if wanted {
		o.attempt = nil
		if err == nil {
			o.value = made
			o.has = true
		}
	}
	o.mu.Unlock()

	switch {
	case wanted || err != nil:
		a.value = made
		a.err = err
	default:
		made.discard()
		a.err = context.Canceled
	}
}
