package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/internal/workflow/history"
)

// stepper connects the history of one execution, which decides, to the database and the clock.
type stepper struct {
	*history.History
	execution *execution
	queue     steplog.Store
	began     time.Time

	turn     chan struct{} // holds a token while one goroutine reads or writes the stored steps
	loaded   atomic.Bool   // the steps are read, and their seed is stored
	cutShort atomic.Bool   // the handler's context was cancelled during a step, as in a shutdown
	openTx   atomic.Pointer[openTx]

	receiving sync.Mutex // held by a wait from reading the job's signals until it has stored one

	childrenMu sync.Mutex           // guards batches, and is held while they are read
	batches    map[string]readBatch // by their ids; nil until the first is read
}

// stepCall is one call of a step, a loop, a wait or Parallel.
type stepCall struct {
	history.Call
	stepper *stepper
	limits  policy         // the step's own
	ending  history.Ending // Broken until the call knows better

	// A wait runs no function, so its first write can make the earlier calls final that have only succeeded.
	isWait  bool
	carried []*history.Ended // those calls, until they are stored
}

// branchKey is the context key of a [*history.Branch]. The handler's context has none.
type branchKey struct{}

var errFunctionExited = errors.New("its function panicked or exited its goroutine")

// stepperOf returns the stepper of the execution that ctx descends from.
func stepperOf(ctx context.Context) (*stepper, error) {
	x, err := executionOf(ctx)
	if err != nil {
		return nil, err
	}
	if x.inTx {
		return nil, settle.Permanent(steplog.ErrInTransaction)
	}
	if x.steps.Load() == nil {
		queue := x.native.(steplog.Source).StepStore()
		if queue == nil {
			return nil, fmt.Errorf("%w: its table has no Steps column; set Table.Steps, and apply the table's migrations", ErrNoRecord)
		}
		h := history.New(steplog.Run{Attempt: x.delivery.Attempt, Snoozes: x.delivery.Snoozes}, x.startsOnce)
		h.KeepsAttempts = record.KeepsAttempts(x.native)
		x.steps.CompareAndSwap(nil, &stepper{
			History: h, execution: x, queue: queue, began: time.Now(), turn: make(chan struct{}, 1),
		})
	}
	return x.steps.Load(), nil
}

// enter begins the call in the branch of ctx. After a nil result, the caller must end the call.
func (c *stepCall) enter(ctx context.Context) (err error) {
	if c.stepper, err = stepperOf(ctx); err != nil {
		return err
	}
	b, _ := ctx.Value(branchKey{}).(*history.Branch)
	if b == nil {
		b = c.stepper.Root()
	}
	return c.stepper.Enter(b, &c.Call)
}

// prepare loads the history, and stores the outcomes of the children that the handler has gone past.
func (c *stepCall) prepare(ctx context.Context) error {
	if err := c.stepper.load(ctx); err != nil {
		return err
	}
	passed := c.Passed()
	c.carried = passed.Final
	if c.isWait && !passed.HasFailures() {
		return nil
	}
	return c.storeCarried(ctx)
}

// storeCarried makes the earlier calls final, unless a write of this call has done so.
func (c *stepCall) storeCarried(ctx context.Context) error {
	if len(c.carried) == 0 {
		return nil
	}
	return c.store(ctx, history.Change{})
}

// withCarried returns a change that also makes the earlier calls final.
func (c *stepCall) withCarried(change history.Change) history.Change {
	change.Final = slices.Concat(c.carried, change.Final)
	return change
}

// do makes a named call. body runs once the call has its entry, and sets c.ending.
func (c *stepCall) do(ctx context.Context, body func() error) (err error) {
	if err := c.enter(ctx); err != nil {
		return stepError(c.Name, err)
	}
	err = errFunctionExited
	defer func() { // also after a panic
		if err != nil && !c.Waits() && !isFinalFailure(err) {
			err = stepError(c.Name, err)
		}
		x := c.stepper.execution
		if c.ending != history.Finished && errors.Is(x.Err(), context.Canceled) && (errors.Is(ctx.Err(), context.Canceled) || errors.Is(err, context.Canceled)) {
			c.stepper.cutShort.Store(true)
		}
		c.End(c.ending, err)
	}()
	if c.Name == "" || len(c.Name) > maxName || !utf8.ValidString(c.Name) {
		return settle.Permanent(fmt.Errorf("the name is invalid; use 1 to %d bytes of UTF-8 text", maxName))
	}
	if err := c.prepare(ctx); err != nil {
		return err
	}
	if err := c.Reserve(); err != nil {
		return err
	}
	return body()
}

// store stores a change.
func (c *stepCall) store(ctx context.Context, change history.Change) error {
	return c.stored(c.stepper.store(ctx, c.withCarried(change)))
}

// stored records the result of a write, and returns the call's error. If a child that the handler has seen fail runs
// again, the call waits instead, and the next run sees that child.
func (c *stepCall) stored(err error) error {
	if err == nil {
		c.carried = nil
	}
	if errors.Is(err, workflow.ErrChildRevived) {
		return c.waitUntil("follows a child job that runs again", time.Now())
	}
	return err
}

// waitUntil stops the call's branch, and returns the error of that wait.
func (c *stepCall) waitUntil(why string, until time.Time, entries ...string) error {
	return c.Wait(why, time.Now(), until, entries...)
}

func stepError(name string, err error) error { return fmt.Errorf("job: step %.255q: %w", name, err) }
