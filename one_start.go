package settle

import (
	"fmt"

	"github.com/settlemq/settle/internal/record"
)

// This file makes an attempt limit of 1 mean one start, if the source holds its messages with a lease. Such a
// source stores each claim, so the next delivery shows that a run was never settled. A job router applies the
// rule to its own limits, and marks the delivery.

// startsOnce reports whether an interruption dead-letters d. A transaction undoes an interrupted run, so
// its handler may start again.
func (d *Delivery) startsOnce() bool {
	if p := d.state.policy.Load(); p != nil {
		return p.OneStart
	}
	sub := d.state.sess.sub
	return sub.options.MaxAttempts == 1 && sub.routes.Limits(d.Type).MaxAttempts <= 1 && !sub.routes.InTx && record.HasLease(d.Native)
}

// interrupted returns the verdict of a delivery whose handler was cancelled through no fault of its own.
func (d *Delivery) interrupted(cause error) Verdict {
	if !d.startsOnce() || d.state.stage.Load() != stageStarted {
		return Verdict{Action: ActionRelease, Cause: cause}
	}
	if cause == nil {
		return Verdict{Action: ActionDeadLetter, Cause: ErrInterrupted}
	}
	return Verdict{Action: ActionDeadLetter, Cause: fmt.Errorf("%w: %w", ErrInterrupted, cause)}
}

// hasUsedItsStart reports whether the handler of d has run and must not run again. A rejected verdict is then not
// replaced with a release. The row keeps its claim, so the next delivery is dead-lettered.
func (d *Delivery) hasUsedItsStart() bool {
	action := d.state.verdict.Action
	return action != ActionSnooze && action != ActionRelease && d.state.stage.Load() == stageStarted && d.startsOnce()
}

// expired returns the verdict of a delivery whose expiry has passed. A drop would hide that the only run of a
// job was interrupted, because no router sees the job.
func (d *Delivery) expired() Verdict {
	leased, ok := d.Native.(record.Leased)
	if ok && (d.Crashes > 0 || d.Attempt == 2) && leased.HasLease() && leased.HasOneAttempt() && !d.state.sess.sub.routes.InTx {
		return Verdict{Action: ActionDeadLetter, Cause: ErrInterrupted}
	}
	return Verdict{Action: ActionDrop, Cause: ErrExpired}
}

// syncClaims makes the claims in active[from:to] durable whose deliveries start only once. A delivery
// must not start without that.
func (w *worker) syncClaims(from, to int) {
	for i := from; i < to; i++ {
		if d, r := w.active[i], &w.results[i]; d.startsOnce() && !w.skip(d, r) && !record.SyncClaim(d.Native) {
			r.decision = w.decide(d, Snooze(record.SyncPause))
			r.denied = true
		}
	}
}
