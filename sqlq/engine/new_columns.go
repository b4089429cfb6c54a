package engine

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file is about tables that get columns while a consumer runs. Its statements name the columns that they need, but for those by which a dead
// letter moves to another table: it takes along all that it has.

// movement has these statements as they are after the last look at both tables.
type movement struct {
	texts atomic.Pointer[texts] // nil: as they were when the session began
	turn  chan struct{}         // a token: who has it looks, and the others wait for what it finds
	last  time.Time             // of who has the token
}

const (
	moveLooks    = 20          // Polls between two looks
	movePatience = time.Second // for one
)

// textsOf returns the statements that an event is among.
func (s *core) textsOf(e event) *texts {
	if e == eventDeadLetter {
		if t := s.movement.texts.Load(); t != nil {
			return t
		}
	}
	return s.texts
}

// readColumns looks which columns the two tables have, before rows move from one to the other. If that fails they move as they did before.
func (s *settler) readColumns(ctx context.Context, jobs []job) {
	if s.layout.dead == nil || !slices.ContainsFunc(jobs, func(j job) bool { return s.event(&j) == eventDeadLetter }) {
		return
	}
	m := &s.movement
	select {
	case m.turn <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-m.turn }()
	if time.Since(m.last) < moveLooks*s.queue.db.Poll {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, movePatience)
	defer cancel()
	l, err := s.queue.layout(ctx, s.reg)
	if err == nil {
		l.Use = s.layout.Use
		server, _ := l.d.(Server)
		made := &builder{texts: &texts{}, l: l, server: server, source: s.source}
		if made.settles(eventDeadLetter, nil); made.err == nil {
			m.texts.Store(made.texts)
		}
		err = made.err
	}
	var config *settle.ConfigError
	if errors.As(err, &config) && !config.MayPass { // such as a column that the dead table lacks
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: err})
	}
	m.last = time.Now()
}
