package settle

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// This file is how a subscription pauses: its session ends as in a drain, but for the workers, which stay,
// and another one opens when it resumes.

// Pause stops receiving messages and blocks until running handlers have finished and their outcomes
// are settled. Prefetched messages are released to the broker without spending an attempt. If the
// broker cannot take them back unharmed, they are handled first; see docs/rabbitmq.md. A batch that
// is still filling runs immediately.
//
// In-process RetryAfter delays continue during the pause. They end early, with a notice, if the
// open session would block other consumers, as on Pulsar or with a single active consumer.
//
// The subscription stays paused until Resume, also across reconnects. If Pause is called before
// Run, the subscription starts paused.
//
// Pause returns an error if ctx ends first, in which case the subscription still pauses, or if
// Resume is called meanwhile. A handler that calls Pause waits for itself until ctx ends.
func (sub *Subscription) Pause(ctx context.Context) error {
	still, turned := sub.valve.turn(true)
	if sub.Status().State == StateOpening { // before Run, or as it starts
		return nil
	}
	select {
	case <-still:
		return nil
	default:
	}
	select {
	case <-still:
		return nil
	case <-turned:
		return fmt.Errorf("%s: Resume was called before running handlers finished", sub.name)
	case <-ctx.Done():
		return fmt.Errorf("%s: paused, but handlers are still running: %w", sub.name, ctx.Err())
	}
}

// Resume restarts a paused subscription, or lets an open circuit breaker try a message, and returns
// immediately. Handlers from before the pause keep running, and their outcomes count. In-process
// delays from before the pause end early, with a notice.
//
// New messages do not wait for those handlers, except on a queue that allows one active consumer.
// On Pulsar, the messages that the previous consumer prefetched also wait.
//
// Resume does not lift a pause that was set through [Runtime].Control.
func (sub *Subscription) Resume() {
	sub.valve.turn(false)
	sub.try()
}

// valve is the switch for the deliveries of a subscription. Its zero value is open.
type valve struct {
	mu     sync.Mutex    // guards what follows
	shut   bool          // local or shared
	local  bool          // by Subscription.Pause
	shared bool          // by Runtime.Control
	turned chan struct{} // closed at the next turn
	still  chan struct{} // closed once a pause has been reached; made anew at each turn
	ended  bool          // nothing runs any more, nor will
}

// look returns whether the valve is shut and a channel that closes when that changes.
func (v *valve) look() (shut bool, turned <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.init()
	return v.shut, v.turned
}

// asked reports which pauses are in force.
func (v *valve) asked() (local, shared bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.local, v.shared
}

// turn shuts or opens the valve and returns a channel that closes once no handler runs for that, and one that closes at the next turn.
func (v *valve) turn(shut bool) (still, turned <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.local = shut
	v.apply()
	return v.still, v.turned
}

// turnShared applies or lifts the pause of Runtime.Control.
func (v *valve) turnShared(shut bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.shared = shut
	v.apply()
}

// apply shuts the valve if any pause is in force, and otherwise opens it. The caller holds mu.
func (v *valve) apply() {
	v.init()
	if shut := v.local || v.shared; shut != v.shut {
		v.shut = shut
		close(v.turned)
		v.turned = make(chan struct{})
		if !v.ended {
			v.still = make(chan struct{})
		}
	}
}

func (v *valve) init() {
	if v.turned == nil {
		v.turned, v.still = make(chan struct{}), make(chan struct{})
	}
}

// reached says that no handler runs, if the valve is shut still.
func (v *valve) reached() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.shut {
		v.calm()
	}
}

// end says that no handler will run any more.
func (v *valve) end() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.init()
	v.ended = true
	v.calm()
}

func (v *valve) calm() {
	select {
	case <-v.still:
	default:
		close(v.still)
	}
}

// rest ends a session for a pause: what no handler has started goes back, what runs finishes, and what is held
// ends in its time or at turned, or at once if the session keeps other messages back until it closes. What cannot be settled
// then is the broker's again. If turned closes while a handler of it runs the session ends beside the next one.
// It returns false if ctx ended first: then the session is to be drained.
func (sub *Subscription) rest(ctx context.Context, s *session, turned <-chan struct{}, drain *drainClock) bool {
	const never = 100 * 365 * 24 * time.Hour
	s.retire(time.Now().Add(never), sub.setAside)
	resumed, cancel := endingWith(ctx, turned)
	defer cancel()
	if s.traits.Stranded != nil && s.waitHandled(resumed) {
		sub.handleStranded(resumed, s, drain)
		giveBack(sub.setAside())
	}
	handled := s.waitHandled(resumed)
	if handled && sub.calm(resumed) {
		sub.comes(StatePaused, s, nil)
		sub.notify(Notice{Kind: NoticePaused}, true)
		sub.valve.reached()
		if !s.traits.UntilClose {
			s.waitResolved(resumed)
		}
	}
	switch {
	case ctx.Err() != nil:
		return false
	case handled || s.over.Load():
		return sub.conclude(ctx, s)
	}
	s.leaveIntake()
	s.ended = make(chan struct{})
	sub.former = append(slices.DeleteFunc(sub.former, (*session).hasEnded), s)
	go func() {
		defer close(s.ended)
		if s.waitLast(ctx) && sub.conclude(ctx, s) {
			return
		}
		draining := drain.begin()
		end, _ := draining.Deadline()
		s.dropHolds(end)
		sub.finish(s, draining, nil)
	}()
	return true
}

// hasEnded reports whether a session that outlived a pause has ended.
func (s *session) hasEnded() bool {
	select {
	case <-s.ended:
		return true
	default:
		return false
	}
}

// conclude ends a session whose handlers have ended, or that is lost. It returns false if ctx ended first.
func (sub *Subscription) conclude(ctx context.Context, s *session) bool {
	s.dropHolds(time.Time{})
	settling, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	if !s.over.Load() && !s.waitResolved(settling) {
		if ctx.Err() != nil {
			return false
		}
		s.lose(fmt.Errorf("%w: closed for a pause before the server accepted all settlements", ErrSessionLost))
	}
	sub.end(s)
	return true
}

// calm waits until no handler runs, whatever session its delivery came from, and what those before this one had is settled. It reports
// whether that came before ctx ended.
func (sub *Subscription) calm(ctx context.Context) bool {
	return within(ctx, sub.intake.calm()) && sub.waitFormer(ctx)
}

// waitFormer waits for the sessions before this one to end, and reports whether that came before ctx ended.
func (sub *Subscription) waitFormer(ctx context.Context) bool {
	for _, s := range sub.former {
		if !within(ctx, s.ended) {
			return false
		}
	}
	return true
}

// endingWith returns a context under ctx that ends when done closes, at the latest.
func endingWith(ctx context.Context, done <-chan struct{}) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		within(ctx, done)
		cancel()
	}()
	return ctx, cancel
}

// end closes a session that has nothing left, or is lost.
func (sub *Subscription) end(s *session) {
	var err error
	if s.over.Load() {
		err = s.abandon()
	} else {
		err = s.close()
	}
	if err != nil {
		sub.logger.Debug("session did not close cleanly", "error", err)
	}
}

// setAside takes out of the workers' reach what none of them has started.
func (sub *Subscription) setAside() []*Delivery {
	back := append(sub.intake.empty(), sub.lanes.purge()...)
	n := 0
	for _, d := range back {
		n += int(d.length())
	}
	sub.intake.put(nil, n)
	return back
}
