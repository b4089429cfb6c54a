package job

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/steplog"
)

// storeTimeout bounds a write of the steps, which continues after the handler's context has ended.
const storeTimeout = 30 * time.Second

// stepper holds the steps of one execution. Only the holder of the job's lease can write the column,
// so the stepper reads it once and then writes its own copy.
type stepper struct {
	column steplog.Store
	turn   chan struct{} // holds a token while one goroutine reads or writes the column

	mu      sync.Mutex      // guards the fields below
	log     steplog.Log     // as stored; its Seed is empty until it is loaded
	names   map[string]bool // the steps that are running or have finished in this execution
	stopped error           // why no further step starts: a sleep or a failed write
	unsure  bool            // a write failed, so log may differ from the column
	wake    time.Time       // the end of the sleep that suspends the job, or zero
}

// beginStep reserves a name and returns its entry. The entry's At is zero if it is not stored.
func beginStep(ctx context.Context, name, kind string) (*stepper, steplog.Entry, error) {
	entry := steplog.Entry{Name: name, Kind: kind}
	x, err := executionOf(ctx)
	switch {
	case err != nil:
		return nil, entry, err
	case name == "" || len(name) > maxName || !utf8.ValidString(name):
		return nil, entry, settle.Permanent(fmt.Errorf("the name is invalid; use 1 to %d bytes of UTF-8 text", maxName))
	case ctx.Value(stepTxKey{}) != nil:
		return nil, entry, errNested
	case x.steps.Load() == nil:
		column := x.native.(steplog.Source).StepStore()
		if column == nil {
			return nil, entry, fmt.Errorf("%w: its table has no Steps column; set Table.Steps, and apply the table's migrations", ErrNoRecord)
		}
		x.steps.CompareAndSwap(nil, &stepper{column: column, turn: make(chan struct{}, 1), names: map[string]bool{}})
	}
	s := x.steps.Load()
	if err := s.load(ctx); err != nil {
		return nil, entry, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	stored, found := s.log.Find(name)
	switch {
	case s.stopped != nil:
		return nil, entry, s.stopped
	case s.names[name]:
		return nil, entry, settle.Permanent(fmt.Errorf("%w; give each step its own name, for example with the item's id", ErrDuplicateStep))
	case found && stored.Kind != kind:
		return nil, entry, settle.Permanent(fmt.Errorf("%w: it is a %s, not a %s; rename the step", ErrStepChanged, stored.Kind, kind))
	case found:
		entry = stored
	}
	s.names[name] = true
	return s, entry, nil
}

// releaseName lets the handler try a failed step again.
func (s *stepper) releaseName(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.names, name)
}

// load reads the column once. It stores the seed of the idempotency keys before any step can use one.
func (s *stepper) load(ctx context.Context) error {
	if s.current().Seed != "" {
		return nil
	}
	if err := s.takeTurn(ctx); err != nil {
		return err
	}
	defer s.endTurn()
	if seed, err := s.proceed(ctx); seed != "" || err != nil {
		return err
	}
	column, err := s.column.Load(ctx)
	if err != nil {
		return fmt.Errorf("reading the stored steps: %w", err)
	}
	log, err := steplog.Parse(column)
	switch {
	case err != nil:
		return settle.Permanent(fmt.Errorf("%w: %w; repair the column, or set it to NULL to run every step again", ErrStepChanged, err))
	case log.Seed == "":
		log.Seed = rand.Text()
		return s.write(ctx, log, s.storeAlone)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.log = log
	return nil
}

func (s *stepper) current() steplog.Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log
}

// proceed returns the seed, and an error if no step's function may start.
func (s *stepper) proceed(ctx context.Context) (seed string, err error) {
	if err := contextError(ctx); err != nil {
		return "", err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Seed, s.stopped
}

func (s *stepper) takeTurn(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for another step of the job: %w", contextError(ctx))
	}
}

func (s *stepper) endTurn() { <-s.turn }

// store stores an entry in a transaction of its own, even if ctx has ended.
func (s *stepper) store(ctx context.Context, entry steplog.Entry) error {
	waiting, cancel := ctxtime.Outlive(context.WithoutCancel(ctx), ctx, storeTimeout)
	defer cancel()
	if err := s.takeTurn(waiting); err != nil {
		return err
	}
	defer s.endTurn()
	return s.write(ctx, s.current().With(entry), s.storeAlone)
}

func (s *stepper) storeAlone(ctx context.Context, column []byte) error {
	return s.column.Replace(ctx, nil, column)
}

// write replaces the stored log by calling commit. The caller has the turn.
//
// A write that fails may still have committed. A later write would erase its step, which would then
// run twice, so the first failure ends all writes of this execution.
func (s *stepper) write(ctx context.Context, log steplog.Log, commit func(context.Context, []byte) error) error {
	s.mu.Lock()
	unsure := s.unsure
	stopped := s.stopped
	s.mu.Unlock()
	if unsure {
		return stopped
	}
	column, err := json.Marshal(log)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer cancel()
	err = commit(ctx, column)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == nil:
		s.log = log
		return nil
	case errors.Is(err, ErrTooLarge): // nothing was sent
		return settle.Permanent(fmt.Errorf("the job's steps together: %w", err))
	}
	s.unsure = true
	s.stopped = fmt.Errorf("an earlier step could not be stored: %w", err)
	return fmt.Errorf("storing it: %w", err)
}

// suspend makes the router snooze the job until the end of a sleep, and returns the error for the
// handler.
func (s *stepper) suspend(sleep steplog.Entry) error {
	err := fmt.Errorf("job: step %q %s: %w", sleep.Name, sleep.Status(), &settle.SnoozeError{Delay: time.Until(sleep.Until)})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped == nil {
		s.stopped = err
	}
	if s.wake.IsZero() {
		s.wake = sleep.Until
	}
	return err
}

func (s *stepper) wakeTime() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wake
}
