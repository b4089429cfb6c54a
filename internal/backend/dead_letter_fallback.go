package backend

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// fallbackPause is how long a rejection is reused, because every parked message retries its settlement.
const fallbackPause = 5 * time.Second

// Fallback creates the queue of Registration.FallbackDeadLetter for one session. It is safe for concurrent
// use. A nil Fallback is that of a session without such a queue.
type Fallback struct {
	reg    *settle.Registration
	create func(context.Context) error
	ready  atomic.Bool

	turn       chan struct{} // holds a token while create runs; guards the fields below
	rejection  error
	rejectedAt time.Time
}

// NewFallback returns the Fallback of a registration, or nil. create creates the queue unless it exists,
// and checks that it keeps dead letters. It returns a *settle.ConfigError if the server rejects that.
func NewFallback(reg *settle.Registration, create func(context.Context) error) *Fallback {
	if reg.FallbackDeadLetter == "" {
		return nil
	}
	return &Fallback{reg: reg, create: create, turn: make(chan struct{}, 1)}
}

// Ready reports whether Provide has succeeded.
func (f *Fallback) Ready() bool { return f != nil && f.ready.Load() }

// Provide makes the queue ready for dead letters. Its error is the result of their settlements: one that
// matches settle.ErrNoDeadLetter if the queue is not usable, and otherwise one that the runtime retries.
func (f *Fallback) Provide(ctx context.Context) error {
	if f == nil {
		return settle.ErrNoDeadLetter
	}
	name := f.reg.FallbackDeadLetter
	select {
	case f.turn <- struct{}{}:
		defer func() { <-f.turn }()
	case <-ctx.Done():
		return fmt.Errorf("creating the dead-letter queue %q: %w", name, ctx.Err())
	}
	if f.ready.Load() {
		return nil
	}
	if f.rejection != nil && time.Since(f.rejectedAt) < fallbackPause {
		return f.rejection
	}
	err := f.create(ctx)
	if err == nil {
		f.ready.Store(true)
		f.reg.FallbackExists()
		f.reg.Logger.Info("using the default dead-letter queue", "dead_letter", name, "hint", "set Options.DeadLetter to choose another")
		return nil
	}
	// The errors below keep only the text of err. The runtime would apply its type to the consumed queue,
	// and end the session or give up the delivery.
	if _, rejected := errors.AsType[*settle.ConfigError](err); !rejected {
		return fmt.Errorf("creating the dead-letter queue %q: %v", name, err)
	}
	refused := *settle.ErrNoDeadLetter.(*settle.RefusedError)
	refused.Err = fmt.Errorf("%w; the default %q is not usable: %v", refused.Err, name, err)
	f.rejection = &refused
	f.rejectedAt = time.Now()
	return f.rejection
}
