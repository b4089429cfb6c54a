package jobtest

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
)

// memoryRecord is the record of one delivery, and its Delivery.Native.
type memoryRecord struct {
	*family
	crashAt string // the step whose store simulates a crash, or empty
	keeps   bool   // that store still succeeds
	cancel  context.CancelCauseFunc

	mu       sync.Mutex // guards the fields below while the handler runs
	column   []byte
	result   []byte
	progress []sqlq.Progress
	crashed  bool
	snoozed  bool // a function of job.Parallel has returned a plain snooze
}

var errInterrupted = fmt.Errorf("jobtest: interrupted: %w", settle.ErrLeaseLost)

// stored returns a copy of the column, which an abandoned step may write after its handler has returned.
func (m *memoryRecord) stored() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.column)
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

// NoteSnooze implements [workflow.SnoozeNoter].
func (m *memoryRecord) NoteSnooze() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.snoozed = true
}

func (m *memoryRecord) hasSnoozed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.snoozed
}

func (m *memoryRecord) Load(context.Context) ([]byte, error) { return m.stored(), nil }

func (m *memoryRecord) Seed() string { return rand.Text() }

func (m *memoryRecord) Retryable(error) bool { return false }

func (m *memoryRecord) Swap(_ context.Context, _ any, next *steplog.Revision) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch head := steplog.Head(m.column); {
	case m.crashed:
		return "", errInterrupted
	case head != next.Patch.OldHead: // the test has changed the job since this run
		return head, nil
	}
	if m.crashAt != "" && m.crashesAt(next) {
		m.crashed = true
		m.cancel(errInterrupted)
		if !m.keeps {
			return "", errInterrupted
		}
	}
	m.column = next.Patch.Apply(m.column)
	return next.Head(), nil
}

// crashesAt reports whether next has a new result of the step crashAt, in any iteration of a loop.
func (m *memoryRecord) crashesAt(next *steplog.Revision) bool {
	return slices.ContainsFunc(next.Progressed(), func(e steplog.Entry) bool {
		return e.Name == m.crashAt || strings.TrimPrefix(e.Name, e.Scope) == m.crashAt
	})
}
