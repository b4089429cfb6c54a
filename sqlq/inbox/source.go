package inbox

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the registration: the inbox is looked at before the source is opened.

// Handle registers a handler that writes in a transaction of the inbox's database, on a source of any kind. An Ack commits what it
// wrote together with the mark of the message, and only then is the message acknowledged. All else undoes what it wrote.
// A message that is marked is acknowledged without its handler. Run refuses a table that cannot keep that.
//
// Of several deliveries of one message at once, in whatever processes, one goes to its handler and the others wait for its end.
//
// While the database is away messages wait for it, in their workers, and spend no attempt; Options.Timeout begins with the handler.
// If the database ends a transaction by itself, after a deadlock, the handler is called again for the same delivery.
//
// Each worker takes a connection of the pool for transactions of your own. In SQLite, which has one writer, handlers go one at a time, and Timeout must be set: all else that
// writes waits for them, also what a handler publishes by another way than its transaction. Who has the queue in the
// same database needs no inbox: see HandleTx in the database's package.
func (b *Box[T]) Handle(rt *settle.Runtime, source settle.Source, handler Handler[T], o settle.Options) *settle.Subscription {
	if v := reflect.ValueOf(source); handler == nil || !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		return rt.Handle(source, nil, o) // Run says which
	}
	w := &work[T]{Box: b, handler: handler, timeout: max(o.Timeout, 0), state: new(state)}
	s := &guarded{Source: source, box: b, timeout: w.timeout, state: w.state}
	o.Timeout = min(o.Timeout, 0) // the runtime refuses what is negative
	if dead, ok := source.(deadletter.Source); ok {
		return rt.Handle(&guardedDead{s, dead}, w.handle, o)
	}
	return rt.Handle(s, w.handle, o)
}

// guarded is a source that is not opened before the inbox is ready.
type guarded struct {
	settle.Source
	box interface {
		reserve(settle.Registration) (leave func() error, err error) // without I/O
		ready(context.Context, settle.Registration) error
		purgeByTime(context.Context) (stop func())
	}
	timeout time.Duration // of the handler, which the runtime does not know
	state   *state
}

// guardedDead is one that shows its dead letters.
type guardedDead struct {
	*guarded
	dead deadletter.Source
}

// DeadLetters implements [deadletter.Source].
func (s *guardedDead) DeadLetters(name string) deadletter.Queue { return s.dead.DeadLetters(name) }

// Check implements [settle.Source].
func (s *guarded) Check(r settle.Registration) error {
	r.Timeout = s.timeout
	leave, err := s.box.reserve(r)
	if err == nil {
		err = leave()
	}
	return errors.Join(err, s.Source.Check(r))
}

// Open implements [settle.Source].
func (s *guarded) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	r.Timeout = s.timeout
	leave, err := s.box.reserve(r)
	if err != nil {
		return nil, err
	}
	var c settle.Consumer
	if err = s.box.ready(ctx, r); err == nil {
		c, err = s.Source.Open(ctx, r)
	}
	if err != nil {
		return nil, errors.Join(err, leave())
	}
	s.state.notify.Store(&r.Notify)
	stopPurging := s.box.purgeByTime(ctx)
	return &seated{c, func() error {
		stopPurging()
		s.state.notify.CompareAndSwap(&r.Notify, nil)
		return leave()
	}}, nil
}

// seated is a consumer whose handlers have their connections reserved.
type seated struct {
	settle.Consumer
	leave func() error
}

// Close implements [settle.Consumer]. The connections are free before the source is closed, which may hang.
func (s *seated) Close(ctx context.Context) error {
	return errors.Join(s.leave(), s.Consumer.Close(ctx))
}

// Server implements [settle.ServerSource].
func (s *guarded) Server() settle.Server {
	if source, ok := s.Source.(settle.ServerSource); ok {
		return source.Server()
	}
	return settle.Server{}
}

// Depth implements [settle.DepthSource].
func (s *guarded) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	source, ok := s.Source.(settle.DepthSource)
	if !ok {
		return settle.Depth{}, fmt.Errorf("%s: it does not tell its depth: %w", s.Name(), errors.ErrUnsupported)
	}
	return source.Depth(ctx, deadLetter)
}

// reserve takes the connections that a registration's handlers keep, or returns why no table could serve it.
func (b *Box[T]) reserve(r settle.Registration) (leave func() error, err error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	if b.db.OneWriter && r.Timeout == 0 {
		return nil, b.refuse("Timeout", "a handler with a transaction keeps every other writer waiting, and one that hangs would for ever", "set it")
	}
	return b.native.HandlerRoom().Reserve(b.name, "Workers", fmt.Sprintf("each of %d handlers keeps a connection", r.Workers), ", or lower Workers", r.Workers)
}

// ready returns why the table cannot serve, and tells of what is weaker than it should be.
func (b *Box[T]) ready(ctx context.Context, r settle.Registration) error {
	t, err := b.open(ctx)
	if err != nil {
		return err
	}
	for _, weak := range slices.Concat(t.weak, engine.Cuts(t.cuts, b.name, r.Timeout)) {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: weak})
	}
	return nil
}
