package job

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
)

var (
	// ErrSignalTooLate reports that a job cannot receive a signal, because it has ended or its wait has timed out.
	ErrSignalTooLate = steplog.ErrTooLate
	// ErrSignalConflict reports that a job was already sent a signal with a different value.
	ErrSignalConflict = steplog.ErrConflict
)

// Signal is an event with a value of type T that a job can wait for, such as an approval. Create it with
// [DefineSignal], and pass it to [Router.Use] in the workers. It is safe for concurrent use.
//
// A job receives each signal once. For an event that repeats, use a [Mailbox].
type Signal[T any] struct{ topic[T] }

// DefineSignal declares a signal whose values are encoded as JSON, in at most 64 KiB. The name is stored, so keep it
// stable. DefineSignal panics if the name or a JSON tag of T is invalid; call it in a package-level variable.
func DefineSignal[T any](name string) *Signal[T] {
	return &Signal[T]{newTopic[T]("DefineSignal", steplog.Topic{Name: name})}
}

// For returns one round of the signal, for a job that waits for it repeatedly. Each round is a separate signal, so a
// repeated value cannot end the next round. The sender and the job must name the same round, in at most 100 bytes.
func (s *Signal[T]) For(round string) *Signal[T] {
	return &Signal[T]{topic[T]{steplog.Topic{Name: s.Name(), Round: round}}}
}

// Send sends a value to the job with the given id, which comes from Enqueue, Find or [RowID]. to is any queue of the
// job's table, or the result of its In method; the signal is then sent if that transaction commits.
//
// If Send returns nil, the job receives the signal, or the signal becomes a dead letter with the reason. That includes
// a signal that the job never reads. A signal may precede its wait, and is kept while the job is dead or cancelled.
//
// Repeating an equal value does nothing. Send returns sqlq.ErrNotFound for an unknown job, a permanent
// [ErrSignalConflict] for a different value, and a permanent [ErrSignalTooLate] if the job has ended or its wait has
// timed out. A transaction stays usable after these errors.
func (s *Signal[T]) Send(ctx context.Context, to settle.Publisher, id string, value T) error {
	return s.send(ctx, workflow.Sender{To: to}, id, value)
}

// Await waits for the signal, and returns its value. received is false if the timeout has passed, and the job then
// accepts the signal no more. Later runs get the same result. See [First] for the timeout and the errors.
//
// Await is a wait like [Sleep], so return its error. Its step has the signal's name, and awaiting one signal or round
// twice is an [ErrDuplicateStep], also in different iterations of a [Loop].
func (s *Signal[T]) Await(ctx context.Context, timeout time.Duration) (value T, received bool, err error) {
	return s.receive(ctx, s.of.Entry(), steplog.Await, timeout)
}

// topic is what a [Signal] and a [Mailbox] have in common.
type topic[T any] struct{ of steplog.Topic }

// newTopic panics if the topic is invalid. definer names the function that declares it.
func newTopic[T any](definer string, of steplog.Topic) topic[T] {
	if err := errors.Join(workflow.Signal{Name: of.Name}.Check(), jsonvalue.CheckTags(reflect.TypeFor[T]())); err != nil {
		panic(&settle.ConfigError{Source: fmt.Sprintf("signal %q", of.Name), Setting: definer, Reason: err.Error(), Fix: "correct the definition"})
	}
	return topic[T]{of}
}

// Name returns the name that the definition was given.
func (t topic[T]) Name() string { return t.of.Name }

// Into returns a case of [First]. If this case is the earliest, First sets *target to its value, and otherwise to nil.
func (t topic[T]) Into(target **T) Case {
	if target == nil {
		return Case{}
	}
	return Case{topic: t.of, receiver: t.receiver(), set: func(e *steplog.Entry) error {
		*target = nil
		if e == nil {
			return nil
		}
		value, err := valueOf[T](*e)
		if err == nil {
			*target = &value
		}
		return err
	}}
}

// receive is [First] with this case alone.
func (t topic[T]) receive(ctx context.Context, name, kind string, timeout time.Duration) (value T, received bool, err error) {
	var got *T
	if err = first(ctx, name, kind, timeout, []Case{t.Into(&got)}); got != nil {
		value = *got
	}
	return value, got != nil, err
}

func (t topic[T]) send(ctx context.Context, from workflow.Sender, id string, value T) error {
	encoded, err := jsonvalue.Marshal(value)
	if err = settle.Permanent(err); err == nil {
		from.Receiver = new(t.receiver())
		err = from.Send(ctx, workflow.Signal{Name: t.of.Name, Round: t.of.Round, Mailbox: t.of.Mailbox, Job: id, Value: encoded})
	}
	if err != nil {
		return fmt.Errorf("job: sending %q to job %.100q: %w", t.of.Name, id, err)
	}
	return nil
}

func (t topic[T]) receiver() workflow.Receiver {
	return workflow.Receiver{Name: t.of.Name, Mailbox: t.of.Mailbox, Type: reflect.TypeFor[T]()}
}

func (t topic[T]) key() awaitableKey { return signalKey(t.receiver()) }

func (t topic[T]) serve(host workflow.Host) { host.Accept(t.receiver()) }
