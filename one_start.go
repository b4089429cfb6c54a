package settle

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/settlemq/settle/internal/format/record"
)

// This file makes an attempt limit of 1 mean one start. On every source, the process dead-letters a message
// whose handler it has cancelled. A source with leases also stores each claim, so the next delivery shows
// that a run was never settled. A job router applies the rule to its own limits, and marks the delivery.

// StartsOnce reports whether the message is dead-lettered with [ErrInterrupted] if the runtime cancels its
// handler. That holds for an attempt limit of 1, unless a transaction undoes the interrupted run. The limit
// of a typed job applies once its router has received the delivery.
func (d *Delivery) StartsOnce() bool {
	if p := d.state.policy.Load(); p != nil {
		return p.OneStart
	}
	if d.state.sess == nil {
		return false
	}
	sub := d.state.sess.sub
	return sub.options.MaxAttempts == 1 && sub.routes.Limits(d.Type).MaxAttempts <= 1 && !sub.routes.InTx
}

// claimIsItsStart reports whether d starts only once, and its stored claim stands for that start. A broker
// also redelivers the messages that were only prefetched, so there a redelivery proves nothing.
func (d *Delivery) claimIsItsStart() bool { return d.StartsOnce() && record.HasLease(d.Native) }

// leaseLoss returns the error with which a lost lease has cancelled the handler of d, or nil. A batch has
// one context, so the lease may be that of another delivery.
func (d *Delivery) leaseLoss() error {
	why := cmp.Or(d.state.batchLead.Load(), d).state.handlerCtx.endCause()
	if !errors.Is(why, ErrLeaseLost) {
		return nil
	}
	return why
}

// interrupted returns the verdict of a delivery whose handler was cancelled through no fault of its own.
func (d *Delivery) interrupted(cause error) Verdict {
	if !d.StartsOnce() || d.state.stage.Load() != stageStarted {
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
	return action != ActionSnooze && action != ActionRelease && d.state.stage.Load() == stageStarted && d.claimIsItsStart()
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
		if d, r := w.active[i], &w.results[i]; d.claimIsItsStart() && !w.skip(d, r) && !record.SyncClaim(d.Native) {
			r.decision = w.decide(d, Snooze(record.SyncPause))
			r.denied = true
		}
	}
}
