package app

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/job"
)

// Failure describes a failed attempt for [Config].OnFailure.
type Failure struct {
	// Delivery is the message, with its ID, Type and Attempt. Its Place method returns the queue.
	Delivery *settle.Delivery
	// Err is the handler's error, a [*settle.PanicError], or the reason why a successful attempt could
	// not be committed or acknowledged. For a message that was dead-lettered without running, it is the
	// cause, such as [settle.ErrCrashed]. It is never nil.
	Err error
	// Stack is the stack trace of a panic, and nil for any other failure.
	Stack []byte
	// DeadLettered reports that the message will not be retried. It has moved to its dead-letter queue,
	// or [settle.NoDeadLetter] has discarded it.
	DeadLettered bool
}

var errNoCause = errors.New("settle: the handler failed without an error")

func newFailure(d *settle.Delivery, err error) Failure {
	f := Failure{Delivery: d, Err: cmp.Or(err, errNoCause)}
	if p, ok := errors.AsType[*settle.PanicError](err); ok {
		f.Stack = p.Stack
	}
	return f
}

var failureLogLimits = throttle.Limits{Interval: 10 * time.Second, MaxKeys: 1000}

// failureObserver logs failed attempts, and passes them to the reporter.
type failureObserver struct {
	reporter *reporter // nil without Config.OnFailure
	logged   throttle.Keyed
}

// Received implements settle.Observer.
func (*failureObserver) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Noticed implements settle.Observer.
func (*failureObserver) Noticed(settle.Notice) {}

var _ hook.RetryObserver[*settle.Delivery] = (*failureObserver)(nil)

// Retrying implements [hook.RetryObserver].
func (o *failureObserver) Retrying(ctx context.Context, d *settle.Delivery, cause error, delay time.Duration) {
	f := newFailure(d, cause)
	if f.Stack == nil { // the runtime warns of panics
		o.log(ctx, f, delay)
	}
	if o.reporter != nil {
		o.reporter.add(ctx, f)
	}
}

// Settled implements settle.Observer. It reports the failures that are not retries, which the runtime logs.
func (o *failureObserver) Settled(ctx context.Context, s settle.Settled) {
	if o.reporter == nil {
		return
	}
	switch s.Verdict.Action {
	case settle.ActionDeadLetter:
		f := newFailure(s.Delivery, s.Verdict.Cause)
		f.DeadLettered = s.Err == nil
		o.reporter.add(ctx, f)
	case settle.ActionAck, settle.ActionEvent:
		if s.Err != nil && !errors.Is(s.Err, settle.ErrSessionLost) { // an outage is not the message's failure
			o.reporter.add(ctx, newFailure(s.Delivery, s.Err))
		}
	case settle.ActionRelease:
		if f := newFailure(s.Delivery, s.Verdict.Cause); f.Stack != nil { // it panicked after a shutdown had cancelled it
			o.reporter.add(ctx, f)
		}
	}
}

// log logs a retry, throttled per job type. Other messages are throttled per queue, because their
// Type can be any text.
func (o *failureObserver) log(ctx context.Context, f Failure, delay time.Duration) {
	key := f.Delivery.Type
	if !job.Defined(key) {
		key = f.Delivery.Place().ControlName()
	}
	total, allowed := o.logged.Add(key, 1, failureLogLimits)
	if !allowed {
		return
	}
	f.Delivery.Logger().InfoContext(ctx, "attempt failed",
		"error", f.Err, "retry_in", delay.Round(time.Millisecond).String(), "total_failures", total)
}
