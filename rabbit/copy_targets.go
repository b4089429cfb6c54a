package rabbit

import (
	"context"
	"errors"
	"fmt"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// copyTargets declares missing destinations of copies during one session: the wait queue of a new
// delay, or a queue that was deleted. Without DeclareTopology it declares nothing, and the copy
// fails until the queue exists.
type copyTargets struct {
	settings     *settings
	levelsBroken chan struct{} // holds a token when watchLevels should redeclare the levels

	mu       sync.Mutex // guards the maps
	missing  map[string]bool
	declared map[string]bool
}

func newCopyTargets(s *settings) *copyTargets {
	return &copyTargets{settings: s, levelsBroken: make(chan struct{}, 1), missing: make(map[string]bool), declared: make(map[string]bool)}
}

func (f *copyTargets) markLevelsBroken() {
	select {
	case f.levelsBroken <- struct{}{}:
	default:
	}
}

// markMissing records that the destination of a copy does not exist.
func (f *copyTargets) markMissing(name string) {
	if _, ok := asLevels(f.settings.delay); ok && waitsFor(name) == f.settings.queue {
		f.markLevelsBroken()
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.missing[name] = true
	delete(f.declared, name)
}

// ensure declares the destination of the copy for v if it may be missing. It returns a
// *settle.RefusedError if the server rejects the declaration.
func (f *copyTargets) ensure(ctx context.Context, name string, v settle.Verdict) error {
	s := f.settings
	if !s.declare || name == s.queue {
		return nil
	}
	w, waits := s.delay.(WaitQueue)
	waits = waits && (v.Action == settle.ActionRetry || v.Action == settle.ActionSnooze)
	f.mu.Lock()
	there := f.declared[name] || !f.missing[name] && !(waits && w.PerDelay)
	f.mu.Unlock()
	if there {
		return nil
	}
	at := s.sideDeclarer()
	defer at.close()
	var err error
	if waits {
		err = at.queue(ctx, w.waitQueue(s.queue, v.Delay))
	} else {
		err = s.forDeadLetters().ensureDeadLetter(ctx, at)
	}
	if err != nil {
		return undeclared(name, err)
	}
	f.mu.Lock()
	f.declared[name] = true
	delete(f.missing, name)
	f.mu.Unlock()
	return nil
}

// deadLetter checks that the dead-letter queue exists, and declares it with DeclareTopology.
func (f *copyTargets) deadLetter(ctx context.Context) error {
	s := f.settings.forDeadLetters()
	at := s.sideDeclarer()
	defer at.close()
	return undeclared(s.reg.DeadLetter, s.ensureDeadLetter(ctx, at))
}

// undeclared turns a rejected declaration into a RefusedError. That affects only the messages for
// this queue, whereas a ConfigError would end the session.
func undeclared(name string, err error) error {
	var config *settle.ConfigError
	if !errors.As(err, &config) || config.Transient && !isCode(err, amqp.PreconditionFailed) || errors.Is(err, errClosed) {
		return err
	}
	return &settle.RefusedError{Reason: fmt.Sprintf("queue %q, which is not declared (%s)", name, config.Reason), Err: err}
}
