package jobtest

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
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
	rows     map[string][]byte // by key
	result   []byte
	progress []sqlq.Progress
	crashed  bool
	advanced bool // the run has made progress
	snoozed  bool // a function of job.Parallel has returned a plain snooze
}

var errInterrupted = fmt.Errorf("jobtest: interrupted: %w", settle.ErrLeaseLost)

// stored returns a copy of the column, which an abandoned step may write after its handler has returned.
func (m *memoryRecord) stored() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.column)
}

// snapshot returns a copy of the column and the rows.
func (m *memoryRecord) snapshot() (column []byte, rows map[string][]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.column), maps.Clone(m.rows)
}

func parse(column []byte) steplog.Log {
	log, _ := steplog.Parse(column) // package job has written it
	return log
}

// whole returns the log with the entries of its rows.
func (m *memoryRecord) whole() steplog.Log {
	m.mu.Lock()
	defer m.mu.Unlock()
	return withRows(m.column, slices.Collect(maps.Values(m.rows)))
}

func withRows(column []byte, rows [][]byte) steplog.Log {
	log := parse(column)
	for _, row := range rows {
		e, _ := steplog.ParseRow(row) // package job has written it
		log.Add(e)
	}
	slices.SortStableFunc(log.Entries, func(a, b steplog.Entry) int {
		return cmp.Compare(cmp.Or(a.Position, math.MaxInt), cmp.Or(b.Position, math.MaxInt))
	})
	log.Rows = steplog.Rows{}
	return log
}

// Origin implements [workflow.Row].
func (m *memoryRecord) Origin() workflow.Origin {
	if m.family == nil || m.parent == nil {
		return workflow.Origin{ID: "1"}
	}
	return workflow.Origin{ID: m.parent.id}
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

func (m *memoryRecord) Load(context.Context, int) ([]byte, error) { return m.stored(), nil }

func (m *memoryRecord) LoadRows(context.Context, string) ([][]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Values(m.rows)), nil
}

func (m *memoryRecord) CheckRows(context.Context) error { return nil }

func (m *memoryRecord) Seed() string { return rand.Text() }

func (m *memoryRecord) Retryable(error) bool { return false }

func (m *memoryRecord) LockLimit() time.Duration { return 10 * time.Second }

// NoteProgress implements [record.Progressing].
func (m *memoryRecord) NoteProgress() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advanced = true
}

// Progressed implements [record.Progressing].
func (m *memoryRecord) Progressed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.advanced
}

func (m *memoryRecord) Swap(_ context.Context, _ any, w *steplog.Write) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch head := steplog.Head(m.column); {
	case m.crashed:
		return "", errInterrupted
	case head != w.OldHead: // the test has changed the job since this run
		return head, nil
	}
	if m.crashAt != "" && m.crashesAt(w) {
		m.crashed = true
		m.cancel(errInterrupted)
		if !m.keeps {
			return "", errInterrupted
		}
	}
	m.column = []byte(w.Column)
	if w.Taken != "" {
		m.take(w.Taken)
	}
	if m.rows == nil {
		m.rows = map[string][]byte{}
	}
	for _, key := range w.Delete {
		delete(m.rows, key)
	}
	for _, row := range w.Insert {
		m.rows[row.Key] = row.Entry
	}
	return w.Head(), nil
}

// crashesAt reports whether w has a new result of the step crashAt, in any iteration of a loop.
func (m *memoryRecord) crashesAt(w *steplog.Write) bool {
	var inserted [][]byte
	for _, row := range w.Insert {
		inserted = append(inserted, row.Entry)
	}
	return slices.ContainsFunc(withRows([]byte(w.Column), inserted).Entries, func(e steplog.Entry) bool {
		if e.Name != m.crashAt && strings.TrimPrefix(e.Name, e.Scope) != m.crashAt {
			return false
		}
		before, found := withRows(m.column, slices.Collect(maps.Values(m.rows))).Find(e.Name)
		return !found || before.Iterations != e.Iterations
	})
}
