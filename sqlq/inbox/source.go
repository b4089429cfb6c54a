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
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file wraps the source, so that the inbox is checked before the source opens.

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
//
// A handler that retries with a deadlock or serialization error as its cause runs up to five times per
// attempt. On PostgreSQL, an Ack after a failed statement counts as a failure, so use a savepoint
// for statements that may fail.
//
// An id is unusable if it contains a NUL byte, exceeds 255 characters on MySQL or about 2,600 bytes
// on PostgreSQL, or differs from a stored id only by trailing spaces on MySQL.
func (b *Box[T]) Handle(rt *settle.Runtime, source settle.Source, handler Handler[T], o settle.Options) *settle.Subscription {
	if v := reflect.ValueOf(source); handler == nil || !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		return rt.Handle(source, nil, o) // Run reports the nil argument
	}
	w := &registration[T]{Box: b, handler: handler, routes: hook.RoutesOf(handler), timeout: max(o.Timeout, 0), status: new(waitStatus)}
	s := &checkedSource{Source: source, Routes: w.routes, box: b, timeout: w.timeout, status: w.status}
	o.Timeout = min(o.Timeout, 0) // a negative value remains, for the runtime to reject
	if dead, ok := source.(deadletter.Source); ok {
		return rt.Handle(&checkedDeadLetterSource{s, dead}, w.handle, o)
	}
	return rt.Handle(s, w.handle, o)
}

// checkedSource wraps a subscription's source. It opens the source only after the inbox has passed its
// checks.
type checkedSource struct {
	settle.Source
	hook.Routes
	box interface {
		reserve(settle.Registration) (leave func() error, err error) // without I/O
		ready(context.Context, settle.Registration, settle.Place) (leave func(), err error)
		purgeByTime(context.Context) (stop func())
	}
	timeout time.Duration // the handler's timeout, which Handle hides from the runtime
	status  *waitStatus
}

// checkedDeadLetterSource is a checkedSource whose source also provides dead letters.
type checkedDeadLetterSource struct {
	*checkedSource
	dead deadletter.Source
}

// DeadLetters implements [deadletter.Source].
func (s *checkedDeadLetterSource) DeadLetters(name string) deadletter.Queue {
	return s.dead.DeadLetters(name)
}

// DefaultDeadLetter implements [settle.DefaultDeadLetterSource].
func (s *checkedSource) DefaultDeadLetter() string {
	if own, ok := s.Source.(settle.DefaultDeadLetterSource); ok {
		return own.DefaultDeadLetter()
	}
	return ""
}

// FallbackDeadLetter implements [settle.FallbackDeadLetterSource].
func (s *checkedSource) FallbackDeadLetter() string {
	if own, ok := s.Source.(settle.FallbackDeadLetterSource); ok {
		return own.FallbackDeadLetter()
	}
	return ""
}

// Check implements [settle.Source].
func (s *checkedSource) Check(r settle.Registration) error {
	r.Timeout = s.timeout
	release, err := s.box.reserve(r)
	if err == nil {
		err = release()
	}
	return errors.Join(err, s.Source.Check(r))
}

// Open implements [settle.Source].
func (s *checkedSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	r.Timeout = s.timeout
	release, err := s.box.reserve(r)
	if err != nil {
		return nil, err
	}
	leave, err := s.box.ready(ctx, r, s.Place())
	if err != nil {
		return nil, errors.Join(err, release())
	}
	c, err := s.Source.Open(ctx, r)
	if err != nil {
		leave()
		return nil, errors.Join(err, release())
	}
	s.status.notify.Store(&r.Notify)
	stopPurging := s.box.purgeByTime(ctx)
	return &reservedConsumer{c, func() error {
		stopPurging()
		leave()
		s.status.notify.CompareAndSwap(&r.Notify, nil)
		return release()
	}}, nil
}

// reservedConsumer wraps the consumer of one session, and releases its reserved connections on Close.
type reservedConsumer struct {
	settle.Consumer
	release func() error
}

// Close implements [settle.Consumer]. It releases the connections first, because closing the source
// may hang.
func (s *reservedConsumer) Close(ctx context.Context) error {
	return errors.Join(s.release(), s.Consumer.Close(ctx))
}

// Unwrap returns the wrapped source; see [settle.PartitionSource].
func (s *checkedSource) Unwrap() settle.Source { return s.Source }

// Server implements [settle.ServerSource].
func (s *checkedSource) Server() settle.Server {
	if source, ok := s.Source.(settle.ServerSource); ok {
		return source.Server()
	}
	return settle.Server{}
}

// Depth implements [settle.DepthSource].
func (s *checkedSource) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	source, ok := s.Source.(settle.DepthSource)
	if !ok {
		return settle.Depth{}, fmt.Errorf("%s: the source does not report its depth: %w", s.Name(), errors.ErrUnsupported)
	}
	return source.Depth(ctx, deadLetter)
}

// reserve validates a registration and reserves a connection for each of its workers.
func (b *Box[T]) reserve(r settle.Registration) (release func() error, err error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	if b.db.OneWriter && r.Timeout == 0 {
		return nil, b.store.Reject("Timeout", "it is not set, and a handler that hangs would block every other writer indefinitely", "set Options.Timeout")
	}
	return b.native.HandlerRoom().Reserve(b.store.Source, "Workers", fmt.Sprintf("each of %d handlers holds a connection", r.Workers), ", or lower Workers", r.Workers)
}

// ready checks the pool and the table, and reports weakened guarantees to the runtime. The inbox serves the
// queue until leave is called.
func (b *Box[T]) ready(ctx context.Context, r settle.Registration, queue settle.Place) (leave func(), err error) {
	logs.Inherit(ctx, b.o.Logger)
	pool := b.store.PoolWarnings(ctx)
	t, err := b.open(ctx)
	if err != nil {
		return nil, err
	}
	if err := b.db.Isolation.Check(ctx); err != nil {
		return nil, b.db.Dialect.Explain(b.store.Source, err)
	}
	longest := r.Timeout
	if longest > 0 {
		longest = max(longest, r.JobTimeout)
	}
	for _, weak := range slices.Concat(pool, t.weak, schema.Cuts(t.cuts, b.store.Source, longest)) {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: weak})
	}
	return b.use(t, queue, true)
}
