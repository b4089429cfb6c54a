package settle

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/gate"
)

// Control pauses and limits subscriptions across processes. Set [Runtime].Control to the result of
// control.New in package sqlq/control, which is the only implementation.
type Control interface {
	// Join is called by Run for each subscription.
	Join(ctx context.Context, m gate.Member[*Delivery]) (gate.Gate[*Delivery], error)
}

// Exclusion selects messages by the value of one field. See [Traits].Exclude.
type Exclusion struct {
	// Header names the header to compare, with [HeaderType] for Message.Type. If it is empty,
	// Message.Key is compared.
	Header string
	// Values are the excluded values, as [Headers.Get] formats them. None of them is empty.
	Values []string
}

// join connects the subscription to control, retrying until ctx ends. control may be nil.
func (sub *Subscription) join(ctx context.Context, control Control) error {
	if control == nil {
		return nil
	}
	member := gate.Member[*Delivery]{
		Queue: sub.place.ControlName(), Workers: sub.reg.Workers, Batch: sub.reg.Batch, Logger: sub.logger,
		Pause:    sub.valve.turnShared,
		Throttle: sub.intake.setThrottle,
		Revoke:   func(d *Delivery) { d.endContext(ErrPermitLost) },
	}
	if sub.place.Control == "" {
		member.Former, member.IsSpelling = sub.place.spelledName(), sub.place.isSpelling
	}
	for failures := 1; ; failures++ {
		g, err := control.Join(ctx, member)
		if err == nil {
			for _, w := range sub.crew {
				w.pass = g.Pass()
			}
			sub.mu.Lock()
			defer sub.mu.Unlock()
			sub.gate = g
			return nil
		}
		if isFinal(err) {
			return err
		}
		sub.comes(StateOpening, nil, err)
		if !ctxtime.Sleep(ctx, sub.notOpened(ctx, err, failures, true)) {
			return errors.Join(err, ctx.Err())
		}
	}
}

// announce describes a session that is starting to the gate.
func (s *session) announce() {
	if s.sub.gate == nil {
		return
	}
	t, lanes := &s.traits, s.sub.lanes.key != nil
	described := gate.Session{
		Ordered:   lanes || t.Sequential && s.sub.reg.Workers == 1 || t.Ordered && (t.Sequential || !t.Snoozes),
		Impatient: t.BlocksWriters,
	}
	// Skipping one message of a lane would let the next overtake it.
	if exclude := t.Exclude; exclude != nil && t.Snoozes && (!described.Ordered || described.Impatient) {
		described.Exclude = func(all []gate.Exclusion) {
			public := make([]Exclusion, len(all))
			for i, e := range all {
				public[i] = Exclusion(e)
			}
			exclude(public)
		}
	}
	s.sub.gate.Use(described)
}

// admission is the context under which the deliveries of a session wait for permits.
type admission struct {
	ctx  context.Context
	stop context.CancelFunc
}

// admitUntil makes deliveries wait for permits until ctx or the session ends, or stop is called.
func (s *session) admitUntil(ctx context.Context) (stop func()) {
	a := new(admission)
	a.ctx, a.stop = context.WithCancel(s.ctx.Context)
	s.admission.Store(a)
	unwatch := context.AfterFunc(ctx, a.stop)
	return func() {
		unwatch()
		a.stop()
	}
}

// admit acquires permits for the deliveries in hand[from:to] that a handler should see. It decides
// the others, so that skip reports them. The permits last until handOver or the next call.
func (w *worker) admit(from, to int) {
	w.pass.Release()
	w.asking = w.asking[:0]
	at := make([]int, 0, 16)
	for i := from; i < to; i++ {
		r := &w.results[i]
		if r.denied = w.skip(w.hand[i], r); !r.denied {
			w.asking, at = append(w.asking, w.hand[i]), append(at, i)
		}
	}
	if len(at) == 0 {
		return
	}
	defer clear(w.asking)
	first := &w.asking[0].work
	for n, answer := range w.pass.Acquire(first.sess.admission.Load().ctx, w.asking, first.sess.epoch.Add(first.received)) {
		d, r := w.asking[n], &w.results[at[n]]
		switch s := d.work.sess; answer.Kind {
		case gate.Abandoned:
			r.decision, r.denied = decision{verdict: Verdict{Action: ActionRelease}}, true
		case gate.Deferred:
			limited := Verdict{Action: ActionRelease, Cause: ErrLimited}
			r.decision, r.denied = postpone(limited, answer.Delay, time.Since(s.epoch)-d.work.received, s.traits), true
		}
	}
}

// keepPermits reports whether the worker must keep its permits until w.unsettled is done, because a
// settlement ends a transaction or runs an event with the handler's results. If the permits have
// expired, it turns a commit into a rollback. It is called before the hand goes to the settlers.
func (w *worker) keepPermits(hand []*Delivery) (keep bool) {
	t := &hand[0].work.sess.traits
	event := func(r result) bool { return r.verdict.Action == ActionEvent }
	if w.pass == nil || !t.Transactional && !t.Whole && !slices.ContainsFunc(w.results, event) {
		return false
	}
	permit, lost := w.pass.Holds()
	if !permit || t.Whole && slices.ContainsFunc(w.results, func(r result) bool { return r.hold > 0 }) {
		return false
	}
	for i, d := range hand {
		r := &w.results[i]
		// With a single writer, the transaction itself excludes other handlers and blocks the renewal.
		if lost && t.Transactional && !t.BlocksWriters && r.verdict.commits(t) {
			r.verdict = Verdict{Action: ActionRelease, Cause: ErrPermitLost}
		}
		if r.hold <= 0 {
			w.unsettled.Add(1)
			d.work.awaited, keep = &w.unsettled, true
		}
	}
	return keep
}

// commits reports whether settling v stores the handler's results.
func (v *Verdict) commits(t *Traits) bool {
	return v.Action == ActionEvent || v.Action == ActionAck && t.Transactional
}

// freePermit tells the worker that waits for d, if any, that d can no longer commit.
func (d *Delivery) freePermit() {
	if awaited := d.work.awaited; awaited != nil {
		d.work.awaited = nil
		awaited.Done()
	}
}

// releasePermits returns the permits of the last handler call.
func (w *worker) releasePermits() {
	if w.pass != nil {
		w.pass.Release()
	}
}

// setThrottle implements [gate.Member].Throttle.
func (q *intake) setThrottle(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.throttle, q.throttled = n, n != gate.NoThrottle
	q.changed()
}

// bound returns the most deliveries that may be in flight. The caller holds mu.
func (q *intake) bound() int {
	if q.throttled {
		return min(q.limit-q.excess, q.throttle)
	}
	return q.limit - q.excess
}
