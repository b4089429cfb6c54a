package action

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
)

var (
	// ErrApplied reports a second call of [Plan.Apply].
	ErrApplied = errors.New("the plan has already been applied")
	// ErrMoved is why a plan leaves out a job that no longer matches its selection.
	ErrMoved = errors.New("the job had changed its state or was gone")
)

// stateError is [ErrMoved] for a job whose state is known.
type stateError sqlq.JobState

func (e stateError) Error() string { return fmt.Sprintf("it is %s", string(e)) }

func (stateError) Unwrap() error { return ErrMoved }

// maxRefusals is the number of reasons after which a Result takes no more from further queues.
const maxRefusals = 1000

// Result counts the outcome of [Plan.Apply].
type Result struct {
	Total   int // what the plan covers, with Plan.LeftOut; 0 if that is unknown
	Done    int // changed
	Skipped int // jobs that are gone, or in another state
	Failed  int // rejected by the backend
	Expired int // expired messages that a redrive has left in the dead-letter queue
	Missing int // dead letters that were counted or named, but are gone

	Refusals []Refusal // the reasons for the first of Skipped and Failed

	Unknown  int // as in [deadletter.Result]
	Unknowns []Refusal

	Readable       int // as in [deadletter.Result]
	ReadableReason string

	OpenBatches []string // as in [sqlq.JobResult]
	Parents     []string // as in [sqlq.JobResult]
	Batches     []string // of the redriven dead letters, as in [deadletter.Result]; an id may be repeated
}

// Refusal is the reason why one job or dead letter is not changed.
type Refusal = sqlq.JobError

// Handled returns how many jobs or dead letters have an outcome.
func (r Result) Handled() int {
	return r.Done + r.Skipped + r.Failed + r.Unknown + r.Expired + r.Missing
}

func (r Result) plus(step Result) Result {
	r.Done += step.Done
	r.Skipped += step.Skipped
	r.Failed += step.Failed
	r.Unknown += step.Unknown
	r.Unknowns = slices.Concat(r.Unknowns, step.Unknowns)
	r.Expired += step.Expired
	r.Missing += step.Missing
	r.Readable += step.Readable
	r.ReadableReason = cmp.Or(r.ReadableReason, step.ReadableReason)
	r.OpenBatches = slices.Concat(r.OpenBatches, step.OpenBatches)
	r.Parents = slices.Concat(r.Parents, step.Parents)
	r.Batches = slices.Concat(r.Batches, step.Batches)
	if len(r.Refusals) < maxRefusals && len(step.Refusals) > 0 {
		r.Refusals = slices.Concat(r.Refusals, step.Refusals)
	}
	return r
}

// Apply changes the jobs or dead letters of the plan, one queue after the other. progress, if not nil, is
// called with the counts so far. An error means that the call ended early; the result is still accurate.
// Only the first call has an effect.
func (p *Plan) Apply(ctx context.Context, progress func(Result)) (Result, error) {
	if p.applied.Swap(true) {
		return Result{}, ErrApplied
	}
	sum := Result{Total: p.Count + len(p.LeftOut), Skipped: len(p.LeftOut), Refusals: p.LeftOut}
	if p.AtLeast {
		sum.Total = 0
	}
	report := func(step Result) {
		if progress != nil {
			progress(sum.plus(step))
		}
	}
	if p.erase != nil {
		step, err := p.applyErasure(ctx, report)
		sum.Total = max(sum.Total, sum.Skipped+step.Handled()) // it also names the matches that were enqueued since
		return sum.plus(step), err
	}
	s := p.selection
	if s.DeadLetters != nil {
		step, err := p.changeLetters(ctx, s.DeadLetters, p.letterFilter(), max(sum.Total, len(s.IDs)), report)
		return sum.plus(step), err
	}
	for _, part := range p.parts {
		size := max(len(part.IDs), 1)
		change := p.changeJobs
		if s.isDead() {
			size = maxIDs // a filter of dead letters is slow with more
			change = p.changeDeadRows
		}
		for part.IDs = range slices.Chunk(part.IDs, size) {
			step, err := change(ctx, part, report)
			if sum = sum.plus(step); err != nil {
				return sum, err
			}
		}
	}
	for _, table := range p.tables {
		step, err := table.Apply(ctx, report)
		if sum = sum.plus(step); err != nil {
			return sum, err
		}
	}
	return sum, nil
}

func (p *Plan) changeJobs(ctx context.Context, part part, report func(Result)) (Result, error) {
	if p.change.DryRun {
		return Result{Done: len(part.IDs)}, nil
	}
	queue := p.selection.Queue
	if t := p.selection.Table; t != nil {
		queue = t.queue(part.Group)
	}
	r, err := queue.ChangeJobs(ctx, part.IDs, sqlq.JobChange{
		Action: p.change.Kind.JobAction(), Priority: p.change.Priority, IfState: part.stay, DeadLetter: p.selection.DeadLetter,
		Once: p.Bounds.ID, AsOf: p.change.AsOf,
		Progress: func(r sqlq.JobResult) { report(resultOf(r)) },
	})
	return resultOf(r), err
}

func resultOf(r sqlq.JobResult) Result {
	return Result{Done: r.Done, Skipped: r.Skipped, Failed: r.Failed, Refusals: r.Errors, OpenBatches: r.OpenBatches, Parents: r.Parents}
}

// changeDeadRows changes dead letters of a Table. It spares one that was redriven and has failed again.
func (p *Plan) changeDeadRows(ctx context.Context, part part, report func(Result)) (Result, error) {
	rows := deadRows{Queue: p.selection.Table.deadLetters(part.Queue, part.Group)}
	return p.changeLetters(ctx, rows, deadletter.Filter{IDs: part.IDs, Until: boundAfter(part.Latest)}, len(part.IDs), report)
}

// changeLetters redrives or deletes dead letters. expected is their number, or 0 if it is unknown.
func (p *Plan) changeLetters(ctx context.Context, q deadletter.Queue, f deadletter.Filter, expected int, report func(Result)) (Result, error) {
	change := deadletter.Redrive
	if p.change.Kind == Delete {
		change = deadletter.Delete
	}
	var sum Result
	update := func(r deadletter.Result) {
		sum.Done = r.Done
		sum.Failed = r.Refused
		sum.Unknown = r.Unknown
		sum.Expired = r.Expired
		if p.change.Kind == Redrive {
			sum.Batches = r.Batches
		}
		sum.Readable = r.Readable
		sum.ReadableReason = r.ReadableReason
		for _, refusal := range r.Refusals[len(sum.Refusals):] {
			sum.Refusals = append(sum.Refusals, Refusal{ID: refusal.ID, Err: refusal.Err})
		}
		for _, unknown := range r.Unknowns[len(sum.Unknowns):] {
			sum.Unknowns = append(sum.Unknowns, Refusal{ID: unknown.ID, Err: unknown.Err})
		}
		report(sum)
	}
	r, err := change(ctx, q, f, deadletter.Options{To: p.change.To, DryRun: p.change.DryRun, Preview: 1, Progress: update})
	update(r)
	if err == nil { // after an early end, the others were not looked for
		sum.Missing = max(expected-sum.Handled(), 0)
	}
	return sum, err
}
