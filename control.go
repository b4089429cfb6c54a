package settle

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// Control pauses and limits subscriptions across processes. Set [Runtime].Control to the result of
// control.New in package sqlq/control, which is the only implementation.
type Control interface {
	// Join is called by Run for each subscription.
	Join(ctx context.Context, m hook.GateMember[*Delivery]) (hook.Gate[*Delivery], error)
	// ReportRuntime is called once rt has started, with the context of Run. It reports the symptoms and
	// services of rt to other processes until stop is called.
	ReportRuntime(ctx context.Context, rt *Runtime) (stop func())
}

// Exclusion selects messages by the value of one field. See [Traits].Exclude.
type Exclusion struct {
	// Header names the header to compare, with [HeaderType] for Message.Type. If it is empty,
	// Message.Key is compared.
	Header string
	// Values are the excluded values, as [Headers.Get] formats them. None of them is empty.
	Values []string
}

// joinControl connects the subscription to control, retrying until ctx ends. control may be nil.
func (sub *Subscription) joinControl(ctx context.Context, control Control) error {
	if control == nil {
		return nil
	}
	member := hook.GateMember[*Delivery]{
		Queue: sub.place.ControlName(), Workers: sub.reg.Workers, Batch: sub.reg.Batch, Logger: sub.logger,
		Pause:    sub.pause.setShared,
		Throttle: sub.intake.setThrottle,
		Revoke:   func(d *Delivery) { d.endContext(ErrPermitLost) },

		Subscription: sub, Runtime: sub.rt, Load: sub.load, Watch: &sub.watch,
	}
	if sub.place.Control == "" {
		member.Former = sub.place.spelledName()
		member.IsSpelling = sub.place.isSpelling
	}
	for failures := 1; ; failures++ {
		g, err := control.Join(ctx, member)
		if err == nil {
			for _, w := range sub.workers {
				w.pass = g.Pass()
			}
			sub.mu.Lock()
			defer sub.mu.Unlock()
			sub.gate = g
			return nil
		}
		if isFatalConfigError(err) {
			return err
		}
		sub.setState(StateOpening, nil, err)
		if !ctxtime.Sleep(ctx, sub.reportOpenFailure(ctx, err, failures, true)) {
			return errors.Join(err, ctx.Err())
		}
	}
}

// load implements [hook.GateMember].Load.
func (sub *Subscription) load() (busy int, breaker bool) {
	for _, w := range sub.workers {
		if w.owner.Load() != ownerNone {
			busy++
		}
	}
	sub.breaker.mu.Lock()
	defer sub.breaker.mu.Unlock()
	return busy, sub.breaker.trips > 0
}

// countSettled adds the final result of a delivery to the reports of Runtime.Control.
func (sub *Subscription) countSettled(d *Delivery, err error) {
	if sub.gate != nil {
		s := &d.state
		sub.gate.Count(hook.Settled{Type: d.Type, Action: uint8(d.countedAction()), Failed: err != nil, Duration: s.duration, Policy: s.policy.Load()})
	}
}

// describeToGate describes a session that is starting to the gate.
func (s *session) describeToGate() {
	if s.sub.gate == nil {
		return
	}
	t := &s.traits
	lanes := s.sub.lanes.key != nil
	described := hook.GateSession{
		Ordered:   lanes || t.Sequential && s.sub.reg.Workers == 1 || t.Ordered && (t.Sequential || !t.Snoozes),
		Impatient: t.BlocksWriters,
	}
	// Skipping one message of a lane would let the next overtake it.
	if exclude := t.Exclude; exclude != nil && t.Snoozes && (!described.Ordered || described.Impatient) {
		described.Exclude = func(all []hook.Exclusion) {
			public := make([]Exclusion, len(all))
			for i, e := range all {
				public[i] = Exclusion(e)
			}
			exclude(public)
		}
	}
	s.sub.gate.Use(described)
}

// DepthReading is a [Depth] and its age. The times are by the clock of this process.
type DepthReading struct {
	Depth
	Taken   time.Time // when it was read
	Counted time.Time // when its oldest count was taken, if another process had that one cached; otherwise zero
}

// RecentDepth is like [Subscription.Depth], but returns the backlog that another process has recorded
// through Runtime.Control within maxAge, if there is one. Replicas then do not repeat each other's counts.
func (sub *Subscription) RecentDepth(ctx context.Context, maxAge time.Duration) (DepthReading, error) {
	sub.mu.Lock()
	g := sub.gate
	sub.mu.Unlock()
	if g != nil {
		if r, ok := g.SharedDepth(sub.rt.values().AddTo(ctx), maxAge); ok {
			return DepthReading{Depth(r.Counts), r.Taken, r.Counted}, nil
		}
	}
	depth, err := sub.Depth(ctx)
	return DepthReading{Depth: depth, Taken: time.Now()}, err
}
