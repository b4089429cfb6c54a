package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// stepper holds the steps of one execution. Only the holder of the job's lease can write the column,
// so the stepper reads it once and then writes its own copy.
type stepper struct {
	execution *execution
	queue     steplog.Store

	turn   chan struct{} // holds a token while one goroutine reads or writes the column
	loaded atomic.Bool   // the column is read, and its seed is stored

	mu      sync.Mutex      // guards the fields below, all branches, and the marked fields of stepCall
	column  *steplog.Column // nil until it is loaded; changing it also takes the turn
	names   stepNames
	root    branch                // of the handler
	running map[*runningStep]bool // the functions of steps and loops that have not returned
	clock   int                   // counts the beginnings and ends of calls
	wake    time.Time             // the earliest end of a wait that has stopped a branch, or zero

	fatal      error // a misuse that dead-letters the job, because the next run may not detect it
	halted     error // why no further call may begin: a write has failed, or has found the job cancelled
	unwritable bool  // the stored column may differ from this copy, so running steps cannot be stored either

	failed    *stepCall // the latest step that has failed and not succeeded since, or nil
	postponed string    // the name of the first call that a stopped branch has refused
	cutShort  bool      // the handler's context was cancelled during a step, as in a shutdown
	unstored  int       // the calls whose function has begun outside a transaction, and whose result is not stored
}

// stepCall is one call of a step, a loop, a wait or Parallel.
type stepCall struct {
	stepper    *stepper
	name       string        // as the handler gave it
	entry      steplog.Entry // its At is zero until it is stored
	branch     *branch       // that of the call's context
	isParallel bool

	// The following fields are guarded by the stepper's mutex.
	began, ended int            // by the stepper's clock; ended is 0 until the call returns
	nested       []string       // the stored names of the finished steps in its current function
	waits        bool           // it has stopped its branch
	unstored     bool           // it is counted in stepper.unstored
	err          error          // why it has failed
	unfinished   map[string]int // of a loop: the last iteration in which each name began but did not finish
}

// runningStep is one run of a step's function, or one iteration of a loop.
type runningStep struct {
	call   *stepCall
	entry  steplog.Entry // as it was when the function began, without its values
	seed   string
	inTx   bool
	result []byte // the job's result, if it was set while the function ran; guarded by the stepper's mutex
}

// outer returns the innermost function of a step or loop around the call, or nil.
func (c *stepCall) outer() *runningStep { return c.branch.step }

var (
	errNested         = settle.Permanent(errors.New("it is inside StepTx or LoopTx, whose rollback could not undo it; call it before or after that step"))
	errFunctionExited = errors.New("its function panicked or exited its goroutine")
)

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
		queue := x.native.(steplog.Source).StepStore()
		if queue == nil {
			return nil, fmt.Errorf("%w: its table has no Steps column; set Table.Steps, and apply the table's migrations", ErrNoRecord)
		}
		x.steps.CompareAndSwap(nil, &stepper{execution: x, queue: queue, turn: make(chan struct{}, 1), running: map[*runningStep]bool{}})
	}
	s := x.steps.Load()
	return s, s.load(ctx)
}

// beginStep reserves a name and finds its entry. The caller must end the call.
func beginStep(ctx context.Context, name, kind string) (*stepCall, error) {
	if name == "" || len(name) > maxName || !utf8.ValidString(name) {
		return nil, stepError(name, settle.Permanent(fmt.Errorf("the name is invalid; use 1 to %d bytes of UTF-8 text", maxName)))
	}
	s, err := stepperOf(ctx)
	if err != nil {
		return nil, stepError(name, err)
	}
	c := &stepCall{stepper: s, name: name, branch: s.branchOf(ctx)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.enter(c, kind != steplog.Step); err != nil {
		return nil, stepError(name, err)
	}
	if err := s.names.reserve(s.column, c, kind); err != nil {
		s.leave(c)
		if errors.Is(err, errNameRace) {
			s.fatal = stepError(name, err)
		}
		return nil, stepError(name, err)
	}
	return c, nil
}

// end ends the call, which returns err. If the step has not finished, the handler may try it again.
func (c *stepCall) end(ctx context.Context, finished bool, err error) {
	s := c.stepper
	cutShort := !finished && errors.Is(s.execution.Err(), context.Canceled) && (errors.Is(ctx.Err(), context.Canceled) || errors.Is(err, context.Canceled))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leave(c)
	c.entry.Value, c.entry.Result = nil, nil // the stepper may keep c until the handler returns
	names := append(c.nested, c.entry.Name)
	if finished {
		if s.failed != nil && s.failed.entry.Name == c.entry.Name {
			s.failed = nil
		}
		if outer := c.outer(); outer != nil {
			outer.call.nested = append(outer.call.nested, names...)
			c.finishTry()
		}
		return
	}
	s.names.release(s.column, names)
	if !c.waits {
		c.err = cmp.Or(err, stepError(c.name, errFunctionExited))
		s.failed = c
		s.cutShort = s.cutShort || cutShort
	}
}

// proceed returns an error if the step's function must not start.
func (c *stepCall) proceed(ctx context.Context) error {
	if err := ctxtime.Err(ctx); err != nil {
		return err
	}
	s := c.stepper
	s.mu.Lock()
	defer s.mu.Unlock()
	// A drain may abort a step, so another worker runs it instead. While a function is running, new steps may be
	// its own, and refusing them would waste its work.
	if len(s.running) == 0 && hook.IsDraining(s.execution) && s.mayRestart() {
		return c.stopLocked("is left to the next worker", time.Now())
	}
	return cmp.Or(s.fatal, s.halted)
}

// run calls fn as the step's function. It returns the job's result, if that was set while the step or loop ran.
func (c *stepCall) run(ctx context.Context, inTx bool, fn func(context.Context) error) (result []byte, err error) {
	s := c.stepper
	s.mu.Lock()
	running := &runningStep{call: c, entry: c.entry, seed: s.column.Seed(), inTx: inTx, result: c.entry.Result}
	running.entry.Value, running.entry.Result = nil, nil
	s.running[running] = true
	c.setUnstored(!inTx)
	s.mu.Unlock()
	inner := &branch{opener: c, step: running}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.running, running)
		err = c.join(inner, err)
		result = running.result
	}()
	return nil, fn(context.WithValue(ctx, branchKey{}, inner))
}

// advance records that the result of the step's function is stored as entry.
func (c *stepCall) advance(entry steplog.Entry) {
	c.stepper.mu.Lock()
	defer c.stepper.mu.Unlock()
	c.entry = entry
	c.setUnstored(false)
	if entry.Kind == steplog.Loop {
		c.nested = nil
	}
}

// setUnstored changes c.unstored. The caller holds the stepper's mutex.
func (c *stepCall) setUnstored(unstored bool) {
	switch {
	case unstored && !c.unstored:
		c.stepper.unstored++
	case !unstored && c.unstored:
		c.stepper.unstored--
	}
	c.unstored = unstored
}
