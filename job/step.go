package job

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/format/steplog"
)

var (
	// ErrDuplicateStep reports that one run of a handler used a step's name twice, other than in
	// different iterations of loops. Concurrent loops cannot share a name either.
	ErrDuplicateStep = errors.New("the name was already used in this run of the handler")

	// ErrStepChanged reports that a stored step does not fit the code: its value does not decode, or
	// the name now belongs to another kind of step.
	ErrStepChanged = errors.New("the stored step does not fit the code")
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
// A failure is not stored, so a failed step runs again in the next run. To branch on a failure,
// return it as part of the result.
//
// Any other [ErrDuplicateStep], [ErrStepChanged], [ErrTooLarge], an invalid name and a type that JSON
// cannot encode are marked with [settle.Permanent]. Without a record the error is [ErrNoRecord], and
// after a lost lease it matches [settle.ErrLeaseLost]. While the lease lasts, Step waits for a
// database that is unavailable or rejects logins. Once a write has failed, every later step of that run
// fails too.
func Step[R any](ctx context.Context, name string, fn func(ctx context.Context) (R, error)) (R, error) {
	var zero R
	return iterate(ctx, name, steplog.Step, zero, runThenStore, func(ctx context.Context, _ any, _ R) (R, bool, error) {
		result, err := fn(ctx)
		return result, false, err
	})
}

// Loop calls fn with a cursor, first start and then each next, until more is false. It stores the
// cursor after each iteration, so a handler that runs again continues at the iteration that was
// interrupted. It returns the last stored cursor, also with an error. Once the loop has finished,
// fn is not called again.
//
// Each iteration costs one write, and has its own [IdempotencyKey] and its own names for nested steps.
// Do not retry a failed step in the next iteration, where it has another key; Loop logs a warning.
// When an iteration finishes, the results of its steps are dropped. Each distinct name stays in the job's
// record, and counts towards [ErrTooLarge].
//
// A cursor without exported fields is a permanent error, and one of which JSON loses a part ends the loop
// with [ErrDataLoss]. Loop stops when ctx ends. It must not overlap another call with the same context, so fn
// must use the context that it receives; see [ErrOverlap]. In other respects Loop is like [Step].
func Loop[C any](ctx context.Context, name string, start C, fn func(ctx context.Context, cursor C) (next C, more bool, err error)) (C, error) {
	return iterate(ctx, name, steplog.Loop, start, runThenStore, func(ctx context.Context, _ any, cursor C) (C, bool, error) {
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
	b, _ := ctx.Value(branchKey{}).(*branch)
	if b == nil || b.step == nil {
		panic("job: IdempotencyKey was called outside a step; pass the context that the step's function receives")
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %s", b.step.seed, b.step.entry.Iterations, b.step.entry.Name))
	return hex.EncodeToString(sum[:16])
}

// stepWork calls a step's function and returns the entry to store. tx is nil outside a transaction.
type stepWork func(ctx context.Context, tx any) (steplog.Entry, error)

// stepRunner calls work, stores its entry, and returns that entry.
type stepRunner func(ctx context.Context, s *stepper, work stepWork) (steplog.Entry, error)

func runThenStore(ctx context.Context, s *stepper, work stepWork) (steplog.Entry, error) {
	entry, err := work(ctx, nil)
	if err == nil {
		err = s.store(ctx, &entry)
	}
	return entry, err
}

// stepFunc is the function of any kind of step or loop.
type stepFunc[V any] func(ctx context.Context, tx any, cursor V) (next V, more bool, err error)

// iterate runs a loop from its stored cursor to its end. A step is a loop of one iteration.
func iterate[V any](ctx context.Context, name, kind string, value V, run stepRunner, fn stepFunc[V]) (_ V, err error) {
	c, err := beginStep(ctx, name, kind)
	if err != nil {
		return value, err
	}
	finished := false
	defer func() { c.end(ctx, finished, err) }() // also after a panic
	if c.beginTry() {
		c.warnOfNewKey()
	}
	if c.entry.At.IsZero() || c.entry.More {
		if err := checkType(reflect.TypeFor[V](), kind == steplog.Loop); err != nil {
			return value, stepError(name, err)
		}
	}
	if c.entry.Result != nil {
		if err := c.stepper.setResult(c.entry.Result); err != nil {
			return value, stepError(name, settle.Permanent(err))
		}
	}
	for {
		if !c.entry.At.IsZero() {
			value, err = valueOf[V](c.entry)
			finished = !c.entry.More && !errors.Is(err, ErrStepChanged)
			if err != nil {
				return value, stepError(name, err)
			}
			if finished {
				return value, nil
			}
		}
		if err := iterateOnce(ctx, c, value, run, fn); err != nil {
			return value, stepError(name, err)
		}
	}
}

// iterateOnce runs and stores one iteration.
func iterateOnce[V any](ctx context.Context, c *stepCall, cursor V, run stepRunner, fn stepFunc[V]) error {
	encoded := c.entry.Value
	if c.entry.Kind == steplog.Loop && encoded == nil {
		if start, err := jsonvalue.Marshal(cursor); err == nil { // it is never stored, so it may be a value like +Inf
			encoded = start
		}
	}
	if err := c.storeOwner(ctx); err != nil {
		return err
	}
	if err := c.proceed(ctx); err != nil {
		return err
	}
	repeated := false
	stored, err := run(ctx, c.stepper, func(ctx context.Context, tx any) (entry steplog.Entry, err error) {
		entry = c.entry
		if repeated && encoded != nil { // the call that was rolled back may have modified the cursor
			if cursor, err = decode[V](encoded); err != nil {
				return entry, err
			}
		}
		repeated = true
		var next V
		entry.Result, err = c.run(ctx, tx != nil, func(ctx context.Context) (err error) {
			next, entry.More, err = fn(ctx, tx, cursor)
			return err
		})
		if err != nil {
			return entry, err
		}
		entry.At = time.Now().UTC()
		if entry.Kind == steplog.Loop {
			entry.Iterations++
		}
		err = setValue(&entry, next, tx != nil)
		return entry, err
	})
	if err == nil {
		c.advance(stored)
	}
	return err
}

func stepError(name string, err error) error { return fmt.Errorf("job: step %.255q: %w", name, err) }
