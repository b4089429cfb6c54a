package admission

import (
	"context"
	"fmt"
	"time"
)

// This file is the part of a line that a driver uses. The line learns from it how the server responds.

// responsiveFor is how long a server counts as reachable after it has answered.
const responsiveFor = 5 * time.Second

// Statement is one use of a pooled connection: a query, a transaction, or a connection that the caller
// keeps. A nil Statement does nothing.
type Statement struct {
	line   *Line
	ticket *ticket
	own    bool      // the slot is not that of an enclosing call
	limit  *limit    // may be nil
	sent   time.Time // zero until Connected; guarded by the line's mutex, as is ended
	ended  bool
}

// Begin waits for a slot, unless ctx has one. Call [Statement.Connected] when the pool has provided the
// connection, and [Statement.End] when it is back in the pool.
func (l *Line) Begin(ctx context.Context) (*Statement, error) {
	if l == nil {
		return nil, nil
	}
	m := markOf(ctx)
	s := &Statement{line: m.line, ticket: m.ticket, own: !m.hasSlot(), limit: limitOf(ctx)}
	if s.own {
		s.line = l
		s.ticket = l.await(ctx, m.Call)
	}
	if s.ticket == nil {
		return nil, fmt.Errorf("waiting for a connection: %w", ctx.Err())
	}
	s.limit.restart()
	return s, nil
}

// Connected starts the statement's time limit again, because the wait for the pool does not count.
func (s *Statement) Connected() {
	if s == nil {
		return
	}
	s.limit.restart()
	s.line.mu.Lock()
	defer s.line.mu.Unlock()
	s.sent = time.Now()
	if s.showsTable() {
		s.ticket.table.ask(s.sent)
	}
}

// showsTable reports whether a lack of an answer suggests a lock. A chore may be slow by itself.
func (s *Statement) showsTable() bool { return s.ticket.table != nil && s.ticket.Class <= Poll }

// End frees the statement's slot. succeeded is false after an error, and if the result is unknown. End
// may be called more than once, and concurrently.
func (s *Statement) End(succeeded bool) {
	if s == nil {
		return
	}
	l := s.line
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.ended {
		return
	}
	s.ended = true
	now := time.Now()
	if !s.sent.IsZero() && s.showsTable() {
		s.ticket.table.answer(succeeded, now)
	}
	if succeeded {
		l.answered = now
	}
	if class := s.ticket.Class; succeeded && class <= Poll && class != App {
		l.latency.Store(int64(max(now.Sub(s.sent), l.Latency()/2)))
	}
	if s.own {
		l.release(s.ticket)
	}
	l.dispatch(now)
}

// Latency returns how long the server has recently taken for statements that should be short. It rises
// immediately, and halves with each faster statement.
func (l *Line) Latency() time.Duration {
	if l == nil {
		return 0
	}
	return time.Duration(l.latency.Load())
}

// Responsive reports whether a statement has succeeded within the last 5 s.
func (l *Line) Responsive() bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.answered) < responsiveFor
}
