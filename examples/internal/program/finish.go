package program

import (
	"context"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
)

// RunUntilFinished runs an app until n messages with different IDs are acknowledged or dead-lettered.
// It lets an example end by itself; a service calls a.Run instead.
func RunUntilFinished(ctx context.Context, a *app.Base, n int) error {
	running, stop := context.WithCancel(ctx)
	defer stop()
	a.Runtime.Observe(&countdown{want: n, stop: stop, finished: make(map[string]bool)})
	if err := a.Run(running); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// countdown is an observer that calls stop when enough messages have finished.
type countdown struct {
	want int
	stop func()

	mu       sync.Mutex      // guards finished
	finished map[string]bool // by ID, because a message may be delivered twice
}

func (c *countdown) Settled(_ context.Context, s settle.Settled) {
	final := s.Verdict.Action == settle.ActionAck || s.Verdict.Action == settle.ActionDeadLetter
	if s.Err != nil || !final {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finished[s.Delivery.ID] = true
	if len(c.finished) == c.want {
		c.stop()
	}
}

func (c *countdown) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

func (c *countdown) Noticed(settle.Notice) {}
