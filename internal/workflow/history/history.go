// Package history decides what the steps, loops and waits of one run of a handler return, and what the
// run stores. Its aim is that every run of a job takes the same path: whatever a handler has acted on is
// stored before the next step starts.
//
// A [History] does no I/O, starts no goroutine and reads no clock. Package job reports each call of the
// handler, runs the functions and applies the writes. A step, for example, goes through these methods:
//
//	History.Enter     may the call begin in its branch?              branch.go
//	Call.Reserve      under which name, and is its result stored?    names.go
//	Call.Open, Close  its function runs                              function.go
//	History.Prepare   what must be written, and where?               write.go, ledger.go
//	History.Adopt     the write has committed
//	Call.End          the call returns to the handler                branch.go
//
// All methods are safe for concurrent use, but only one write may be between Prepare and Adopt.
package history

import (
	"cmp"
	"fmt"
	"sync"

	"github.com/settlemq/settle/internal/format/steplog"
)

// History is the state of one run. Only the holder of the job's lease can write its steps, so a run reads
// them once, and then keeps its own copy current.
type History struct {
	// KeepsAttempts is set before the first call if the queue does not reset this job's attempts after progress.
	KeepsAttempts bool

	run        steplog.Run
	startsOnce bool

	mu     sync.Mutex // guards the fields below, and those of all branches and calls
	stored ledger
	names  names
	root   Branch
	clock  int // counts the beginnings and ends of calls

	running  map[*function]bool // the functions of steps and loops that have not returned
	unstored int                // the calls whose function has begun outside a transaction, and that are not stored
	awaited  map[string]*Call   // the latest call that has waited for each signal
	ended    map[string]*Ended  // the calls of children that have returned but are not final, by name

	fatal      error // a misuse that dead-letters the job, because the next run may not detect it
	halted     error // why no further call may begin: a write has failed, or has found the job cancelled
	unwritable bool  // the stored steps may differ from this copy, so running steps cannot be stored either
	ownFailure bool  // a call has failed with an error of settle, not of the handler's code

	progressed bool   // this run has stored a new result
	closed     bool   // the handler has returned, so progressed no longer changes
	postponed  string // the name of the first call that a wait has refused
}

// New returns the history of a run. startsOnce reports that the job's attempt limit is 1.
func New(run steplog.Run, startsOnce bool) *History {
	return &History{run: run, startsOnce: startsOnce, running: map[*function]bool{}, awaited: map[string]*Call{}, ended: map[string]*Ended{}}
}

// Stored is what a run has read before its first step.
type Stored struct {
	Head string // of the column
	Log  steplog.Log
	Rows [][]byte

	// Readable is the newest format that all live workers read. A job gets a newer one only if it cannot
	// continue otherwise.
	Readable int
	// NoRows says why the job cannot get rows, or is nil.
	NoRows error
}

// Load sets the stored steps. It must precede [Call.Reserve] and [History.Prepare].
func (h *History) Load(s Stored) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.stored.load(s); err != nil {
		return err
	}
	h.names = newNames(&h.stored)
	return nil
}

// Version returns the job's version, once the steps are loaded.
func (h *History) Version() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(h.stored.header.Version, 1)
}

// Fail refuses all further calls with err, and fails the run with it whatever its handler returns.
func (h *History) Fail(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.halted = cmp.Or(h.halted, err)
	h.ownFailure = true
	h.root.failures = append(h.root.failures, &failure{err: err, stops: true, skipped: true})
}

// Root returns the branch of the handler.
func (h *History) Root() *Branch { return &h.root }

// Halt refuses all further calls with err. Running steps can still be stored.
func (h *History) Halt(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.halted = err
}

// WriteFailed ends all steps of the run, because only the next one can read whether the write committed.
func (h *History) WriteFailed(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.unwritable = true
	h.halted = fmt.Errorf("an earlier step could not be stored: %w", err)
}

// Abort refuses all further calls with err, and dead-letters the job whatever its handler returns.
func (h *History) Abort(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.fatal = cmp.Or(h.fatal, err)
}

// Progressed reports whether the run has stored a new result, iteration or final failure.
func (h *History) Progressed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.progressed
}

// HasSteps reports whether the job has stored a step, an iteration or a wait in any run.
func (h *History) HasSteps() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.stored.hasSteps
}

// MayRestart reports whether the job may run again from the start after a shutdown. A job that starts only
// once may if it has stored a step, and no step's function would run twice.
func (h *History) MayRestart() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mayRestart()
}

func (h *History) mayRestart() bool { return !h.startsOnce || h.unstored == 0 && h.stored.hasSteps }

// waitingRun returns the number of this run as the job's row has it after a snooze.
func (h *History) waitingRun() steplog.Run {
	if h.progressed && !h.startsOnce && !h.KeepsAttempts {
		return steplog.Run{Attempt: 1, Snoozes: h.run.Snoozes}
	}
	return h.run
}

// Verdict is the end of a run.
type Verdict struct {
	// Fatal dead-letters the job, if it is set.
	Fatal error
	// Err replaces the handler's result, if it is set.
	Err error
	// Wait is set if the job waits, whatever the handler has returned.
	Wait *Wait
	// Postponed is the name of the first call that a wait has refused, or empty.
	Postponed string
	// Change must be stored before the job is settled. It may be empty.
	Change Change
}

// Close ends the run. err is the handler's result, and completes reports that it would complete the job.
func (h *History) Close(err error, completes bool) Verdict {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	v := Verdict{Fatal: h.fatal, Postponed: h.postponed}
	instead, waits := h.root.result(err)
	switch {
	case v.Fatal != nil:
	case waits:
		v.Wait = h.root.wait
		v.Change = h.suspension(v.Wait)
	case instead != nil:
		v.Err = instead
	case completes:
		// The results of the other calls are never read again, so storing them would be wasted.
		v.Change.Final = h.finals(h.root.passed, func(e *Ended) bool { return len(e.Failed) > 0 })
	}
	return v
}

// suspension returns the write that lets a signal or the last child wake the job. It also makes the calls
// final whose children have all succeeded, so that later runs need not read those again.
func (h *History) suspension(w *Wait) Change {
	change := Change{Final: h.finals(h.root.passed, func(e *Ended) bool { return len(e.Failed) == 0 })}
	for _, name := range w.entries {
		if e, found := h.current(name); found && e.WaitsAfter != h.waitingRun() {
			e.WaitsAfter = h.waitingRun()
			change.Put = append(change.Put, e)
		}
	}
	return change
}
