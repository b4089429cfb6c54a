package settle

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// This file implements pausing. The session stops as in a drain, but the workers stay. Resuming
// opens a new session.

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
	quiet, changed := sub.pause.setLocal(true)
	if sub.Status().State == StateOpening { // Run has not started any handler yet
		return nil
	}
	select {
	case <-quiet:
		return nil
	default:
	}
	select {
	case <-quiet:
		return nil
	case <-changed:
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
	sub.pause.setLocal(false)
	sub.startTrial()
}

// pauseSwitch records whether a subscription should be paused. Pause, Resume and Runtime.Control
// set it, and Subscription.run acts on it. The zero value is not paused.
type pauseSwitch struct {
	mu      sync.Mutex    // guards the fields below
	paused  bool          // local or shared
	local   bool          // by Subscription.Pause
	shared  bool          // by Runtime.Control
	changed chan struct{} // closed and replaced when paused changes
	quiet   chan struct{} // closed when the pause has taken effect; replaced when paused changes
	ended   bool          // the subscription has ended, so quiet stays closed
}

// current returns whether a pause is requested, and a channel that is closed when that changes.
func (v *pauseSwitch) current() (paused bool, changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.init()
	return v.paused, v.changed
}

// requested reports which pauses are in force.
func (v *pauseSwitch) requested() (local, shared bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.local, v.shared
}

// setLocal applies or lifts the pause of Subscription.Pause. It returns the current channels.
func (v *pauseSwitch) setLocal(paused bool) (quiet, changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.local = paused
	v.apply()
	return v.quiet, v.changed
}

// setShared applies or lifts the pause of Runtime.Control.
func (v *pauseSwitch) setShared(paused bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.shared = paused
	v.apply()
}

// apply updates paused from local and shared. The caller holds mu.
func (v *pauseSwitch) apply() {
	v.init()
	if paused := v.local || v.shared; paused != v.paused {
		v.paused = paused
		close(v.changed)
		v.changed = make(chan struct{})
		if !v.ended {
			v.quiet = make(chan struct{})
		}
	}
}

func (v *pauseSwitch) init() {
	if v.changed == nil {
		v.changed = make(chan struct{})
		v.quiet = make(chan struct{})
	}
}

// markQuiet records that no handler is running, unless the pause was lifted meanwhile.
func (v *pauseSwitch) markQuiet() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.paused {
		v.closeQuiet()
	}
}

// end records that no handler will run again.
func (v *pauseSwitch) end() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.init()
	v.ended = true
	v.closeQuiet()
}

func (v *pauseSwitch) closeQuiet() {
	if !isClosed(v.quiet) {
		close(v.quiet)
	}
}

// pauseSession ends s for a pause. It releases prefetched deliveries and waits for running
// handlers. Holds continue until they are due or the subscription resumes; with Traits.UntilClose
// they end immediately. Deliveries that cannot be settled then return to the broker.
//
// If the subscription resumes while handlers of s still run, s joins oldSessions and ends in the
// background. pauseSession returns false if ctx ends first. The caller must then drain s.
func (sub *Subscription) pauseSession(ctx context.Context, s *session, pauseChanged <-chan struct{}, drain *drainClock) bool {
	const never = 100 * 365 * 24 * time.Hour
	s.stop(time.Now().Add(never), sub.takePrefetched)
	resumed, cancel := cancelOnClose(ctx, pauseChanged)
	defer cancel()
	if s.traits.Stranded != nil && s.waitHandled(resumed) {
		sub.handleStranded(resumed, s, drain)
		releaseAll(sub.takePrefetched())
	}
	handled := s.waitHandled(resumed)
	if handled && sub.waitQuiet(resumed) {
		sub.setState(StatePaused, s, nil)
		sub.notify(Notice{Kind: NoticePaused}, true)
		sub.pause.markQuiet()
		if !s.traits.UntilClose {
			s.waitResolved(resumed)
		}
	}
	switch {
	case ctx.Err() != nil:
		return false
	case handled || s.isLost.Load():
		return sub.closePaused(ctx, s)
	}
	s.detachFromIntake()
	s.ended = make(chan struct{})
	sub.oldSessions = append(slices.DeleteFunc(sub.oldSessions, (*session).hasEnded), s)
	go func() {
		defer close(s.ended)
		if s.waitHandledOrLost(ctx) && sub.closePaused(ctx, s) {
			return
		}
		draining := drain.start()
		end, _ := draining.Deadline()
		s.endHoldsAfter(end)
		sub.waitAndClose(s, draining, nil)
	}()
	return true
}

// hasEnded reports whether a session that outlived a pause has ended.
func (s *session) hasEnded() bool { return isClosed(s.ended) }

// closePaused settles the remaining deliveries of a paused session and closes it. Its handlers have
// returned, or it is lost. closePaused returns false if ctx ends first.
func (sub *Subscription) closePaused(ctx context.Context, s *session) bool {
	s.endHoldsAfter(time.Time{})
	settling, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	if !s.isLost.Load() && !s.waitResolved(settling) {
		if ctx.Err() != nil {
			return false
		}
		s.lose(fmt.Errorf("%w: closed for a pause before the server accepted all settlements", ErrSessionLost))
	}
	sub.closeSession(s)
	return true
}

// waitQuiet waits until no handler of any session is running and all old sessions have ended. It
// returns false if ctx ends first.
func (sub *Subscription) waitQuiet(ctx context.Context) bool {
	return waitDone(ctx, sub.intake.whenQuiet()) && sub.waitOldSessions(ctx)
}

// waitOldSessions waits for the old sessions to end. It returns false if ctx ends first.
func (sub *Subscription) waitOldSessions(ctx context.Context) bool {
	for _, s := range sub.oldSessions {
		if !waitDone(ctx, s.ended) {
			return false
		}
	}
	return true
}

// cancelOnClose returns a child of ctx that is cancelled when done is closed.
func cancelOnClose(ctx context.Context, done <-chan struct{}) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		waitDone(ctx, done)
		cancel()
	}()
	return ctx, cancel
}

// closeSession closes a session that is lost or has no pending deliveries.
func (sub *Subscription) closeSession(s *session) {
	var err error
	if s.isLost.Load() {
		err = s.abandon()
	} else {
		err = s.close()
	}
	if err != nil {
		sub.logger.Debug("session did not close cleanly", "error", err)
	}
}

// takePrefetched removes and returns the deliveries that no worker has started, and frees their
// capacity. The intake stays open.
func (sub *Subscription) takePrefetched() []*Delivery {
	prefetched := append(sub.intake.takeAll(), sub.lanes.purge()...)
	n := 0
	for _, d := range prefetched {
		n += int(d.groupLen())
	}
	sub.intake.put(nil, n)
	return prefetched
}
