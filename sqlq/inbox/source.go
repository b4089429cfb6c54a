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
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file is the registration: the inbox is looked at before the source is opened.

// Handle subscribes a handler to a source, with deduplication. Ack commits the handler's writes
// together with the message's mark, and the message is acknowledged after that. Any other outcome
// rolls back. A message that is already marked is acknowledged without running the handler. Run
// fails if the table cannot guarantee this.
//
// If a message is delivered to several workers or processes concurrently, one runs the handler and
// the others wait for its result.
//
// While the database is unavailable, messages wait in their workers and spend no attempt.
// Options.Timeout starts with the handler. After a deadlock or serialization failure, the handler
// runs again for the same delivery.
//
// Each worker holds a connection of the application's pool. SQLite has one writer, so handlers run
// one at a time, block all other writes, and need Options.Timeout.
//
// A queue in the same database needs no inbox: use HandleTx of the database package.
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
		return settle.Depth{}, fmt.Errorf("%s: the source does not report its depth: %w", s.Name(), errors.ErrUnsupported)
	}
	return source.Depth(ctx, deadLetter)
}

// reserve takes the connections that a registration's handlers keep, or returns why no table could serve it.
func (b *Box[T]) reserve(r settle.Registration) (leave func() error, err error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	if b.db.OneWriter && r.Timeout == 0 {
		return nil, b.store.Reject("Timeout", "it is not set, and a handler that hangs would block every other writer indefinitely", "set Options.Timeout")
	}
	return b.native.HandlerRoom().Reserve(b.store.Source, "Workers", fmt.Sprintf("each of %d handlers holds a connection", r.Workers), ", or lower Workers", r.Workers)
}

// ready returns why the table cannot serve, and tells of what is weaker than it should be.
func (b *Box[T]) ready(ctx context.Context, r settle.Registration) error {
	pool, err := b.db.CheckPool(ctx, b.store.Source)
	if err != nil {
		return err
	}
	t, err := b.open(ctx)
	if err != nil {
		return err
	}
	for _, weak := range slices.Concat(pool, t.weak, schema.Cuts(t.cuts, b.store.Source, r.Timeout)) {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: weak})
	}
	return nil
}
