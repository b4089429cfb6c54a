package control

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file reads the depth of queues for the history. The process that wrote a queue's latest sample
// also takes the next, so the number of queries does not grow with the number of processes.

const (
	takeOverAfter = 15 * time.Second // the age of a sample at which another process takes the next
	sampleBudget  = time.Second      // of each report; the remaining queues go first in the next
	sampleTimeout = 4 * time.Second
	sampleBackoff = 30 * time.Second // after an error

	sampledTogether = 32 // queues; those of one table share their statements
)

var (
	listTask    = outage.Task{Name: "listing the queues of RecordBacklog", Effect: "the history lacks their backlog"}
	historyTask = outage.Task{Name: "reading the history", Effect: "this process records no backlog and detects no stalled backlog"}
)

// Watched is a queue for [Control.RecordBacklog].
type Watched struct {
	Source     settle.DepthSource
	DeadLetter string // its Options.DeadLetter; may be empty
}

// watcher is one call of RecordBacklog.
type watcher struct {
	ctx     context.Context
	list    func(context.Context) []Watched
	listing outage.Check
}

// depthSource is a queue that this process can sample.
type depthSource struct {
	Watched
	values context.Context // the values for its queries
	by     string          // see sample.By
	watch  *symptom.Queue  // nil unless this process consumes the queue
	pauses []KeyPause      // empty unless this process consumes the queue
}

// RecordBacklog adds the backlog of queues to the history until ctx ends. Run it in a process that
// outlives the workers, such as the one that serves the web UI, so that the history continues while
// they are down. It calls list every 10 s, and skips the queues whose backlog a worker records.
func (c *Control) RecordBacklog(ctx context.Context, list func(context.Context) []Watched) {
	defer c.hold(ctx, &watcher{ctx: ctx, list: list})()
	<-ctx.Done()
}

// sample reads the depths that are this process's turn. It skips a queue whose depth is unavailable.
func (r *reporter) sample(running context.Context) {
	if running.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(r.reports.withValues(running), sampleTimeout)
	defer cancel()
	r.reports.mu.Lock()
	gates := slices.Clone(r.reports.gates)
	holders := slices.Clone(r.reports.holders)
	r.reports.mu.Unlock()
	sources := make(map[string]depthSource)
	for _, w := range slices.DeleteFunc(holders, func(w *watcher) bool { return w == nil }) {
		listed, err := callWith(ctx, w.ctx, func(ctx context.Context) ([]Watched, error) { return w.list(ctx), nil })
		w.listing.Record(w.ctx, r.logger, listTask, err)
		for _, q := range listed {
			if q.Source != nil {
				sources[NameOf(q.Source)] = depthSource{q, countcache.AllowCapped(w.ctx, symptom.DefaultAfter), "", nil, nil}
			}
		}
	}
	for _, g := range gates {
		sub := g.subscription()
		source, ok := sub.Source().(settle.DepthSource)
		if state := sub.Status().State; ok && (state == settle.StateOpen || state == settle.StatePaused) {
			values := countcache.AllowCapped(g.values, sub.Attention().After)
			sources[g.member.Queue] = depthSource{Watched{source, sub.DeadLetter()}, values, r.worker.ID, g.member.Watch, g.keyPauses()}
		}
	}
	turn, end := database.Admit(ctx, r.store.DB, admission.Poll, r.store.Name, 0)
	slots, steps, err := r.store.recent(turn, Hour, 2, r.store.now())
	end()
	r.historyCheck.Record(running, r.logger, historyTask, err)
	if err != nil {
		return
	}
	for _, g := range gates {
		g.inform(slots, steps)
	}
	steps[0].add(steps[1])
	maps.DeleteFunc(r.due, func(name string, _ time.Time) bool { return sources[name].Source == nil })
	maps.DeleteFunc(r.pausedUpTo, func(name, _ string) bool { return sources[name].Source == nil })
	last := func(name string) sample { return cmp.Or(steps[0][name], new(tally)).Last }
	began := time.Now()
	names := slices.SortedFunc(maps.Keys(sources), func(a, b string) int { return r.due[a].Compare(r.due[b]) })
	names = slices.DeleteFunc(names, func(name string) bool {
		s := last(name)
		taken := s.By != "" && s.By != sources[name].by && r.store.now().Sub(s.At) < takeOverAfter
		return taken || began.Before(r.due[name])
	})
	for part := range slices.Chunk(names, sampledTogether) {
		if time.Since(began) > sampleBudget {
			return
		}
		depths := make([]settle.Depth, len(part))
		errs := make([]error, len(part))
		var reading sync.WaitGroup
		for i, name := range part {
			reading.Go(func() { depths[i], errs[i] = r.readDepth(ctx, name, sources[name]) })
		}
		reading.Wait()
		for i, name := range part {
			if errs[i] != nil {
				r.sampleFailed(name, sources[name], errs[i])
			} else {
				r.recordDepth(ctx, name, sources[name], depths[i], last(name))
			}
		}
	}
}

func (r *reporter) sampleFailed(name string, q depthSource, err error) {
	r.due[name] = time.Now().Add(sampleBackoff)
	if q.watch != nil {
		q.watch.DepthFailed(err)
	}
}

// recordDepth adds the sample that follows last to a queue's history.
func (r *reporter) recordDepth(ctx context.Context, name string, q depthSource, d settle.Depth, last sample) {
	r.due[name] = time.Now()
	s := newSample(d, r.store.now().UTC(), q.by)
	s.Shared = r.sharedCountsOf(ctx, q, d)
	s.Unpaused = r.readUnpaused(ctx, name, q, s)
	if q.by == "" && s.Depth.Running > 0 && !s.depth().MovedSince(last.depth()) {
		s.Progress = r.readProgress(ctx, name, q)
	}
	r.record(s.At, name, &tally{Backlog: s.Backlog, Age: s.Age, Last: s})
}

// readDepth returns the depth of a queue, and warns of a failure. If only the dead letters cannot be
// counted, as by a worker that may only write them, it returns the other counts.
func (r *reporter) readDepth(ctx context.Context, name string, q depthSource) (settle.Depth, error) {
	read := func(deadLetter string) (settle.Depth, error) {
		return callWith(ctx, q.values, func(ctx context.Context) (settle.Depth, error) {
			d, _, err := backend.ReadDepth(ctx, q.Source, deadLetter)
			return d, err
		})
	}
	d, err := read(q.DeadLetter)
	if err == nil || errors.Is(err, errors.ErrUnsupported) || errors.Is(ctx.Err(), context.Canceled) {
		return d, err
	}
	r.warnUnread(name, err, "consuming is not affected, but status and history lack the backlog or the dead letters of this queue")
	if q.DeadLetter == "" || ctx.Err() != nil {
		return d, err
	}
	return read("")
}

// warnUnread logs a failed reading of a queue, at most once an hour.
func (r *reporter) warnUnread(name string, err error, hint string) {
	if _, allow := r.depthWarnings.Add(name, 1, throttle.Limits{Interval: time.Hour, MaxKeys: 1000}); allow {
		r.logger.Warn("control: reading the backlog failed", "queue", name, "error", err, "hint", hint)
	}
}

// callWith calls f with the values of another context and the deadline of ctx. It returns when ctx ends, even
// if f does not. At the deadline f is not cancelled, so a chore may finish its statement.
func callWith[T any](ctx, values context.Context, f func(context.Context) (T, error)) (T, error) {
	call, cancel := context.WithCancel(values)
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			cancel()
		}
	})
	return panics.Await(ctx, "reading the backlog", func() (T, error) {
		defer cancel()
		defer stop()
		deadline, ok := ctx.Deadline()
		if !ok {
			return f(call)
		}
		limited, end := context.WithDeadline(call, deadline)
		defer end()
		return f(limited)
	})
}
