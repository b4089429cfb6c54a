package job

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/internal/workflow/history"
)

// ErrSignalTooLate reports that a job cannot receive a signal, because it has ended or its wait has timed out.
var ErrSignalTooLate = steplog.ErrTooLate

// Signal is an event with a value of type T that a job can wait for, such as an approval. Create it with
// [DefineSignal], and pass it to [Router.Use] in the workers. It is safe for concurrent use.
//
// A job receives each signal once: the first value wins, and later ones have no effect.
type Signal[T any] struct{ name, round string }

// DefineSignal declares a signal whose values are encoded as JSON, in at most 64 KiB. The name is stored, so keep it
// stable. DefineSignal panics if the name or a JSON tag of T is invalid; call it in a package-level variable.
func DefineSignal[T any](name string) *Signal[T] {
	if err := errors.Join(workflow.Signal{Name: name}.Check(), jsonvalue.CheckTags(reflect.TypeFor[T]())); err != nil {
		panic(&settle.ConfigError{Source: fmt.Sprintf("signal %q", name), Setting: "DefineSignal", Reason: err.Error(), Fix: "correct the definition"})
	}
	return &Signal[T]{name: name}
}

// Name returns the name of the signal.
func (s *Signal[T]) Name() string { return s.name }

// For returns one round of the signal, for a job that waits for it repeatedly. Each round is a separate signal, so a
// repeated value cannot end the next round. The sender and the job must name the same round, in at most 100 bytes.
func (s *Signal[T]) For(round string) *Signal[T] { return &Signal[T]{name: s.name, round: round} }

// Send sends a value to the job with the given id, which is the id that Enqueue returned. to is any queue of the
// job's table, or the result of its In method; the signal is then sent if that transaction commits.
//
// The job keeps a signal that arrives before its wait, or while it is dead or cancelled. If the job already has a
// value, Send does nothing. It returns sqlq.ErrNotFound for an unknown job, and a permanent [ErrSignalTooLate] if the
// job has ended or its wait has timed out. If that happens just after Send, the signal becomes a dead letter.
func (s *Signal[T]) Send(ctx context.Context, to settle.Publisher, id string, value T) error {
	encoded, err := jsonvalue.Marshal(value)
	if err = settle.Permanent(err); err == nil {
		err = workflow.Signal{Name: s.name, Round: s.round, Job: id, Value: encoded}.Send(ctx, to)
	}
	if err != nil {
		return fmt.Errorf("job: sending signal %q to job %.100q: %w", s.name, id, err)
	}
	return nil
}

// pendingSignalPause is how long a job waits at most for a signal that was sent, but is not delivered yet.
const pendingSignalPause = time.Second

// Await waits for the signal, and returns its value. received is false if the timeout has passed, which counts from
// the first call. A signal that was committed before the timeout is always received. Later runs get the same result.
//
// Await is a wait like [Sleep], so return its error. Its step has the signal's name, and awaiting one signal or round
// twice is an [ErrDuplicateStep], also in different iterations of a [Loop]. Await returns a permanent
// [errors.ErrUnsupported] unless the job is in the table of an app.
func (s *Signal[T]) Await(ctx context.Context, timeout time.Duration) (value T, received bool, err error) {
	signal := workflow.Signal{Name: s.name, Round: s.round}
	err = wait(ctx, signal.Entry(), steplog.Await, func(ctx context.Context, c *stepCall) error {
		job, err := c.stepper.execution.workflowFor(s)
		if err = cmp.Or(signal.Check(), err); err != nil {
			return err
		}
		entry, err := c.awaitSignal(ctx, job, signal, timeout)
		if err != nil || entry.TimedOut {
			return err
		}
		value, err = valueOf[T](entry)
		received = err == nil
		return err
	})
	return value, received, err
}

// awaitSignal returns the stored entry of a wait that is over.
func (c *stepCall) awaitSignal(ctx context.Context, job workflow.Job, signal workflow.Signal, timeout time.Duration) (steplog.Entry, error) {
	entry := c.Entry
	isNew := entry.At.IsZero()
	if isNew {
		entry.At = time.Now().UTC()
		entry.Until = entry.At.Add(timeout)
	}
	if !entry.IsOpenAwait() && !isNew {
		return entry, nil
	}
	why, until := entry.Status(), entry.Until
	if entry.IsOpenAwait() && time.Until(until) <= 0 {
		// No signal is delivered while the job runs. One that was committed in time is therefore in the
		// column, or pending.
		var pending bool
		err := c.stepper.retry(ctx, func(ctx context.Context) (err error) {
			pending, err = job.SignalPending(ctx, signal.Name, signal.Round)
			return err
		})
		if err != nil {
			return entry, err
		}
		entry.TimedOut = !pending
		why, until = "waits for the delivery of its signal", time.Now().Add(pendingSignalPause)
	}
	if !entry.IsOpenAwait() {
		return entry, c.store(ctx, history.Storing(entry))
	}
	if isNew {
		if err := c.store(ctx, history.Storing(c.stepper.Waiting(entry))); err != nil {
			return entry, err
		}
	}
	return entry, c.waitUntil(why, until, entry.Name)
}

func (s *Signal[T]) key() awaitableKey { return awaitableKey{name: s.name, isSignal: true} }

func (s *Signal[T]) serve(host workflow.Host) {
	host.Accept(s.name, func(d *settle.Delivery) (json.RawMessage, error) {
		var value T
		err := jsonvalue.Unmarshal(d.Body, d.ContentEncoding, &value)
		if err == nil && workflow.SignalOf(s.name, d).Strict {
			decoder := json.NewDecoder(bytes.NewReader(d.Body))
			decoder.DisallowUnknownFields()
			err = decoder.Decode(new(T))
		}
		if err != nil {
			return nil, fmt.Errorf("cannot decode the signal into %T: %w", value, err)
		}
		return jsonvalue.Marshal(value)
	})
}
