package app

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file deletes the old jobs of the queues in the app's table.

// retention returns the service that deletes the old jobs of q, or nil if it keeps all.
func retention(q Queue, s *settings) settle.Service {
	if s.keep == (ages{}) {
		return nil
	}
	r := sqlq.Retention{KeepProcessed: s.keep.completed, KeepDead: s.keep.dead, DeadLetter: s.DeadLetter}
	const day = 24 * time.Hour
	if cmp.Or(r.KeepProcessed, day) >= day && cmp.Or(r.KeepDead, day) >= day {
		r.Every = 10 * time.Minute // every replica purges every queue
	}
	return q.Retention(r)
}

// sweepSteps deletes the rows that deleted jobs have left in the table of steps, until ctx ends. An erasure
// deletes those rows itself, so the sweep is rare unless the retention is short.
func (a *App[Q]) sweepSteps(ctx context.Context) {
	every := 10 * time.Minute
	for _, age := range []time.Duration{a.keep.completed, a.keep.dead} {
		if age > 0 {
			every = min(every, max(age, time.Second))
		}
	}
	engine.SweepStepRows(ctx, engine.NewQueue(a.db.Database(), a.table), every)
}

// appTable is what a [Base] needs of its app's table.
type appTable interface {
	// explicitAges returns the ages that Config sets, or nil if source is not a queue of the table.
	explicitAges(source settle.Source) *ages
	// retain deletes the old jobs of a queue that Consume or ConsumeTx has added.
	retain(q Queue, sub *settle.Subscription, s *settings)
	warnOfMissingRetention(sub *settle.Subscription)
}

// noTable is the appTable of [NewWithoutDB].
type noTable struct{}

func (noTable) explicitAges(settle.Source) *ages              { return nil }
func (noTable) retain(Queue, *settle.Subscription, *settings) {}
func (noTable) warnOfMissingRetention(*settle.Subscription)   {}

func (a *App[Q]) explicitAges(source settle.Source) *ages {
	q, ok := source.(Queue)
	if !ok || q.Database() != a.db.Database() {
		return nil
	}
	if t := q.Table(); t.Name != a.table.Name || t.Schema != a.table.Schema || t.Group != a.table.Group {
		return nil
	}
	return &a.explicitKeep
}

func (a *App[Q]) retain(q Queue, sub *settle.Subscription, s *settings) {
	name := q.Table().GroupValue
	if s.explicitKeep || a.explicitKeep != (ages{}) {
		a.unretained.Store(name, true) // no warning
	}
	if service := retention(q, s); service != nil {
		a.Runtime.Add(&consumeRetention{Service: service, rt: a.Runtime, sub: sub, explicit: s.explicitKeep, added: func() bool { return a.hasQueue(name) }})
	}
}

func (a *App[Q]) hasQueue(name string) bool {
	a.queuesMu.Lock()
	defer a.queuesMu.Unlock()
	return a.queues[name] != nil
}

// consumeRetention is the retention of a queue of Consume. It ends with its subscription, and as soon as the
// queue has another retention, which may keep jobs for longer.
type consumeRetention struct {
	settle.Service
	rt       *settle.Runtime
	sub      *settle.Subscription
	explicit bool        // an Option of Consume sets an age
	added    func() bool // reports whether App.Queue consumes the queue too
}

// Serve implements [settle.Service].
func (r *consumeRetention) Serve(ctx context.Context, report func(error)) error {
	if r.explicit && r.hasOther() {
		return &settle.ConfigError{Source: r.Name(), Setting: "KeepCompleted or KeepDead", Reason: "the queue has another retention", Fix: "remove the option, or that Retention"}
	}
	r.Service.(interface{ Until(func() bool) }).Until(func() bool {
		return r.hasOther() || r.sub.Status().State == settle.StateEnded
	})
	if err := r.Service.Serve(ctx, report); err != nil || ctx.Err() != nil {
		return err
	}
	report(nil)
	_ = r.rt.Remove(ctx, r) // it ends ctx, and therefore returns without waiting for Serve
	<-ctx.Done()
	return nil
}

func (r *consumeRetention) hasOther() bool {
	return r.added() || slices.ContainsFunc(r.rt.AddedServices(), func(s settle.Service) bool {
		_, ours := s.(*consumeRetention)
		return !ours && s.Name() == r.Name()
	})
}

// warnOfMissingRetention warns once of a queue of the app's table whose finished jobs nothing deletes.
func (a *App[Q]) warnOfMissingRetention(sub *settle.Subscription) {
	if limit(0, a.keep.completed) == 0 && limit(0, a.keep.dead) == 0 {
		return
	}
	place := sub.Status().Place
	name, inTable := strings.CutPrefix(place.Queue, a.table.Name+"/")
	if !inTable {
		return
	}
	q := a.consumedQueue(name, nil)
	isRetention := func(s settle.Status) bool { return s.Source == symptom.RetentionName(q.Name()) }
	if a.hasQueue(name) || q.Place() != place || slices.ContainsFunc(a.Runtime.Services(), isRetention) {
		return
	}
	if _, warned := a.unretained.LoadOrStore(name, true); !warned {
		a.logger().Warn("finished jobs are kept indefinitely", "source", q.Name(),
			"hint", "call Queue; or call Consume and set KeepCompleted, which may be app.Forever; or add the queue's Retention to the runtime")
	}
}
