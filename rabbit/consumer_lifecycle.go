package rabbit

import (
	"fmt"
	"sync/atomic"

	"github.com/settlemq/settle"
)

// phase is a stage in the end of a session. A session consumes until it enters the first phase. It
// enters them in the order below and never goes back, but Close may skip phaseReturning.
type phase uint32

const (
	// phaseStopping begins with Stop, or with Close if Stop was not called. Receive fails, and the
	// runtime settles the deliveries that it has. An ordered session retains those that are released.
	phaseStopping phase = 1 << iota
	// phaseReturning begins when Close returns the retained deliveries. From then on an ordered
	// session sends its releases to the server too.
	phaseReturning
	// phaseClosed begins just before Close closes the channel. Settle fails.
	phaseClosed
)

// lifecycle tracks the phase of a session, and its loss, which can happen in any phase.
type lifecycle struct {
	entered  atomic.Uint32 // the phases entered so far
	stopping chan struct{} // closed on entering phaseStopping
	closed   chan struct{} // closed on entering phaseClosed

	serverCancel <-chan string // receives when the server cancels the consumer
	watchDone    chan struct{} // closed when watch has returned
	lost         chan struct{} // closed when the session is lost
	lostErr      error         // the cause; read it after lost is closed
}

func newLifecycle() lifecycle {
	return lifecycle{
		stopping: make(chan struct{}), closed: make(chan struct{}),
		watchDone: make(chan struct{}), lost: make(chan struct{}),
	}
}

// enter moves the session to p. Entering a phase again has no effect.
func (l *lifecycle) enter(p phase) {
	switch before := phase(l.entered.Or(uint32(p))); {
	case before&p != 0:
	case p == phaseStopping:
		close(l.stopping)
	case p == phaseClosed:
		close(l.closed)
	}
}

func (l *lifecycle) reached(p phase) bool { return phase(l.entered.Load())&p != 0 }

func (c *consumer) stopped() bool { return c.life.reached(phaseStopping) }

// isClosed reports whether the session is closed or has lost its channel. The server then requeues
// the unsettled deliveries, so a copy would be a duplicate.
func (c *consumer) isClosed() bool { return c.life.reached(phaseClosed) || c.ch.IsClosed() }

// watch reports the loss of the session to the runtime. Receive cannot do that, because the runtime
// does not call it while the prefetch is full.
func (c *consumer) watch() {
	defer close(c.life.watchDone)
	for cancelled := c.life.serverCancel; c.life.lostErr == nil; {
		select {
		case <-c.ch.done:
			c.life.lostErr = c.ch.lost()
		case _, byServer := <-cancelled:
			if byServer {
				c.life.lostErr = errCancelled
				c.settings.state.info.Store(nil) // the queue may be recreated with other arguments
				c.settings.state.shown.Store(nil)
			}
			cancelled = nil // it closes with the channel
		case <-c.life.closed:
			return
		}
	}
	if timedOut(c.life.lostErr) {
		c.settings.state.timedOut.Store(true)
	}
	close(c.life.lost)
	c.notify(settle.Notice{Kind: settle.NoticeLost, Err: c.life.lostErr})
}

// errCancelled means that the server sent basic.cancel. The channel stays open, but gets no more
// deliveries.
var errCancelled = fmt.Errorf("rabbit: %w: the server cancelled the consumer: the queue was deleted or moved to another node, or a delivery exceeded the consumer timeout", settle.ErrSessionLost)
