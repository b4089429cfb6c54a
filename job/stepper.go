package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// stepper holds the steps of one execution. Only the holder of the job's lease can write the column,
// so the stepper reads it once and then writes its own copy.
type stepper struct {
	execution *execution
	column    steplog.Store

	turn   chan struct{} // holds a token while one goroutine reads or writes the column
	head   string        // of the stored column; guarded by turn
	broken error         // why log may differ from the column, or nil; guarded by turn

	mu      sync.Mutex  // guards the fields below, and the marked fields of stepCall
	log     steplog.Log // as stored; its Seed is empty until it is loaded
	names   stepNames
	calls   map[*stepCall]bool           // those that have not returned
	running map[goroutineID]*runningStep // the innermost function that each goroutine is in
	stopped error                        // why no further step starts: a sleep, a failed write or errNameRace
	sleeps  sleepState
}

// stepCall is one call of Step, Loop, Sleep or a transactional variant.
type stepCall struct {
	stepper   *stepper
	name      string        // as the handler gave it
	entry     steplog.Entry // its At is zero until it is stored
	outer     *runningStep  // the function that made the call, or nil
	goroutine goroutineID

	// The following fields are guarded by the stepper's mutex.
	children    int            // nested calls that have not returned
	nested      []string       // the stored names of the finished steps in its current function
	interrupted bool           // a nested call has returned the error of a sleep
	unstored    bool           // its function has begun outside a transaction, and the result is not stored
	cancellable bool           // of a sleep: cancelling its context ends it
	cancelled   bool           // of a sleep: the handler has cancelled it
	unfinished  map[string]int // of a loop: the last iteration in which each name began but did not finish
}

// runningStep is one run of a step's function, or one iteration of a loop.
type runningStep struct {
	call   *stepCall
	entry  steplog.Entry // as it was when the function began, without its values
	seed   string
	inTx   bool
	result []byte // the job's result, if this step or loop has set it; guarded by the stepper's mutex
}

type runningStepKey struct{}

var errNested = settle.Permanent(errors.New("it is inside StepTx or LoopTx, whose rollback could not undo it; call it before or after that step"))

// stepperOf returns the loaded stepper of the execution that ctx descends from.
func stepperOf(ctx context.Context) (*stepper, error) {
	x, err := executionOf(ctx)
	if err != nil {
		return nil, err
	}
	if x.inTx {
		return nil, settle.Permanent(steplog.ErrInTransaction)
	}
	if x.steps.Load() == nil {
		column := x.native.(steplog.Source).StepStore()
		if column == nil {
			return nil, fmt.Errorf("%w: its table has no Steps column; set Table.Steps, and apply the table's migrations", ErrNoRecord)
		}
		x.steps.CompareAndSwap(nil, &stepper{
			execution: x,
			column:    column,
			turn:      make(chan struct{}, 1),
			calls:     map[*stepCall]bool{},
			running:   map[goroutineID]*runningStep{},
		})
	}
	s := x.steps.Load()
	return s, s.load(ctx)
}

// beginStep reserves a name and finds its entry. The caller must end the call.
func beginStep(ctx context.Context, name, kind string) (*stepCall, error) {
	c, err := newCall(ctx, name, kind)
	if err != nil {
		err = stepError(name, err)
		noteFailure(ctx, nil, err)
	}
	return c, err
}

func newCall(ctx context.Context, name, kind string) (*stepCall, error) {
	if name == "" || len(name) > maxName || !utf8.ValidString(name) {
		return nil, settle.Permanent(fmt.Errorf("the name is invalid; use 1 to %d bytes of UTF-8 text", maxName))
	}
	s, err := stepperOf(ctx)
	if err != nil {
		return nil, err
	}
	goroutine, err := currentGoroutine()
	if err != nil {
		return nil, err
	}
	c := &stepCall{stepper: s, name: name, goroutine: goroutine}
	s.mu.Lock()
	defer s.mu.Unlock()
	c.outer = s.enclosing(ctx, goroutine)
	if c.outer != nil && c.outer.inTx {
		return nil, errNested
	}
	if s.stopped != nil && (kind != steplog.Sleep || !s.sleeps.admits(c.goroutine)) {
		c.interrupt()
		return nil, s.stopped
	}
	if err := s.names.reserve(s.log, c, kind); err != nil {
		if errors.Is(err, errNameRace) {
			s.stopped = stepError(name, err)
			c.interrupt()
		}
		return nil, err
	}
	s.calls[c] = true
	if c.outer != nil {
		c.outer.call.children++
	}
	s.sleeps.noteActivity(c.goroutine)
	return c, nil
}

// enclosing returns the function that goroutine g is in, or nil. The caller holds the stepper's mutex.
func (s *stepper) enclosing(ctx context.Context, g goroutineID) *runningStep {
	// The goroutine comes first, because a function may pass on the handler's context instead of its own.
	passed, _ := ctx.Value(runningStepKey{}).(*runningStep)
	return cmp.Or(s.running[g], passed)
}

// end ends the call, which returns err. If the step has not finished, the handler may try it again.
func (c *stepCall) end(ctx context.Context, finished bool, err error) {
	if !finished {
		noteFailure(ctx, c, cmp.Or(err, stepError(c.name, errStepPanicked)))
	}
	s := c.stepper
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.calls, c)
	c.entry.Value, c.entry.Result = nil, nil // the stepper may keep c until the handler returns
	s.sleeps.noteActivity(c.goroutine)
	names := append(c.nested, c.entry.Name)
	if !finished {
		s.names.release(names)
	}
	if c.outer == nil {
		return
	}
	parent := c.outer.call
	parent.children--
	if finished {
		parent.nested = append(parent.nested, names...)
		c.finishTry()
	}
}

// proceed returns an error if the step's function must not start.
func (c *stepCall) proceed(ctx context.Context) error {
	ended := ctxtime.Err(ctx)
	s := c.stepper
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped != nil {
		c.interrupt()
	}
	if ended != nil {
		return ended
	}
	return s.stopped
}

// interrupt records that the call returns early because the stepper has stopped. The steps around it
// are then unfinished, whatever their functions return. The caller holds the stepper's mutex.
func (c *stepCall) interrupt() {
	c.stepper.sleeps.noteStopped(c.goroutine)
	for r := c.outer; r != nil; r = r.call.outer {
		r.call.interrupted = true
	}
}

// run calls fn as the step's function. It returns the job's result, if the step or loop has set it.
func (c *stepCall) run(ctx context.Context, inTx bool, fn func(context.Context) error) (result []byte, err error) {
	s := c.stepper
	s.mu.Lock()
	running := &runningStep{call: c, entry: c.entry, seed: s.log.Seed, inTx: inTx, result: c.entry.Result}
	running.entry.Value, running.entry.Result = nil, nil
	c.unstored = !inTx
	before := s.running[c.goroutine]
	s.running[c.goroutine] = running
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if before == nil {
			delete(s.running, c.goroutine)
		} else {
			s.running[c.goroutine] = before
		}
		if err == nil && c.interrupted {
			err = s.stopped
		}
		result = running.result
	}()
	return nil, fn(context.WithValue(ctx, runningStepKey{}, running))
}

// advance records that the result of the step's function is stored as entry.
func (c *stepCall) advance(entry steplog.Entry) {
	s := c.stepper
	s.mu.Lock()
	defer s.mu.Unlock()
	c.entry = entry
	c.unstored = false
	s.sleeps.forgetFailures(c)
	if entry.Kind == steplog.Loop {
		c.nested = nil
	}
	if !s.sleeps.wake.IsZero() { // the step outlasted a concurrent Sleep, and its successors are due
		s.sleeps.wake = time.Now()
	}
}
