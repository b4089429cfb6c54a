package jobtest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// Runner delivers one job repeatedly and keeps its record in memory, to test results, progress and
// durable steps. Call its methods from the test's goroutine.
type Runner struct {
	t       testing.TB
	handler settle.Handler
	deliver func() *settle.Delivery

	attempt, snoozes int
	last             *memoryRecord // of the latest run
	result           []byte        // of the run that was acked
}

// NewRunner returns a runner for a job that has not run yet. handler is a router's Handler. For a
// TxRouter, which has results and progress but no steps, pass a function that calls its Handler with a
// transaction.
func NewRunner[T any](t testing.TB, handler settle.Handler, typ *job.Type[T], args T, options ...job.Option) *Runner {
	deliver := func() *settle.Delivery { return Delivery(t, typ, args, options...) }
	return &Runner{t: t, handler: handler, deliver: deliver, attempt: 1, last: new(memoryRecord)}
}

// Run delivers the job and returns the handler's outcome. Steps that earlier runs stored are not run
// again. Delivery.Attempt and Delivery.Snoozes count the earlier runs.
func (r *Runner) Run() settle.Outcome {
	o := r.run(new(memoryRecord))
	switch o.Action() {
	case settle.ActionAck:
		r.result = r.last.result
	case settle.ActionSnooze:
		r.snoozes++
	default:
		r.attempt++
	}
	return o
}

// InterruptAfter delivers the job and simulates a crash directly after the named step, or the next
// iteration of the named loop, is stored: the handler's context is cancelled, no further step starts,
// and the outcome is discarded. It fails the test if the handler does not store that step.
func (r *Runner) InterruptAfter(step string) {
	r.t.Helper()
	r.interrupt(&memoryRecord{crashAt: step, keeps: true})
}

// InterruptDuring is like [Runner.InterruptAfter], but the crash comes after the step's function has
// returned and before its result is stored. The next run calls the function again, with the same
// idempotency key. The transaction of a StepTx is rolled back.
func (r *Runner) InterruptDuring(step string) {
	r.t.Helper()
	r.interrupt(&memoryRecord{crashAt: step})
}

func (r *Runner) interrupt(m *memoryRecord) {
	r.t.Helper()
	o := r.run(m)
	if !m.crashed {
		r.t.Fatalf("jobtest: the handler returned %v without storing the step %q; the stored steps are %q", o, m.crashAt, r.Steps())
	}
	r.attempt++
}

func (r *Runner) run(m *memoryRecord) settle.Outcome {
	ctx, cancel := context.WithCancelCause(r.t.Context())
	defer cancel(nil)
	m.column = r.last.stored()
	m.cancel = cancel
	r.last = m
	d := r.deliver()
	d.Native = m
	d.Attempt = r.attempt
	d.Snoozes = r.snoozes
	return r.handler(ctx, d)
}

// Advance makes the sleeps that have begun end earlier by d, as if that time had passed.
func (r *Runner) Advance(d time.Duration) {
	r.last.mu.Lock()
	defer r.last.mu.Unlock()
	log := parse(r.last.column)
	for i := range log.Entries {
		if e := &log.Entries[i]; e.Kind == steplog.Sleep {
			e.At = e.At.Add(-d)
			e.Until = e.Until.Add(-d)
		}
	}
	r.last.column, _ = log.Encode() // it was decoded from JSON
}

// Steps returns the names of the stored steps, loops and sleeps, in the order in which they were
// first stored. The steps inside a finished iteration of a loop are no longer stored.
func (r *Runner) Steps() (names []string) {
	for _, e := range parse(r.last.stored()).Entries {
		names = append(names, e.Name)
	}
	return names
}

// Progress returns every progress report of the latest run, oldest first.
func (r *Runner) Progress() []sqlq.Progress { return slices.Clone(r.last.progress) }

// Result returns the result of the runner's job. It fails the test unless a run was acked with a
// result that decodes into R.
func Result[R any](r *Runner) (result R) {
	r.t.Helper()
	if r.result == nil {
		r.t.Fatalf("jobtest: the job has no result; a handler must call job.SetResult and be acked")
	}
	if err := json.Unmarshal(r.result, &result); err != nil {
		r.t.Fatalf("jobtest: cannot decode the result %s into %T: %v", r.result, result, err)
	}
	return result
}

// memoryRecord is the record of one delivery, and its Delivery.Native.
type memoryRecord struct {
	crashAt string // the step whose store simulates a crash, or empty
	keeps   bool   // that store still succeeds
	cancel  context.CancelCauseFunc

	mu       sync.Mutex // guards the fields below while the handler runs
	column   []byte
	result   []byte
	progress []sqlq.Progress
	crashed  bool
}

var errInterrupted = fmt.Errorf("jobtest: interrupted: %w", settle.ErrLeaseLost)

// stored returns the column, which an abandoned step may write after its handler has returned.
func (m *memoryRecord) stored() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.column
}

func parse(column []byte) steplog.Log {
	log, _ := steplog.Parse(column) // package job has written it
	return log
}

func (m *memoryRecord) Record() record.Writer { return m }

func (m *memoryRecord) StepStore() steplog.Store { return m }

func (m *memoryRecord) SetResult(result []byte) error {
	if _, err := record.Encode(result, record.MaxResult); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.result = result
	return nil
}

func (m *memoryRecord) SetProgress(p record.Progress) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.progress = append(m.progress, sqlq.Progress(p))
}

func (m *memoryRecord) Load(context.Context) ([]byte, error) { return m.stored(), nil }

func (m *memoryRecord) Retryable(error) bool { return false }

func (m *memoryRecord) Swap(_ context.Context, _ any, _ string, column []byte) (string, error) {
	if _, err := record.EncodeValid(column, steplog.MaxSize); err != nil {
		return "", err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.crashed {
		return "", errInterrupted
	}
	if m.crashAt != "" && m.crashesAt(column) {
		m.crashed = true
		m.cancel(errInterrupted)
		if !m.keeps {
			return "", errInterrupted
		}
	}
	m.column = column
	return steplog.Head(column), nil
}

// crashesAt reports whether column has a new result of the step crashAt, in any iteration of a loop.
func (m *memoryRecord) crashesAt(column []byte) bool {
	name, _ := json.Marshal(m.crashAt)     // a string cannot fail
	if !bytes.Contains(column, name[1:]) { // most columns need no parsing
		return false
	}
	old := parse(m.column)
	return slices.ContainsFunc(parse(column).Entries, func(e steplog.Entry) bool {
		if e.Name != m.crashAt && e.Name != e.Scope+m.crashAt {
			return false
		}
		before, found := old.Find(e.Name)
		return !found || e.Iterations != before.Iterations
	})
}
