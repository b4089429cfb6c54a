package engine

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
)

// core is what all parts of a session know: the queue, its statements and how they run, and the rows in work.
type core struct {
	queue         *Queue
	source        string
	reg           settle.Registration
	layout        *Layout
	texts         *texts
	fixed         values   // what every statement of the session may name, but for the time
	transactional bool     // handlers have transactions
	filtered      bool     // the database may hide rows from it, which was told
	rules         rules    // of the form
	grave         queueKey // where dead letters lie; zero: there are none
	holder        holder
	run           runner
	conns         DB // has the connections that are kept for deliveries
	shared        *Shared
	work          work
	floor         floor
	levels        knownLevels
	quarantine    *quarantine // of this queue in this process
	movement      movement    // of dead letters to another table
	listener      *listener   // for requests to cancel what is in work; nil: the form needs none

	epoch   time.Time      // times since the session began count from here
	expired atomic.Int64   // when keys that are over were last deleted, as a time since then
	stopped chan struct{}  // closed when intake has ended
	atEnd   []func() error // give back what the session holds on the database, the last first
}

const (
	callTimeout = 30 * time.Second // of what a session asks the database for by itself
	callGrace   = 2 * time.Second  // for it to end once nobody waits for it any more
)

// patient returns the context of a call to the database under ctx: its end does
// not break off the call at once, which would cost the connection, and with it what
// the call has claimed already; but nor does the call go on for ever.
func (s *core) patient(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.queue.db.OneWriter {
		return ctx, func() {}
	}
	return ctxtime.Detach(ctx, callTimeout, callGrace)
}

// bound returns the context that a statement runs under. If there is one
// writer that is none: what a statement is part of commits or rolls back as a whole, and the
// database bounds how long it waits for a lock.
func (s *core) bound(ctx context.Context) context.Context { return s.queue.db.bound(ctx) }

// values returns what every statement of the session may name, as of now.
func (s *core) values() values {
	vs := s.fixed
	vs.now, vs.levels = time.Now().UnixMicro(), s.levels.list.Load()
	return vs
}

// valuesOf returns what a statement about r may name.
func (s *core) valuesOf(r *row) values {
	vs := s.values()
	vs.id, vs.attempt, vs.token = r.id, r.attempt, r.token
	return vs
}

// end gives back what the session holds on the database.
func (s *core) end() error {
	var errs []error
	for _, giveBack := range slices.Backward(s.atEnd) {
		errs = append(errs, giveBack())
	}
	return errors.Join(errs...)
}

// handlerSettings are the steps that make a transaction what a handler expects.
func (s *core) handlerSettings() []Step {
	if !s.transactional {
		return nil
	}
	return s.queue.db.Dialect.HandlerSettings()
}
