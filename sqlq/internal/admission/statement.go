package admission

import (
	"cmp"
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
		s.ticket = l.await(ctx, m.Call, 0)
	}
	if s.ticket == nil {
		return nil, fmt.Errorf("waiting for a connection: %w", cmp.Or(ctx.Err(), context.DeadlineExceeded))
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
	if s.isTimed() && s.ticket.table != nil {
		s.ticket.table.ask(s.sent)
	}
}

// isTimed reports whether the statement was sent, and should be short. A chore may be slow by itself, and
// a call of the application may wait for a lock that no other call needs.
func (s *Statement) isTimed() bool {
	return !s.sent.IsZero() && s.ticket.Class <= Poll && s.ticket.Class != App
}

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
	took := now.Sub(s.sent)
	if of := s.ticket.table; s.isTimed() && of != nil {
		of.answer(succeeded || took < overdueAfter/2 && !of.isSilent(now), now)
	}
	if succeeded {
		l.answered = now
	}
	if succeeded && s.isTimed() {
		l.latency.Store(int64(max(took, l.Latency()/2)))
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
func (l *Line) Responsive() bool { return l != nil && l.silence() < responsiveFor }

// silence returns the time since a statement has last succeeded.
func (l *Line) silence() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.answered)
}
