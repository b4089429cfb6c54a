package consume

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const (
	progressInterval = time.Second // the least time before each write of a row's progress
	maxListedResult  = 16 << 10    // an ack with a longer result gets its own statement
)

// recorder collects the job record of one delivery until the settlement writes it. Only progress is
// written earlier. It implements [record.Writer].
type recorder struct {
	row     *row
	moves   atomic.Int64 // see [record.Moving]
	stepped atomic.Bool  // the handler has stored its steps

	mu                sync.Mutex // guards the fields below
	started, returned time.Time  // of the handler; zero until then
	result            string     // empty if there is none
	note              string     // see [record.SnoozeExplainer]
	progress          record.Progress
	reported          bool        // the handler has set progress
	timer             *time.Timer // non-nil while a write of progress is pending or running
}

// Record implements [record.Source].
func (r *row) Record() record.Writer {
	if r.recorder == nil {
		return nil
	}
	return r.recorder
}

// Moves implements [record.Moving].
func (r *row) Moves() int64 {
	if r.recorder == nil {
		return 0
	}
	return r.recorder.moves.Load()
}

// StoredSteps implements [record.Moving].
func (r *row) StoredSteps() bool { return r.recorder != nil && r.recorder.stepped.Load() }

// countStep records that the handler has stored its steps. c may be nil.
func (c *recorder) countStep() {
	if c != nil {
		c.moves.Add(1)
		c.stepped.Store(true)
	}
}

// HandlerRuns implements [record.Timed].
func (r *row) HandlerRuns(runs bool) {
	c := r.recorder
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if runs {
		c.started = time.Now()
		return
	}
	c.returned = time.Now()
	if c.timer != nil {
		c.timer.Stop()
	}
}

func (c *recorder) SetResult(json []byte) error {
	result, err := record.Encode(json, record.MaxResult)
	if err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.result = result
	}
	return err
}

// ExplainSnooze implements [record.SnoozeExplainer].
func (c *recorder) ExplainSnooze(text string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.note = text
}

func (c *recorder) SetProgress(p record.Progress) {
	s := c.row.sess
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := !c.reported || p != c.progress
	if changed {
		c.moves.Add(1)
	}
	c.progress = p
	c.reported = true
	if blocked := s.transactional && s.queue.DB.OneWriter; changed && c.timer == nil && c.returned.IsZero() && !blocked {
		c.timer = s.tasks.after(progressInterval, c.flush)
	}
}

// flush writes the progress. It runs again if the write failed or the progress has changed since.
func (c *recorder) flush(ctx context.Context) {
	s := c.row.sess
	select {
	case s.progressTurn <- struct{}{}:
	case <-ctx.Done():
		return
	}
	c.mu.Lock()
	p := c.progress
	c.mu.Unlock()
	retry, held := s.writeProgress(ctx, c.row, p)
	<-s.progressTurn

	c.mu.Lock()
	defer c.mu.Unlock()
	if held && c.returned.IsZero() && (retry || p != c.progress) {
		c.timer.Reset(progressInterval)
	} else {
		c.timer = nil
	}
}

// writeProgress stores a row's progress under its fence. held is false if the row is being settled or
// is no longer in flight.
func (s *core) writeProgress(ctx context.Context, r *row, p record.Progress) (failed, held bool) {
	if !r.flight.State().Phase.Held() {
		return false, false
	}
	report := &schema.RecordValues{schema.RecordReport: p.Encode()}
	ctx = database.Line(s.queue.DB).As(ctx, admission.Call{Class: admission.App, LockTimeout: progressInterval}) // the handler may have locked the row
	limit := database.PingTimeout
	if !s.reportsLocks() {
		limit = max(progressInterval, 2*r.flight.Lease().Took)
	}
	err := s.withLimit(ctx, limit, func(ctx context.Context) error {
		return s.fenced(ctx, r, func(vs *schema.Values) (written bool, err error) {
			vs.Record = report
			step := driver.Step{SQL: s.stmts.Progress.SQL, Args: s.stmts.Progress.Args(vs), ByID: true, Touched: func(n int64) { written = n > 0 }}
			err = s.queue.DB.Batch(ctx, s.queue.DB.DB, func() []driver.Step { return []driver.Step{step} })
			return written, err
		})
	})
	if err == nil || s.queue.DB.Answered(err) && !database.Contended(s.queue.DB, err) { // renewals report an outage or a lost row
		s.checks.progress.Record(ctx, s.reg.Logger, progressTask, err)
	}
	return err != nil, true
}

// hasLongResult reports whether the row's result is too long for a batch statement.
func (c *recorder) hasLongResult() bool {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.result) > maxListedResult
}

// values returns the record's values for a settlement with the event e, or nil if c is nil.
func (c *recorder) values(e schema.Event, v settle.Verdict) *schema.RecordValues {
	if c == nil {
		return nil
	}
	end := record.Ending{Outcome: outcomeOf(e, v)}
	if v.Cause != nil {
		end.Error = v.Cause.Error()
		if p, ok := errors.AsType[*settle.PanicError](v.Cause); ok {
			end.Stack = string(p.Stack)
		}
	}
	if c.row.batch != "" && e != schema.EventAck { // a parent in another service cannot know this limit
		if limit, known := c.row.attemptLimit(); known {
			end.Limit = cmp.Or(limit, -1)
		}
	}
	withheld := withholds(e, v.Cause)
	vs := &schema.RecordValues{schema.RecordCut: int64(0)}
	if e == schema.EventDrop {
		vs[schema.RecordState] = end.Outcome
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if withheld && c.started.IsZero() { // the claim's line describes no attempt
		vs[schema.RecordCut] = int64(record.StartLen(c.row.Attempt))
		return vs
	}
	returned := c.returned
	if returned.IsZero() {
		returned = time.Now()
	}
	end.End = returned.UnixMicro()
	if !c.started.IsZero() {
		end.Start = c.started.UnixMicro()
		end.End = end.Start + returned.Sub(c.started).Microseconds() // on the monotonic clock
	}
	if end.Outcome == "snoozed" {
		end.Note = c.note
	}
	vs[schema.RecordEnding] = end.Encode()
	if c.reported {
		vs[schema.RecordReport] = c.progress.Encode()
	}
	if c.result != "" && e == schema.EventAck {
		vs[schema.RecordResult] = c.result
	}
	return vs
}

// withholds reports whether the runtime or the consumer gives this verdict to a delivery that they do
// not pass to a handler.
func withholds(e schema.Event, cause error) bool {
	if e == schema.EventDrop || e == schema.EventDeadLetter {
		return errors.Is(cause, settle.ErrExpired) || errors.Is(cause, settle.ErrCancelled) || errors.Is(cause, settle.ErrTooManyAttempts) ||
			errors.Is(cause, settle.ErrCrashed) || errors.Is(cause, settle.ErrInterrupted) || errors.Is(cause, errSuperseded)
	}
	return e == schema.EventRelease || e == schema.EventDefer
}

// outcomeOf returns the [sqlq.Attempt].Outcome of a verdict.
func outcomeOf(e schema.Event, v settle.Verdict) string {
	switch {
	case v.Event != nil:
		return v.Event.Name
	case e == schema.EventAck:
		return string(sqlq.FinalSucceeded)
	case e == schema.EventDeadLetter:
		return string(sqlq.FinalDead)
	case e == schema.EventDrop && errors.Is(v.Cause, settle.ErrCancelled):
		return string(sqlq.FinalCancelled)
	case e == schema.EventDrop && errors.Is(v.Cause, settle.ErrExpired):
		return string(sqlq.FinalExpired)
	case e == schema.EventDrop:
		return string(sqlq.FinalDropped)
	case v.Action == settle.ActionRetry:
		return "retried"
	case v.Action == settle.ActionSnooze && !v.Deferred:
		return "snoozed"
	}
	return "released"
}
