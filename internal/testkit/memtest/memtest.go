// Package memtest makes a settlemem.Broker reject the operations that the settletest suite asks it
// to, and simulates a large queue table. Only tests import it.
package memtest

import (
	"context"
	"errors"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

// Server controls which operations a broker rejects.
type Server struct {
	broker *settlemem.Broker

	mu      sync.Mutex // guards the fields below
	refused map[operation]bool
	revoked bool
}

// operation is an action on the message with the given body. The zero action means delivering it.
type operation struct {
	action settle.Action
	body   string
}

var errRejected = errors.New("memtest: no")

// Serve installs the broker's failure hooks. Call it before the broker is used.
func Serve(b *settlemem.Broker) *Server {
	s := &Server{broker: b, refused: make(map[operation]bool)}
	b.FailOpen = func(queue string) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.revoked {
			return &settle.ConfigError{Source: queue, Setting: "User", Reason: "it may not read the queue", Fix: "grant it the right to", Err: errRejected}
		}
		return nil
	}
	b.FailReceive = func(d *settle.Delivery) error { return s.answer(operation{body: string(d.Body)}) }
	b.FailSettle = func(d *settle.Delivery, v settle.Verdict) error { return s.answer(operation{v.Action, string(d.Body)}) }
	b.FailPublish = func(queue string, _ settle.Message) error {
		if queue == Nowhere {
			return &settle.RefusedError{Reason: "a rule of the test", Err: errRejected}
		}
		return nil
	}
	return s
}

// Nowhere is the name of a queue that rejects every publish.
const Nowhere = "nowhere"

func (s *Server) answer(t operation) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refused[t] {
		return &settle.RefusedError{Reason: "a rule of the test", Err: errRejected}
	}
	return nil
}

// Refuse implements settletest.Queue.Refuse.
func (s *Server) Refuse(_ context.Context, action settle.Action, body []byte) (end func(context.Context) error, err error) {
	t := operation{action, string(body)}
	set := func(refused bool) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.refused[t] = refused
	}
	set(true)
	return func(context.Context) error { set(false); return nil }, nil
}

// Revoke implements settletest.Queue.Revoke.
func (s *Server) Revoke(context.Context) (restore func(context.Context) error, err error) {
	set := func(revoked bool) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.revoked = revoked
	}
	set(true)
	s.broker.Sever()
	return func(context.Context) error { set(false); return nil }, nil
}
