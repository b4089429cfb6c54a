package action

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq"
)

// This file plans the deletion of jobs by a filter. The table selects them, as it does for DeleteJobs.

// Eraser is a [Reader] that deletes jobs. Its table needs no Group column.
type Eraser interface {
	// PlanErasure selects the jobs of its own queue, or of many queues if table is not nil. It changes nothing.
	PlanErasure(ctx context.Context, f sqlq.JobFilter, table *Groups, scope ErasureScope) (ErasurePlan, error)
}

// ErasureScope is what a tool can say about a deletion in addition to its filter. Every field is optional.
type ErasureScope struct {
	// States replaces the State of the filter.
	States []ErasedState
	// Queues has patterns that select among many queues.
	Queues []string
	// DeadLetters has dead-letter groups and tables to cover, in addition to that of the filter.
	DeadLetters []string
	// Known is what is recorded about the table of a single queue.
	Known Groups
	// IsTyped reports that a person has given the ID, who may mean a row of a dead-letter table.
	IsTyped bool
}

// ErasedState is a state in which a deletion looks for jobs, and the one in which they must still be.
type ErasedState struct{ Find, Stay sqlq.JobState }

// ErasurePlan is the jobs that an [Eraser] has selected.
type ErasurePlan struct {
	Jobs    []Failure // a completion job that a batch stores has no ID
	Running []string  // the IDs of the matches that Jobs omits
	Skipped []Skip
	// Apply deletes Jobs. progress may be nil.
	Apply func(ctx context.Context, progress func(sqlq.JobResult)) (sqlq.JobResult, error)
}

// findErased finds the jobs of an Erase. Without States, it covers every state.
func (p *Plan) findErased(ctx context.Context) error {
	s := p.selection
	if len(s.IDs) > 0 && s.Queue != nil {
		return p.findRows(ctx)
	}
	scope := ErasureScope{DeadLetters: s.OtherDead, Known: s.Groups, IsTyped: true}
	if len(s.States) > 0 {
		for _, c := range s.scans(Erase) {
			scope.States = append(scope.States, ErasedState{c.state, c.stay})
		}
	}
	queue := s.Queue
	var table *Groups
	if t := s.Table; t != nil {
		queue = t.Jobs
		table = new(t.Groups)
		scope.Queues = t.Queues
	}
	source, ok := queue.(Source)
	if !ok || len(s.IDs) > 0 {
		return fmt.Errorf("the action %q does not apply to this selection: %w", Erase, errors.ErrUnsupported)
	}
	plan, err := source.TableJobs().(Eraser).PlanErasure(ctx, s.JobFilter, table, scope)
	if err != nil {
		return err
	}
	p.erase = plan.Apply
	p.Count = len(plan.Jobs)
	p.Skipped = plan.Skipped
	for _, id := range plan.Running {
		p.LeftOut = append(p.LeftOut, Refusal{ID: id, Skipped: true, Err: stateError(sqlq.JobRunning)})
	}
	for _, job := range plan.Jobs {
		p.Causes.Add(job)
		if job.ID != "" && !job.InDeadTable {
			p.erased = append(p.erased, job.ID)
		}
		if s.Table != nil {
			p.Queues = addShare(p.Queues, job.Queue, 1)
		}
	}
	return nil
}

// applyErasure deletes the jobs that findErased has found by a filter.
func (p *Plan) applyErasure(ctx context.Context, report func(Result)) (Result, error) {
	if p.change.DryRun {
		return Result{Done: p.Count}, nil
	}
	r, err := p.erase(ctx, func(r sqlq.JobResult) { report(resultOf(r)) })
	return resultOf(r), err
}
