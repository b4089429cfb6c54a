package control

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/admission"
	"github.com/settlemq/settle/internal/backlog"
	"github.com/settlemq/settle/internal/countcache"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/panics"
	"github.com/settlemq/settle/internal/symptom"
	"github.com/settlemq/settle/internal/throttle"
	"github.com/settlemq/settle/sqlq/internal/consume"
)

// This file reads the depth of queues for the history. The process that wrote a queue's latest sample
// also takes the next, so the number of queries does not grow with the number of processes.

const (
	takeOverAfter = 15 * time.Second // the age of a sample at which another process takes the next
	sampleBudget  = time.Second      // of each report; the remaining queues go first in the next
	sampleTimeout = 4 * time.Second
	sampleBackoff = 30 * time.Second // after an error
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
				sources[NameOf(q.Source)] = depthSource{q, countcache.AllowCapped(w.ctx, symptom.DefaultAfter), "", nil}
			}
		}
	}
	for _, g := range gates {
		sub := g.subscription()
		source, ok := sub.Source().(settle.DepthSource)
		if state := sub.Status().State; ok && (state == settle.StateOpen || state == settle.StatePaused) {
			values := countcache.AllowCapped(g.values, sub.Attention().After)
			sources[g.member.Queue] = depthSource{Watched{source, sub.DeadLetter()}, values, r.worker.ID, g.member.Watch}
		}
	}
	turn, end := consume.Admit(ctx, r.store.DB, admission.Poll, r.store.Name, 0)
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
	began := time.Now()
	round := r.readings.Next()
	maps.DeleteFunc(r.due, func(name string, _ time.Time) bool { return sources[name].Source == nil })
	for _, name := range slices.SortedFunc(maps.Keys(sources), func(a, b string) int { return r.due[a].Compare(r.due[b]) }) {
		last := cmp.Or(steps[0][name], new(tally)).Last
		q := sources[name]
		q.values = backlog.WithRound(q.values, round)
		taken := last.By != "" && last.By != q.by && r.store.now().Sub(last.At) < takeOverAfter
		if taken || began.Before(r.due[name]) || time.Since(began) > sampleBudget {
			continue
		}
		d, err := r.readDepth(ctx, name, q)
		r.due[name] = time.Now()
		if err != nil {
			r.due[name] = time.Now().Add(sampleBackoff)
			if q.watch != nil {
				q.watch.DepthFailed(err)
			}
			continue
		}
		s := newSample(d, r.store.now().UTC(), q.by)
		s.Shared = r.sharedCountsOf(ctx, q, d)
		if q.by == "" && s.Depth.Running > 0 && !s.depth().MovedSince(last.depth()) {
			s.Progress = r.readProgress(ctx, name, q)
		}
		r.record(s.At, name, &tally{Backlog: s.Backlog, Age: s.Age, Last: s})
	}
}

// readDepth returns the depth of a queue, and warns of a failure. If only the dead letters cannot be
// counted, as by a worker that may only write them, it returns the other counts.
func (r *reporter) readDepth(ctx context.Context, name string, q depthSource) (settle.Depth, error) {
	read := func(deadLetter string) (settle.Depth, error) {
		return callWith(ctx, q.values, func(ctx context.Context) (settle.Depth, error) {
			d, _, err := backlog.Read(ctx, q.Source, deadLetter)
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
