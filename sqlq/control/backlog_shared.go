package control

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file lets the metrics of all replicas use the backlog that one of them has read for the history.

const (
	// keepSamples is how long one read of the history serves further queues.
	keepSamples = time.Second
	// samplesTimeout leaves the caller time to count the rows itself.
	samplesTimeout = time.Second
)

var samplesTask = outage.Task{Name: "reading the backlog that other processes have recorded", Effect: "this process counts it for its own metrics"}

// sharedCounts has the parts of a queue table's depth that a sample otherwise lacks.
type sharedCounts struct {
	Of      string    `json:"of"` // see [store.countedRows]
	Delayed *int      `json:"delayed,omitempty"`
	Counted time.Time `json:"counted,omitzero"` // of the oldest cached count, by the database's clock
}

// sharedCountsOf returns nil unless d is what every consumer of the queue would read.
func (r *reporter) sharedCountsOf(ctx context.Context, q depthSource, d settle.Depth) *sharedCounts {
	if q.by == "" {
		return nil
	}
	rows := r.store.countedRows(ctx, q.Source, q.DeadLetter)
	if rows == "" {
		return nil
	}
	shared := &sharedCounts{Of: rows, Delayed: d.Delayed}
	if counted := countcache.UsageOf(q.values).Oldest(); !counted.IsZero() {
		shared.Counted = r.store.now().UTC().Add(-time.Since(counted))
	}
	return shared
}

// countedRows identifies the rows that the depth of source counts. The queue's name does not, because
// shards may use one name to share a limit.
//
// The result is empty unless source is a table in the control table's database, and all sessions see the
// same rows. The samples of a broker have other figures than its metrics.
func (s *store) countedRows(ctx context.Context, source any, deadLetter string) string {
	queue, ok := source.(interface {
		DB
		Table() sqlq.Table
	})
	if !ok || queue.Database() != s.DB || s.DB.SessionsVary {
		return ""
	}
	t := queue.Table()
	home, err := s.DB.SchemaOf(ctx, s.DB.DB, t.Schema, t.Name)
	if err != nil { // the caller's own count reports it
		return ""
	}
	return digest(fmt.Sprintf("%q", []string{home, t.Name, t.GroupValue, deadLetter}))
}

// SharedDepth implements [hook.Gate]. It ignores the samples of this process, so the metrics of a single
// process are current.
func (g *queueGate) SharedDepth(ctx context.Context, maxAge time.Duration) (hook.GateReading, bool) {
	c := g.control
	sub := g.subscription()
	rows := c.store.countedRows(ctx, sub.Source(), sub.DeadLetter())
	if rows == "" {
		return hook.GateReading{}, false
	}
	s := c.latestSample(ctx, g.member.Queue)
	c.reports.mu.Lock()
	own := s.By == c.reports.id
	c.reports.mu.Unlock()
	now := c.store.now()
	lacksDead := s.Dead == nil && sub.DeadLetter() != ""
	if s.Shared == nil || s.Shared.Of != rows || own || lacksDead || now.Sub(s.At).Abs() >= maxAge {
		return hook.GateReading{}, false
	}
	r := hook.GateReading{Counts: symptom.Counts{Delayed: s.Shared.Delayed, Dead: s.Dead, Age: s.Age}, Taken: time.Now().Add(s.At.Sub(now))}
	if !s.Shared.Counted.IsZero() {
		r.Counted = time.Now().Add(s.Shared.Counted.Sub(now))
	}
	if s.Depth.Inexact {
		r.Unsettled = s.Backlog
	} else {
		r.Ready = s.Backlog
		r.InWork = &s.Depth.Running
	}
	return r, true
}

// latestSamples is the last read of the history for [queueGate.SharedDepth].
type latestSamples struct {
	check outage.Check

	turn   chan struct{} // its token guards the fields below, and is held during the query
	read   time.Time
	queues tallies
}

// latestSample returns the latest sample of a queue. It is zero if there is none, or after an error.
func (c *Control) latestSample(ctx context.Context, queue string) sample {
	l := &c.samples
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return sample{}
	}
	if time.Since(l.read) >= keepSamples {
		brief, cancel := context.WithTimeout(ctx, samplesTimeout)
		defer cancel()
		call, end := database.Admit(brief, c.store.DB, admission.Poll, c.store.Name, 0)
		defer end()
		_, steps, err := c.store.recent(call, Hour, 2, c.store.now())
		l.check.Record(ctx, c.logger, samplesTask, err)
		steps[0].add(steps[1])
		l.queues = steps[0]
		l.read = time.Now()
	}
	if t := l.queues[queue]; t != nil {
		return t.Last
	}
	return sample{}
}
