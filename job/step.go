package job

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/steplog"
)

var (
	// ErrDuplicateStep reports that one run of a handler used a step's name twice.
	ErrDuplicateStep = errors.New("the name was already used in this run of the handler")

	// ErrStepChanged reports that a stored step does not fit the code: its value does not decode, or
	// the name now belongs to another kind of step.
	ErrStepChanged = errors.New("the stored step does not fit the code")
)

// Step calls fn and stores its result in the job's record before it returns. When the handler runs
// again, after a retry, a [Sleep], a crash or a redrive, Step returns the stored result and does not
// call fn. ctx must descend from the context of a [Router]'s handler.
//
// If fn fails, nothing is stored and Step returns its error, wrapped. If the process stops between
// fn and the store, fn runs again; pass [IdempotencyKey] to other services so that they can detect
// that. A result is stored even if ctx has ended meanwhile. Results are stored as JSON, and Step
// returns the decoded value on the first run too.
//
// Steps are matched by name, so their order may change. They may be nested and may run
// concurrently. A name can be used again in the same run only after its step has failed.
//
// [ErrDuplicateStep], [ErrStepChanged], [ErrTooLarge], an invalid name and a result that cannot be
// encoded are marked with [settle.Permanent]. Without a record the error is [ErrNoRecord], and
// after a lost lease it matches [settle.ErrLeaseLost]. Once a write to the database has failed,
// every later step of that run fails too.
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
// Each iteration costs one write and has its own [IdempotencyKey]. Loop stops when ctx ends. In
// other respects it is like [Step].
func Loop[C any](ctx context.Context, name string, start C, fn func(ctx context.Context, cursor C) (next C, more bool, err error)) (C, error) {
	return iterate(ctx, name, steplog.Loop, start, runThenStore, func(ctx context.Context, _ any, cursor C) (C, bool, error) {
		return fn(ctx, cursor)
	})
}

// Sleep suspends the job until d after the first call with this name, and then returns nil. Until
// then it returns an error that wraps a [*settle.SnoozeError], which the handler must return. The
// job is snoozed, so it frees its worker and spends no attempt, and the handler later runs again
// from the start. The end of the sleep is stored like a [Step], and Sleep has the same errors.
//
// After Sleep has returned that error, no further step starts, and the router snoozes the job
// whatever the handler returns.
func Sleep(ctx context.Context, name string, d time.Duration) (err error) {
	s, entry, err := beginStep(ctx, name, steplog.Sleep)
	if err != nil {
		return stepError(name, err)
	}
	if entry.At.IsZero() {
		entry.At = time.Now().UTC()
		entry.Until = entry.At.Add(d)
		if err := s.store(ctx, entry); err != nil {
			return stepError(name, err)
		}
	}
	if time.Until(entry.Until) <= 0 {
		return nil
	}
	return s.suspend(entry)
}

// IdempotencyKey returns a key for the step or loop iteration whose function received ctx. The key
// is the same each time that the function runs for this job, also after a redrive, and differs for
// every other step and job. It has 32 hexadecimal digits.
//
// IdempotencyKey panics outside a step's function, because an empty key would silently turn off the
// deduplication that the caller relies on.
func IdempotencyKey(ctx context.Context) string {
	running, ok := ctx.Value(runningStepKey{}).(runningStep)
	if !ok {
		panic("job: IdempotencyKey was called outside a step; pass the context that the step's function receives")
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %s", running.seed, running.iteration, running.name))
	return hex.EncodeToString(sum[:16])
}

// runningStep identifies the step whose function has a context.
type runningStep struct {
	seed, name string
	iteration  int
}

type runningStepKey struct{}

// stepWork calls a step's function and returns the entry to store. tx is nil outside a transaction.
type stepWork func(ctx context.Context, tx any) (steplog.Entry, error)

// stepRunner calls work once and stores its entry.
type stepRunner func(ctx context.Context, s *stepper, work stepWork) error

func runThenStore(ctx context.Context, s *stepper, work stepWork) error {
	entry, err := work(ctx, nil)
	if err != nil {
		return err
	}
	return s.store(ctx, entry)
}

// iterate runs a loop from its stored cursor to its end. A step is a loop of one iteration.
func iterate[V any](ctx context.Context, name, kind string, value V, run stepRunner, fn func(context.Context, any, V) (V, bool, error)) (V, error) {
	s, entry, err := beginStep(ctx, name, kind)
	if err != nil {
		return value, stepError(name, err)
	}
	finished := false
	defer func() {
		if !finished { // also after a panic
			s.releaseName(name)
		}
	}()
	for {
		if !entry.At.IsZero() {
			if value, err = decode[V](entry.Value); err != nil {
				return value, stepError(name, settle.Permanent(fmt.Errorf("%w: %w; restore the type, or rename the step to run it again", ErrStepChanged, err)))
			}
			if finished = !entry.More; finished {
				return value, nil
			}
		}
		seed, err := s.proceed(ctx)
		if err != nil {
			return value, stepError(name, err)
		}
		running := context.WithValue(ctx, runningStepKey{}, runningStep{seed, name, entry.Iterations})
		err = run(running, s, func(ctx context.Context, tx any) (steplog.Entry, error) {
			next, more, err := fn(ctx, tx, value)
			if err != nil {
				return entry, err
			}
			if entry.Value, err = json.Marshal(next); err != nil {
				return entry, settle.Permanent(fmt.Errorf("cannot encode %T as JSON: %w", next, err))
			}
			entry.At = time.Now().UTC()
			entry.More = more
			if kind == steplog.Loop {
				entry.Iterations++
			}
			return entry, nil
		})
		if err != nil {
			return value, stepError(name, err)
		}
	}
}

func stepError(name string, err error) error { return fmt.Errorf("job: step %.255q: %w", name, err) }
