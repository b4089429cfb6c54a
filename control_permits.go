package settle

import (
	"context"
	"slices"

	"github.com/settlemq/settle/internal/hook"
)

// This file acquires and releases the permits of Runtime.Control around each handler call.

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

// admit acquires permits for the deliveries in active[from:to] that the handler should see. It
// decides the others, so that skip reports them. The permits last until submit or the next call.
func (w *worker) admit(from, to int) {
	w.pass.Release()
	w.requests = w.requests[:0]
	at := make([]int, 0, 16)
	for i := from; i < to; i++ {
		r := &w.results[i]
		if r.denied = w.skip(w.active[i], r); !r.denied {
			w.requests = append(w.requests, w.active[i])
			at = append(at, i)
		}
	}
	if len(at) == 0 {
		return
	}
	defer clear(w.requests)
	first := &w.requests[0].state
	for n, answer := range w.pass.Acquire(first.sess.admission.Load().ctx, w.requests, first.sess.epoch.Add(first.received)) {
		d := w.requests[n]
		r := &w.results[at[n]]
		switch s := d.state.sess; answer.Kind {
		case hook.Abandoned:
			r.decision = decision{verdict: Verdict{Action: ActionRelease}}
			r.denied = true
		case hook.Deferred:
			limited := Verdict{Action: ActionRelease, Cause: ErrLimited}
			r.decision = postpone(limited, answer.Delay, d.age(), s.traits)
			r.denied = true
		}
	}
}

// commitWait is a worker's wait for the settlements that must end before it releases its permits.
type commitWait struct {
	pending int
	settled chan struct{} // receives one value for each
}

// wait returns when the settlements have ended, or their session has closed and abandoned them.
func (c commitWait) wait(s *session) {
	for range c.pending {
		select {
		case <-c.settled:
		case <-s.settleCtx.Done():
			return
		}
	}
}

// keepPermits returns the settlements for which the worker must keep its permits: those that end a
// transaction or run an event with the handler's results. If the permits have expired, it turns a
// commit into a rollback. It is called before the deliveries go to the settlers.
func (w *worker) keepPermits(active []*Delivery) (commits commitWait) {
	t := &active[0].state.sess.traits
	event := func(r result) bool { return r.verdict.Action == ActionEvent }
	if w.pass == nil || !t.Transactional && !t.Whole && !slices.ContainsFunc(w.results, event) {
		return commits
	}
	permit, lost := w.pass.Holds()
	if !permit || t.Whole && slices.ContainsFunc(w.results, func(r result) bool { return r.hold > 0 }) {
		return commits
	}
	commits.settled = make(chan struct{}, len(active))
	for i, d := range active {
		r := &w.results[i]
		// With a single writer, the transaction itself excludes other handlers and blocks the renewal.
		if lost && t.Transactional && !t.BlocksWriters && r.verdict.commits(t) {
			r.verdict = Verdict{Action: ActionRelease, Cause: ErrPermitLost}
		}
		if r.hold <= 0 {
			commits.pending++
			d.state.permitWaiter = commits.settled
		}
	}
	return commits
}

// commits reports whether settling v stores the handler's results.
func (v *Verdict) commits(t *Traits) bool {
	return v.Action == ActionEvent || v.Action == ActionAck && t.Transactional
}

// freePermit notifies the worker that waits for d, if any, that d can no longer commit.
func (d *Delivery) freePermit() {
	if waiter := d.state.permitWaiter; waiter != nil {
		d.state.permitWaiter = nil
		waiter <- struct{}{}
	}
}

// releasePermits returns the permits of the last handler call.
func (w *worker) releasePermits() {
	if w.pass != nil {
		w.pass.Release()
	}
}
