package job

import (
	"context"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow/history"
)

var (
	// ErrDuplicateStep reports that one run of a handler used a step's name twice, other than in
	// different iterations of loops. Concurrent loops cannot share a name either.
	ErrDuplicateStep = history.ErrDuplicateStep

	// ErrStepChanged reports that a stored step does not fit the code: its value does not decode, or
	// the name now belongs to another kind of step.
	ErrStepChanged = history.ErrStepChanged

	// ErrOverlap reports that a wait, a [Loop] or [Parallel] was called concurrently with another call that has the
	// same context. It dead-letters the job, whatever the handler returns.
	ErrOverlap = history.ErrOverlap
)

// Step calls fn and stores its result in the job's record before it returns. When the handler runs
// again, after a retry, a [Sleep], a crash or a redrive, Step returns the stored result and does not
// call fn. ctx must descend from the context of a [Router]'s handler. In a transactional or inbox
// handler, whose rollback could not undo a step, Step returns a permanent [errors.ErrUnsupported].
//
// If fn fails, nothing is stored and Step returns its error, wrapped. If the process stops between
// fn and the store, fn runs again; pass [IdempotencyKey] to other services so that they can detect
// that. A result is stored even if ctx has ended meanwhile. Results are stored as JSON, and Step
// returns the decoded value on the first run too.
//
// If JSON loses a part of the result, such as an unexported field, the step counts as finished. In this
// and every later run, Step returns the rest of the result with a permanent [ErrDataLoss]. Only a step
// whose R has been changed to struct{} then succeeds.
//
// Steps are matched by name, so their order may change. They may be nested and may run
// concurrently. A name can be used again in the same run only after its step has failed. While
// the first call is still running, as after a timeout helper has abandoned it, a second call returns an
// [ErrDuplicateStep] that is not permanent, so that the job is retried.
//
// While its worker shuts down, Step does not start fn. It returns the error of a wait that is already
// due, so that another worker continues the job; see [Sleep].
//
// A failed step runs again in the next run, and may then succeed. It therefore stops its context: later calls
// with that context run nothing, and return an error that wraps the failure, until the failed step has been called
// again and has succeeded. If the handler then returns nil, the job gets the step's error. To continue after a
// failure, use [Try]. To collect the errors of several steps, use [Parallel].
//
// A new result is progress, from which the job's attempts and its backoff count again. The settings
// [MaxAttempts], [Timeout] and [Backoff] limit the step further. MaxAttempts counts the starts of fn, so 1
// means one start. A failure of the last start is permanent. If a crash, a shutdown or the end of ctx
// interrupts that start, its effect is unknown, and the job is dead-lettered with [settle.ErrInterrupted].
// A resume or a redrive renews the count.
//
// Any other [ErrDuplicateStep], [ErrStepChanged], [ErrTooLarge], an invalid name and a type that JSON
// cannot encode are marked with [settle.Permanent]. Without a record the error is [ErrNoRecord], and
// after a lost lease it matches [settle.ErrLeaseLost]. While the lease lasts, Step waits for a
// database that is unavailable or rejects logins. Once a write has failed, every later step of that run
// fails too.
func Step[R any](ctx context.Context, name string, fn func(ctx context.Context) (R, error), settings ...Setting) (R, error) {
	var zero R
	return iterate(ctx, newCall(name, steplog.Step, settings), zero, runThenStore, asIteration(fn))
}

// asIteration returns the function of a step as that of a loop with one iteration.
func asIteration[R any](fn func(context.Context) (R, error)) stepFunc[R] {
	return func(ctx context.Context, _ any, _ R) (R, bool, error) {
		result, err := fn(ctx)
		return result, false, err
	}
}

// Loop calls fn with a cursor, first start and then each next, until more is false. It stores the
// cursor after each iteration, so a handler that runs again continues at the iteration that was
// interrupted. It returns the last stored cursor, also with an error. Once the loop has finished,
// fn is not called again.
//
// Each iteration costs one write, and has its own [IdempotencyKey] and its own names for nested steps.
// Do not retry a failed step in the next iteration, where it has another key; Loop logs a warning.
// When an iteration finishes, the results of its steps are dropped. Each distinct name keeps a short mark.
//
// A cursor without exported fields is a permanent error, and one of which JSON loses a part ends the loop
// with [ErrDataLoss]. Loop stops when ctx ends. It must not overlap another call with the same context, so fn
// must use the context that it receives; see [ErrOverlap]. In other respects Loop is like [Step].
func Loop[C any](ctx context.Context, name string, start C, fn func(ctx context.Context, cursor C) (next C, more bool, err error)) (C, error) {
	return iterate(ctx, newCall(name, steplog.Loop, nil), start, runThenStore, func(ctx context.Context, _ any, cursor C) (C, bool, error) {
		return fn(ctx, cursor)
	})
}

// IdempotencyKey returns a key for the step or loop iteration whose function received ctx. The key
// is the same each time that the function runs for this job, also after a redrive or a restore of the
// database, and differs for every other step and job. It has 32 hexadecimal digits.
//
// The key does not include the table's schema. If one SQL statement enqueues equal jobs in several schemas,
// put the tenant into their arguments, or those with equal ids share their keys.
//
// IdempotencyKey panics outside a step's function, because an empty key would silently turn off the
// deduplication that the caller relies on.
func IdempotencyKey(ctx context.Context) string {
	b, _ := ctx.Value(branchKey{}).(*history.Branch)
	key := b.IdempotencyKey()
	if key == "" {
		panic("job: IdempotencyKey was called outside a step; pass the context that the step's function receives")
	}
	return key
}
