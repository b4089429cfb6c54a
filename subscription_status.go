package settle

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
)

// State is the connection state of a subscription.
type State uint8

// The states.
const (
	StateOpening State = iota + 1 // no session has opened yet
	StateOpen                     // consuming, or waiting for messages
	StatePaused                   // by Subscription.Pause, by Runtime.Control or, if Err is set, by Options.Breaker
	StateLost                     // the server is unavailable; reconnecting
	StateRefused                  // the server rejects the configuration; retrying; Err names the fix
	StateEnded                    // drained, or failed permanently
)

var stateWords = [...]string{StateOpening: "opening", StateOpen: "open", StatePaused: "paused", StateLost: "lost", StateRefused: "refused", StateEnded: "ended"}

func (s State) String() string {
	if int(s) < len(stateWords) && stateWords[s] != "" {
		return stateWords[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// Status is the current state of one subscription. It reflects a failure immediately, whereas
// [Runtime.Ready] tolerates short outages.
type Status struct {
	Source string
	Place  Place
	State  State
	Since  time.Time // when the state was entered
	// PauseRequested reports that Pause was called and Resume was not. State becomes StatePaused once
	// no handler is running, and StateOpen once a session is open after Resume.
	PauseRequested bool
	Err            error  // why the subscription is not open, or nil
	InWork         int    // in-flight deliveries: running or waiting for a worker
	Held           int    // deliveries waiting in memory for a delay or a settlement retry
	Parked         int    // deliveries whose settlement the server rejects
	Limited        bool   // Options.Rate or a shared limit is delaying the next delivery
	Counts         Counts // totals since Run started
	// SharedPause reports that the queue is paused in all processes, through Runtime.Control.
	SharedPause bool
	// TooManyLimitedKeys reports that, within the last 10 s, more keys were at a shared limit than the
	// 1,000 that a queue table can skip. Messages of other keys may then wait behind their backlog.
	TooManyLimitedKeys bool
}

// Counts holds the number of settled deliveries of a subscription, by verdict. A dead letter that
// [NoDeadLetter] discards counts as a drop.
type Counts struct {
	Ack, Drop, Retry, DeadLetter, Release int64
	Failed                                int64 // not settled; the broker redelivers them
	// Events counts settlements by custom [Event] name, including zero counts. It is nil if the
	// source defines no events.
	Events map[string]int64
	// Snooze counts snoozes. They are not included in Retry or Release.
	Snooze int64
}

// Subscriptions returns all subscriptions in the order of registration. It is safe for concurrent
// use.
func (rt *Runtime) Subscriptions() []*Subscription {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Clone(rt.subs)
}

// Status returns the status of each subscription in the order of registration. It is safe for
// concurrent use.
func (rt *Runtime) Status() []Status {
	subs := rt.Subscriptions()
	all := make([]Status, len(subs))
	for i, sub := range subs {
		all[i] = sub.Status()
	}
	return all
}

// unreadyAfter is how long Ready tolerates an outage of a subscription or service that has worked.
const unreadyAfter = 30 * time.Second

// Ready is the readiness health check. It returns nil if every subscription is open or paused and
// every [Service] works, and otherwise the joined errors of the others. A subscription that was open
// for at least 5 s has 30 s to recover, so that a server restart does not make every process
// unready. So does a service that has worked, and anything that is added while the runtime runs.
//
// Once settle's own background work has started, a row, trigger, lock or revoked privilege that makes
// it fail does not fail Ready, because every replica would fail together. [Runtime.Services] and
// [Runtime.Symptoms] show the error. The scheduler, the outbox relay and a queue with a shared limit
// still fail Ready while their server is unreachable. Every error of a custom Service counts.
func (rt *Runtime) Ready() error {
	var errs []error
	for _, sub := range rt.Subscriptions() {
		s := sub.Status()
		if sub.removed.Err() == nil {
			errs = append(errs, s.ready(sub.unavailableSince(s.Since)))
		}
	}
	for _, service := range rt.serviceList() {
		s, failing := service.health()
		errs = append(errs, s.ready(failing))
	}
	return errors.Join(errs...)
}

// ready returns why s is not ready, or nil. failing is when the current outage began.
func (s *Status) ready(failing time.Time) error {
	switch {
	case s.State == StateOpen || s.State == StatePaused || s.tolerated():
		return nil
	case s.State != StateEnded && time.Since(failing) < unreadyAfter:
		return nil
	case s.Err != nil:
		return fmt.Errorf("%s: %v since %s: %w", s.Source, s.State, s.Since.Format(time.RFC3339), s.Err)
	default:
		return fmt.Errorf("%s: %v", s.Source, s.State)
	}
}

// tolerated reports whether s has worked, and now fails for a reason that does not affect readiness.
func (s *Status) tolerated() bool {
	return (s.State == StateLost || s.State == StateRefused) && symptom.IsTolerated(s.Err)
}

// Status returns the current state of the subscription.
func (sub *Subscription) Status() Status {
	sub.mu.Lock()
	now := sub.status
	s := sub.session
	limits := sub.gate
	events := maps.Clone(sub.events)
	sub.mu.Unlock()
	now.PauseRequested, now.SharedPause = sub.pause.requested()
	of := func(a Action) int64 { return sub.counts[a].Load() }
	now.Counts = Counts{Ack: of(ActionAck), Drop: of(ActionDrop), Retry: of(ActionRetry), DeadLetter: of(ActionDeadLetter), Release: of(ActionRelease), Failed: of(0), Events: events, Snooze: of(ActionSnooze)}
	if now.State != StateEnded {
		now.InWork = sub.intake.inFlightCount()
	}
	if s != nil {
		if t := s.currentFailure(); t != nil && now.State == StateOpen {
			now.State = stateForError(t.err)
			now.Since = t.since
			now.Err = t.err
		}
		now.Limited = sub.limiter != nil && sub.limiter.Tokens() < 1
		s.waitMu.Lock()
		now.Held = s.waitCounts[waitHeld]
		now.Parked = s.waitCounts[waitParked]
		s.waitMu.Unlock()
	}
	if limits != nil && now.State == StateOpen {
		shared := limits.Status()
		now.Limited = now.Limited || shared.Limited
		now.TooManyLimitedKeys = shared.TooManyKeys
		if shared.Err != nil {
			now.State = stateForError(shared.Err)
			now.Since = shared.Since
			now.Err = shared.Err
		}
	}
	return now
}

// registerEvents adds a zero count for each new event name.
func (sub *Subscription) registerEvents(events map[string]func(Args) error) {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if sub.events == nil && len(events) > 0 {
		sub.events = make(map[string]int64, len(events))
	}
	for name := range events {
		sub.events[name] += 0
	}
}

func (sub *Subscription) countEvent(name string) {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	sub.events[name]++
}

// setState sets the state of the subscription. s is the open session, or nil.
func (sub *Subscription) setState(to State, s *session, err error) {
	if to == StateLost {
		to = stateForError(err)
	}
	sub.mu.Lock()
	defer sub.mu.Unlock()
	switch up := to == StateOpen || to == StatePaused; {
	case up && sub.upSince.IsZero():
		sub.upSince = time.Now()
	case !up && !sub.upSince.IsZero():
		since := time.Now()
		if sub.session != nil {
			if t := sub.session.currentFailure(); t != nil {
				since = t.since
			}
		}
		sub.downSince = sub.outageStart(since)
		sub.upSince = time.Time{}
	}
	if sub.status.State != to {
		sub.status.State = to
		sub.status.Since = time.Now()
	}
	sub.status.Source = sub.name
	sub.status.Place = sub.place
	sub.status.Err = err
	sub.session = s
}

// swapState changes the state and its error, but only if they are currently from and was.
func (sub *Subscription) swapState(from, to State, was, err error) {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if sub.status.State == from && sub.status.Err == was {
		sub.status.State = to
		sub.status.Since = time.Now()
		sub.status.Err = err
	}
}

// stateForError returns the state of a subscription that cannot receive because of err.
func stateForError(err error) State {
	if _, ok := errors.AsType[*ConfigError](err); ok {
		return StateRefused
	}
	return StateLost
}

// outageStart returns when the outage began for a subscription that stopped working at the given
// time. If it was up for less than maxBackoff, the previous outage continues. The caller holds mu.
func (sub *Subscription) outageStart(at time.Time) time.Time {
	if at.Sub(sub.upSince) >= maxBackoff {
		return at
	}
	return sub.downSince
}

// unavailableSince returns when the current outage began, given when the current state began. It
// returns zero if the subscription has never worked.
func (sub *Subscription) unavailableSince(state time.Time) time.Time {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if !sub.upSince.IsZero() { // the session is open but failing
		return sub.outageStart(state)
	}
	return sub.downSince
}

// sessionFailure is the reason why an open session cannot receive, or cannot start handlers.
type sessionFailure struct {
	since time.Time
	err   error
}

// beginReceiveOutage records why receiving fails, until [session.endReceiveOutage]. It reports
// whether the outage is new.
func (s *session) beginReceiveOutage(err error) (first bool) {
	t := &sessionFailure{since: time.Now(), err: err}
	if was := s.receiveFailure.Load(); was != nil {
		t.since = was.since
	}
	s.receiveFailure.Store(t)
	return s.receiveOutage.Begins() // after the Store, so that the end of the outage clears the failure
}

// currentFailure returns the failure of an open session, or nil.
func (s *session) currentFailure() *sessionFailure {
	if t := s.receiveFailure.Load(); t != nil {
		return t
	}
	return s.dependencyFailure.Load()
}

// noteDependency records a notice about a dependency that handlers wait for before they start. Only
// NoticeReceiving clears the failure; new deliveries do not.
func (s *session) noteDependency(n Notice) {
	if n.Kind == NoticeReceiving {
		if was := s.dependencyFailure.Swap(nil); was != nil {
			n.Delay = time.Since(was.since)
			s.sub.notify(n, false)
		}
		return
	}
	t := &sessionFailure{since: time.Now(), err: n.Err}
	was := s.dependencyFailure.Load()
	if was != nil {
		t.since = was.since
	}
	s.dependencyFailure.Store(t)
	if was == nil {
		s.sub.notify(n, false)
	}
}
