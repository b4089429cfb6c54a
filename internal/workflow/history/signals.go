package history

import (
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
)

// This file lets each signal end one wait. An Await has its signal's name, so the rules of names see to that. A First
// has a name of its own, and retires the name of the signal that it receives.

// Await lets an open wait receive the signals with the given names. If the history holds some of them unread,
// as after a deploy has replaced an Await with a First, it returns the earliest. Otherwise the result is
// zero.
func (c *Call) Await(signals []string) (unread steplog.Entry, err error) {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, name := range signals {
		// Whether two concurrent waits fail must not depend on which of them is first.
		if other := h.awaited[name]; other != nil && (other.ended == 0 || other.wait != nil) {
			return unread, fmt.Errorf("signal %q: %w", name, errAwaitedTwice)
		}
		h.awaited[name] = c
		if c.Kind == steplog.Await {
			continue
		}
		e, isStored := h.stored.find(name)
		u, isUsed := h.names.uses[name]
		isSignal := e.Kind == steplog.Await || e.Kind == steplog.Signal
		switch {
		case isSignal && e.Value != nil && !isUsed:
			if unread.Name == "" || e.Received.Before(unread.Received) {
				unread = e
			}
		case e.ClosesSignal(), isSignal && !e.IsOpenAwait():
			return unread, fmt.Errorf("signal %q: %w", name, errAwaitedTwice)
		case isStored && !isSignal, isUsed && !u.released:
			return unread, settle.Permanent(fmt.Errorf("%w, by the signal %q; give each step and wait a name that no signal has", ErrDuplicateStep, name))
		}
	}
	return unread, nil
}

// Receiving returns the change that stores a wait which has received a value. isSignal is false for a mailbox. row is
// the id of the row that holds the value, or empty.
func Receiving(wait steplog.Entry, isSignal bool, row string) Change {
	change := Change{Put: []steplog.Entry{wait}, Taken: row}
	if wait.Kind == steplog.First && isSignal {
		change.Put = append(change.Put, steplog.Entry{Name: wait.From, Kind: steplog.Retired, Digest: steplog.DigestOf(wait.Value)})
	}
	return change
}
