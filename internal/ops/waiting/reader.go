package waiting

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle/internal/ops/controlname"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file collects the facts about a job.

// maxDepth is how many blockers are followed, as from a job to its child and on to a grandchild.
const maxDepth = 4

var errNoControl = errors.New("there is no control table")

// Shared is one reading of a control table. The zero value stands for a missing table.
type Shared struct {
	Fleet   control.Fleet
	queues  []control.Queue
	sources []control.Source
	isRead  bool
	err     error
}

// ReadShared reads a control table. ctl may be nil. A failure becomes part of the reasons that depend on the table.
func ReadShared(ctx context.Context, ctl *control.Control) (s Shared) {
	if ctl == nil {
		return s
	}
	if s.queues, s.err = ctl.Queues(ctx); s.err == nil {
		s.sources, s.err = ctl.Sources(ctx)
	}
	if s.err == nil {
		s.Fleet, s.err = ctl.Fleet(ctx, control.FleetOptions{})
	}
	if errors.Is(s.err, control.ErrNoTable) {
		return Shared{}
	}
	s.isRead = s.err == nil
	return s
}

// NameOf returns the control name of a queue.
func (s Shared) NameOf(queue sqlq.Browser) string {
	return controlname.Stored(s.queues, s.sources, queue.Place())
}

func (s Shared) facts(queue sqlq.Browser) Facts {
	if !s.isRead {
		return Facts{Err: cmp.Or(s.err, errNoControl)}
	}
	f := Facts{Now: s.Fleet.Now}
	name := s.NameOf(queue)
	if i := slices.IndexFunc(s.queues, func(q control.Queue) bool { return q.Name == name }); i >= 0 {
		f.Queue = s.queues[i]
	}
	for _, w := range s.Fleet.Workers {
		for _, q := range w.Queues {
			if w.State == control.WorkerLive && q.Name == name {
				f.Workers = append(f.Workers, q)
			}
		}
	}
	return f
}

// Reader finds the reasons of the jobs in one table. It remembers the first job of each FIFO key, so make a new one
// for each request. It is not safe for concurrent use.
type Reader struct {
	Jobs   sqlq.Browser // any queue of the table
	Shared Shared
	// Pending returns some pending members of a batch, with their records. If it is nil, a parent names no child.
	Pending func(ctx context.Context, batch string) ([]sqlq.Job, error)

	heads map[[2]string]*sqlq.Job // by queue and key
}

// Read returns the [Reasons] of a job that was read with its record. With an error, they may lack a blocker.
func (r *Reader) Read(ctx context.Context, job *sqlq.Job) ([]Reason, error) {
	return r.read(ctx, job, maxDepth)
}

func (r *Reader) read(ctx context.Context, job *sqlq.Job, depth int) (_ []Reason, err error) {
	queue := r.Jobs
	if job.Group != "" {
		queue = queue.WithQueue(job.Group)
	}
	f := r.Shared.facts(queue)
	switch {
	case depth == 0, !sqlq.JobWaiting.Includes(job.Status):
	case job.Status == sqlq.JobReady:
		f.Earlier, err = r.earlier(ctx, queue, job, depth-1)
	case r.Pending != nil:
		f.Children = make(map[string]*Blocker)
		for _, e := range openWaits(job) {
			if e.Batch != "" && err == nil {
				f.Children[e.Batch], err = r.child(ctx, e.Batch, depth-1)
			}
		}
	}
	return Reasons(job, f), err
}

func (r *Reader) blocker(ctx context.Context, job *sqlq.Job, depth int) (*Blocker, error) {
	reasons, err := r.read(ctx, job, depth)
	return &Blocker{job.ID, job.Group, job.Message.Type, reasons}, err
}

// earlier returns the first job of a FIFO key, unless that is job.
func (r *Reader) earlier(ctx context.Context, queue sqlq.Browser, job *sqlq.Job, depth int) (*Blocker, error) {
	key := job.Message.Key
	if t := queue.Table(); !t.FIFO || t.Key != "" && key == "" {
		return nil, nil
	}
	line := [2]string{job.Group, key}
	head, isKnown := r.heads[line]
	if !isKnown {
		// The filter also matches the one job that may have this text as its unique key.
		page, err := queue.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobUnfinished, Key: key}, Limit: 2, Preview: 1, Record: true})
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(page.Jobs, func(j sqlq.Job) bool { return j.Message.Key == key }); i >= 0 {
			head = &page.Jobs[i]
		}
		if r.heads == nil {
			r.heads = make(map[[2]string]*sqlq.Job)
		}
		r.heads[line] = head
	}
	if head == nil || head.ID == job.ID {
		return nil, nil
	}
	return r.blocker(ctx, head, depth)
}

// byUrgency has the kinds in the order in which they need an operator, the most urgent last.
var byUrgency = []Kind{Running, Busy, Due, Sleep, Children, Signal, Unknown, FIFO, Snooze, Limit, Backoff, Pause, NoWorker}

// child returns the pending member of a batch that most needs attention, or nil. It follows the blockers of only
// that member, so that the cost does not multiply with each level.
func (r *Reader) child(ctx context.Context, batch string, depth int) (*Blocker, error) {
	pending, err := r.Pending(ctx, batch)
	if err != nil || len(pending) == 0 {
		return nil, err
	}
	urgency := func(job *sqlq.Job) (most int) {
		reasons, _ := r.read(ctx, job, 0) // at this depth, it does no I/O
		for _, reason := range reasons {
			most = max(most, slices.Index(byUrgency, reason.Kind))
		}
		return most
	}
	worst := slices.MaxFunc(pending, func(a, b sqlq.Job) int { return cmp.Compare(urgency(&a), urgency(&b)) })
	return r.blocker(ctx, &worst, depth)
}
