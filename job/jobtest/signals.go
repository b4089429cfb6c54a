package jobtest

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// This file keeps the unread signals and messages of a job in memory.

// Send sends a signal to the job, which can receive it in its next run. Send fails the test if [job.Signal.Send] would
// return an error.
func (r *Runner) Send[T any](signal *job.Signal[T], value T) {
	r.t.Helper()
	if err := signal.Send(r.t.Context(), table{r: r}, r.id, value); err != nil {
		r.t.Fatalf("jobtest: %v", err)
	}
}

// SendMessage is like [Runner.Send] for a mailbox.
func (r *Runner) SendMessage[T any](mailbox *job.Mailbox[T], value T) {
	r.t.Helper()
	if err := mailbox.Send(r.t.Context(), table{r: r}, r.id, value); err != nil {
		r.t.Fatalf("jobtest: %v", err)
	}
}

// Unread returns the name of each signal and message that the job was sent and has not read, in the order of sending.
// In a table, those of a job that has ended become dead letters.
func (r *Runner) Unread() (names []string) {
	r.family.mu.Lock()
	defer r.family.mu.Unlock()
	for _, s := range r.family.unread {
		names = append(names, s.Entry())
	}
	return names
}

// unreadSignal is the row of a signal.
type unreadSignal struct {
	workflow.Signal
	message settle.Message
}

// signalRow is the prefix of a signal's id, which no job's id has.
const signalRow = "signal "

// table is the queue table through which a runner's job is sent signals. It has the parts that a sender uses.
type table struct {
	settle.Publisher
	r *Runner
}

func (table) Table() sqlq.Table { return sqlq.Jobs("jobs", "default") }

func (t table) Get(_ context.Context, id string) (sqlq.Info, error) {
	r := t.r
	if i := r.family.indexOf(id); i >= 0 {
		return sqlq.Info{ID: id, Message: r.family.unread[i].message}, nil
	}
	info := sqlq.Info{ID: r.id, Message: r.message, Steps: r.last.stored(), Final: r.final}
	if info.Final != "" && info.Final != sqlq.FinalDead {
		info.Processed = r.deliver().Published
	}
	return info, nil
}

func (t table) Enqueue(_ context.Context, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	m, r, f := msgs[0], t.r, t.r.family
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.unread {
		if m.Unique.Key != "" && s.message.To == m.To && s.message.Unique == m.Unique {
			return []sqlq.Receipt{{ID: s.Row, Duplicate: true}}, nil
		}
	}
	s := unreadSignal{workflow.SignalOf(m.Type, m), m}
	f.sent++
	s.Row = signalRow + strconv.Itoa(f.sent)
	s.Sent = time.Now()
	s.Mailbox = m.Unique.Key == ""
	f.unread = append(f.unread, s)
	waits := parse(r.last.stored()).OpenFor(s.Topic())
	r.woken = r.woken || slices.ContainsFunc(waits, func(e steplog.Entry) bool { return e.Waits(r.nextRun()) })
	return []sqlq.Receipt{{ID: s.Row}}, nil
}

// stepRows has the part of [workflow.StepRows] that a sender uses.
type stepRows struct {
	workflow.StepRows
	r *Runner
}

func (t table) StepRows() workflow.StepRows { return stepRows{r: t.r} }

func (s stepRows) Find(_ context.Context, _, _, name string) ([]steplog.Entry, error) {
	_, rows := s.r.last.snapshot()
	row, found := rows[steplog.KeyOf(name)]
	if !found {
		return nil, nil
	}
	e, err := steplog.ParseRow(row)
	return []steplog.Entry{e}, err
}

func (s stepRows) HasUnread(_ context.Context, _, mailbox string, n int) (bool, error) {
	if len(s.r.family.unread) < n {
		return false, nil
	}
	return len(slices.DeleteFunc(s.r.Unread(), func(name string) bool { return name != mailbox })) >= n, nil
}

func (f *family) indexOf(row string) int {
	return slices.IndexFunc(f.unread, func(s unreadSignal) bool { return s.Row == row })
}

func (f *family) Unread(_ context.Context, names []string, limit int) (page []workflow.Signal, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.unread {
		if len(page) == limit {
			break
		}
		if slices.Contains(names, s.Name) {
			page = append(page, s.Signal)
		}
	}
	return page, nil
}

// Abandon keeps the signals, for [Runner.Unread].
func (f *family) Abandon(context.Context) error { return nil }

// take deletes the row of a signal.
func (f *family) take(row string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if i := f.indexOf(row); i >= 0 {
		f.unread = slices.Delete(f.unread, i, i+1)
	}
}
