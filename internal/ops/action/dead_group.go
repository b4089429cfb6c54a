package action

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
)

// deadGroup shows a dead-letter group as a queue that has only dead letters. Its callers pass the group's
// own name as the dead-letter queue.
type deadGroup struct {
	sqlq.Browser        // also a deadletter.Source
	origin       string // may be empty
}

func isFinished(s sqlq.JobState) bool { return s == sqlq.JobCompleted || s == sqlq.JobDead }

// CountJobs implements [sqlq.Browser].
func (g deadGroup) CountJobs(ctx context.Context, deadLetter string) ([]sqlq.JobCount, error) {
	counts, err := g.Browser.CountJobs(ctx, deadLetter)
	for i, c := range counts {
		if !isFinished(c.State) {
			counts[i] = sqlq.JobCount{State: c.State, Unknown: c.Unknown}
		}
	}
	return counts, err
}

// Jobs implements [sqlq.Browser].
func (g deadGroup) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	if !isFinished(q.State) {
		return sqlq.JobPage{}, nil
	}
	return g.Browser.Jobs(ctx, q)
}

// SelectJobs implements [sqlq.Browser].
func (g deadGroup) SelectJobs(ctx context.Context, f sqlq.JobFilter) ([]string, error) {
	if !isFinished(f.State) {
		return nil, nil
	}
	return g.Browser.SelectJobs(ctx, f)
}

// Job implements [sqlq.Browser].
func (g deadGroup) Job(ctx context.Context, id, _ string) (sqlq.Job, error) {
	job, err := g.Browser.Job(ctx, id, "")
	if err == nil && !isFinished(job.Status) {
		job.Status = sqlq.JobDead
	}
	return job, err
}

// DeadLetters implements [deadletter.Source].
func (g deadGroup) DeadLetters(name string) deadletter.Queue {
	letters := g.WithQueue(cmp.Or(g.origin, UnknownOrigin)).(deadletter.Source).DeadLetters(name)
	if g.origin != "" {
		return letters
	}
	return WithoutOrigin(letters, fmt.Sprintf("%s: dead letters", g.Name()))
}

// UnknownOrigin stands in for the original queue of [WithoutOrigin]. Nothing is written to it.
const UnknownOrigin = "(unknown)"

// ErrNoOrigin is why a dead letter without a destination is not redriven.
var ErrNoOrigin = errors.New("original queue unknown; add -from QUEUE to settle dead redrive")

// WithoutOrigin returns the dead letters of a group that q reads as the queue [UnknownOrigin]. A redrive
// needs a destination for those that do not record their queue.
func WithoutOrigin(q deadletter.Queue, name string) deadletter.Queue {
	return &originlessQueue{q, name}
}

type originlessQueue struct {
	deadletter.Queue
	name string
}

// Name implements [deadletter.Queue].
func (h *originlessQueue) Name() string { return h.name }

// CanEdit implements [deadletter.Editor].
func (h *originlessQueue) CanEdit() bool { return deadletter.CanEdit(h.Queue) }

// Walk implements [deadletter.Queue].
func (h *originlessQueue) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	return h.Queue.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		if l.To == UnknownOrigin {
			l.Source = ""
			l.To = ""
		}
		action := visit(l)
		if action == deadletter.ActionRedrive && l.To == "" {
			query.Tell(l, ErrNoOrigin)
			return deadletter.ActionKeep
		}
		return action
	})
}
