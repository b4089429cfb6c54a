// Package symptom finds the work that Runtime.Symptoms lists, for the log, the metrics and the worker
// reports. A Queue judges one subscription. Background work adds its own findings to the runtime's
// Board, which travels in the context of Serve and Open.
package symptom

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Finding is one thing that is wrong. One on a Board is reported once Since is Attention.After ago.
type Finding struct {
	Kind      Kind
	Severity  string    // empty for the default of Kind
	Source    string    // the name of the service, or of a subscription's source
	Name      string    // the job type or the batch's ID; may be empty
	MessageID string    // may be empty
	Since     time.Time // when it began, by this process's clock
	Text      string    // sentences for a person, without Err
	Err       error     // may be nil
}

// Board holds the current findings of a runtime. It is safe for concurrent use.
type Board struct {
	Runtime any // the *settle.Runtime; it is set before the board is shared

	mu       sync.Mutex // guards findings and waits
	findings map[*Reporter][]Finding
	waits    map[any]int // the number of NoteWait calls that have not ended, by token
	crashed  sync.Map    // from a job type to the time of its last NoteCrashed
}

type key struct{}

// With returns a context that carries b.
func With(ctx context.Context, b *Board) context.Context { return context.WithValue(ctx, key{}, b) }

// Runtime returns the *settle.Runtime of ctx, or nil.
func Runtime(ctx context.Context) any { return NewReporter(ctx).board.Runtime }

// Findings returns the findings of all reporters, in no particular order.
func (b *Board) Findings() (all []Finding) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, found := range b.findings {
		all = append(all, found...)
	}
	return all
}

// Reporter owns some findings of a Board. It is safe for concurrent use.
type Reporter struct{ board *Board }

// NewReporter returns a reporter for the runtime of ctx. Outside a runtime, nothing reads its findings.
func NewReporter(ctx context.Context) *Reporter {
	b, ok := ctx.Value(key{}).(*Board)
	if !ok {
		b = new(Board)
	}
	return &Reporter{b}
}

// Set replaces the reporter's findings. Call it without arguments when the work recovers or stops.
func (r *Reporter) Set(found ...Finding) {
	b := r.board
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(found) == 0 {
		delete(b.findings, r)
		return
	}
	if b.findings == nil {
		b.findings = make(map[*Reporter][]Finding)
	}
	b.findings[r] = slices.Clone(found)
}

// Result records one round of recurring work. Consecutive errors are one finding, and nil ends it.
func (r *Reporter) Result(source, text string, err error) { r.result("", source, text, err) }

// Warn is like Result for a failure that can wait for working hours.
func (r *Reporter) Warn(source, text string, err error) { r.result(Warning, source, text, err) }

func (r *Reporter) result(severity, source, text string, err error) {
	if err == nil {
		r.Set()
		return
	}
	f := Finding{Kind: Service, Severity: severity, Source: source, Since: time.Now(), Text: text, Err: err}
	r.board.mu.Lock()
	if earlier := r.board.findings[r]; len(earlier) > 0 {
		f.Since = earlier[0].Since
	}
	r.board.mu.Unlock()
	r.Set(f)
}
