package rabbit

import (
	"context"
	"sync"
)

// background owns the goroutines that a session starts for itself. They end with the session.
type background struct {
	broker  *Broker
	ctx     context.Context // ends with the session
	cancel  context.CancelFunc
	running *sync.WaitGroup
}

func newBackground(b *Broker) background {
	ctx, end := context.WithCancel(b.ctx)
	return background{broker: b, ctx: ctx, cancel: end, running: new(sync.WaitGroup)}
}

// start runs f on a goroutine, or reports false if the Broker is closed. f must return soon after
// its context ends.
func (g *background) start(f func(context.Context)) bool {
	g.running.Add(1)
	started := g.broker.start(func() {
		defer g.running.Done()
		f(g.ctx)
	})
	if !started {
		g.running.Done()
	}
	return started
}

// close cancels the goroutines and waits for them until ctx ends. One that is blocked on the socket
// ends with the connection.
func (g *background) close(ctx context.Context) {
	g.cancel()
	done := make(chan struct{})
	go func() {
		g.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
}
