package settle

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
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
	StateEnded                    // drained, or ended by Runtime.FailFast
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
	// PauseAsked reports that Pause was called and Resume was not. State becomes StatePaused once
	// no handler is running, and StateOpen once a session is open after Resume.
	PauseAsked bool
	Err        error  // why the subscription is not open, or nil
	InWork     int    // in-flight deliveries: running or waiting for a worker
	Held       int    // deliveries waiting in memory for a delay or a settlement retry
	Parked     int    // deliveries whose settlement the server rejects
	Limited    bool   // Options.Rate or a shared limit is delaying the next delivery
	Counts     Counts // totals since Run started
	// SharedPause reports that the queue is paused in all processes, through Runtime.Control.
	SharedPause bool
	// TooManyLimitedKeys reports that, within the last 10 s, more keys were at a shared limit than the
	// 1,000 that a queue table can skip. Messages of other keys may then wait behind their backlog.
	TooManyLimitedKeys bool
}

// Counts holds the number of settled deliveries of a subscription, by verdict.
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

// unreadyAfter is how long something that worked may be away before Ready says so.
const unreadyAfter = 30 * time.Second

// Ready is the readiness health check. It returns nil if every subscription is open or paused and
// every [Service] works, and otherwise the joined errors of the others. A subscription that was open
// for at least 5 s has 30 s to recover, so that a server restart does not make every process
// unready. So does a service that has worked.
func (rt *Runtime) Ready() error {
	var errs []error
	for _, sub := range rt.Subscriptions() {
		s := sub.Status()
		errs = append(errs, s.ready(sub.awaySince(s.Since)))
	}
	for _, service := range rt.added() {
		s, failing := service.health()
		errs = append(errs, s.ready(failing))
	}
	return errors.Join(errs...)
}

// ready returns why s is not ready, or nil. failing is when the current outage began.
func (s *Status) ready(failing time.Time) error {
	switch {
	case s.State == StateOpen || s.State == StatePaused:
		return nil
	case (s.State == StateLost || s.State == StateRefused) && time.Since(failing) < unreadyAfter:
		return nil
	case s.Err != nil:
		return fmt.Errorf("%s: %v since %s: %w", s.Source, s.State, s.Since.Format(time.RFC3339), s.Err)
	default:
		return fmt.Errorf("%s: %v", s.Source, s.State)
	}
}

// Status returns the current state of the subscription.
func (sub *Subscription) Status() Status {
	sub.mu.Lock()
	now, s, limits := sub.current, sub.session, sub.gate
	events := maps.Clone(sub.events)
	sub.mu.Unlock()
	now.PauseAsked, now.SharedPause = sub.valve.asked()
	of := func(a Action) int64 { return sub.counts[a].Load() }
	now.Counts = Counts{Ack: of(ActionAck), Drop: of(ActionDrop), Retry: of(ActionRetry), DeadLetter: of(ActionDeadLetter), Release: of(ActionRelease), Failed: of(0), Events: events, Snooze: of(ActionSnooze)}
	if now.State != StateEnded {
		now.InWork = sub.intake.working()
	}
	if s != nil {
		if t := s.ailment(); t != nil && now.State == StateOpen {
			now.State, now.Since, now.Err = stateBy(t.err), t.since, t.err
		}
		now.Limited = sub.limiter != nil && sub.limiter.Tokens() < 1
		s.keeping.Lock()
		now.Held, now.Parked = s.kept[keptHeld], s.kept[keptParked]
		s.keeping.Unlock()
	}
	if limits != nil && now.State == StateOpen {
		shared := limits.Status()
		now.Limited, now.TooManyLimitedKeys = now.Limited || shared.Limited, shared.TooManyKeys
		if shared.Err != nil {
			now.State, now.Since, now.Err = stateBy(shared.Err), shared.Since, shared.Err
		}
	}
	return now
}

// knowEvents has the events of a session counted from 0.
func (sub *Subscription) knowEvents(events map[string]func(Args) error) {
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

// comes puts the subscription into a state. s is the session that is open; nil: none.
func (sub *Subscription) comes(to State, s *session, err error) {
	if to == StateLost {
		to = stateBy(err)
	}
	sub.mu.Lock()
	defer sub.mu.Unlock()
	switch works := to == StateOpen || to == StatePaused; {
	case works && sub.works.IsZero():
		sub.works = time.Now()
	case !works && !sub.works.IsZero():
		since := time.Now()
		if sub.session != nil {
			if t := sub.session.ailment(); t != nil {
				since = t.since
			}
		}
		sub.away, sub.works = sub.leaves(since), time.Time{}
	}
	if sub.current.State != to {
		sub.current.State, sub.current.Since = to, time.Now()
	}
	sub.current.Source, sub.current.Place, sub.current.Err, sub.session = sub.name, sub.place, err, s
}

// turns puts the subscription from one state into another, if it is in the first for the given reason.
func (sub *Subscription) turns(from, to State, was, err error) {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if sub.current.State == from && sub.current.Err == was {
		sub.current.State, sub.current.Since, sub.current.Err = to, time.Now(), err
	}
}

// stateBy is the state of a subscription that gets nothing because of err.
func stateBy(err error) State {
	var config *ConfigError
	if errors.As(err, &config) {
		return StateRefused
	}
	return StateLost
}

// leaves returns since when the subscription does not work, if it ends to at the given time. What ends as soon as it begins did not
// work. The caller holds mu.
func (sub *Subscription) leaves(at time.Time) time.Time {
	if at.Sub(sub.works) >= maxBackoff {
		return at
	}
	return sub.away
}

// awaySince returns since when the subscription does not work, if its state is of the given time; zero: it never did.
func (sub *Subscription) awaySince(state time.Time) time.Time {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if !sub.works.IsZero() { // its session is open, and gets nothing
		return sub.leaves(state)
	}
	return sub.away
}

// trouble is why a session that is open gets nothing, or nothing done.
type trouble struct {
	since time.Time
	err   error
}

// ails notes why the session gets nothing, until [session.receivesWell]. It reports whether that is new.
func (s *session) ails(err error) (first bool) {
	t := &trouble{since: time.Now(), err: err}
	if was := s.trouble.Load(); was != nil {
		t.since = was.since
	}
	s.trouble.Store(t)
	return s.starving.Begins() // behind it, so that its end finds the trouble
}

// ailment is what is wrong with a session that is open; nil: nothing.
func (s *session) ailment() *trouble {
	if t := s.trouble.Load(); t != nil {
		return t
	}
	return s.stuck.Load()
}

// sticks takes a notice about what handlers wait for. Deliveries that come meanwhile do not end that.
func (s *session) sticks(n Notice) {
	if n.Kind == NoticeReceiving {
		if was := s.stuck.Swap(nil); was != nil {
			n.Delay = time.Since(was.since)
			s.sub.notify(n, false)
		}
		return
	}
	t := &trouble{since: time.Now(), err: n.Err}
	was := s.stuck.Load()
	if was != nil {
		t.since = was.since
	}
	s.stuck.Store(t)
	if was == nil {
		s.sub.notify(n, false)
	}
}
