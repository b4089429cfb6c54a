package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/panics"
)

// Service is background work that starts and stops with a [Runtime], such as an outbox relay or a
// scheduler. Register one with [Runtime.Add].
type Service interface {
	// Name identifies the service in errors, logs and health checks.
	Name() string

	// Serve works until ctx ends, finishes the work in progress and returns nil. It returns an error
	// only if it cannot start or continue; the runtime then shuts down.
	//
	// Serve calls report with nil when it works, and with an error while it does not. report is safe
	// for concurrent use, does not block, and may be called repeatedly with the same result.
	Serve(ctx context.Context, report func(error)) error
}

// HeartbeatService is a [Service] that calls report at regular intervals, so that [Runtime.Symptoms]
// can show when it hangs.
type HeartbeatService interface {
	Service
	// Heartbeat returns the longest time between two calls of report. It must not block.
	Heartbeat() time.Duration
}

// Add registers services. Run starts them once all sources are open, and stops them when the drain
// begins. It waits for them until DrainTimeout and returns their errors. [Runtime.Ready] describes
// which of their failures make the process unready.
//
// While the runtime runs, Add starts the services in the background, once the sources that are opening
// are open or StartTimeout has passed. If such a service fails, the runtime continues, and Ready reports
// the error until [Runtime.Remove]. After the shutdown has begun, Add does nothing.
func (rt *Runtime) Add(services ...Service) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	e := rt.execution
	if e != nil && e.ctx.Err() != nil {
		return
	}
	for _, s := range services {
		added := &service{Service: s, removal: newRemoval(), done: make(chan struct{}), status: Status{State: StateOpening, Since: time.Now()}}
		if !isNil(s) {
			added.status.Source = s.Name()
		}
		rt.services = append(rt.services, added)
		switch {
		case e == nil:
		case isNil(s):
			added.end(&ConfigError{Source: "settle: Runtime", Setting: "Add", Reason: "the service is nil", Fix: "remove it"})
		default:
			added.failing = time.Now() // Ready tolerates the start like an outage
			e.running.Go(func() { e.serve(added, true) })
		}
	}
}

// Services returns the status of each service in the order of registration. Only Source, which is
// the service's name, State, Since and Err are set. It is safe for concurrent use.
func (rt *Runtime) Services() []Status {
	var all []Status
	for _, s := range rt.serviceList() {
		status, _ := s.health()
		all = append(all, status)
	}
	return all
}

// AddedServices returns the services that were passed to Add and not removed, in that order. It is safe
// for concurrent use.
func (rt *Runtime) AddedServices() (all []Service) {
	for _, s := range rt.serviceList() {
		all = append(all, s.Service)
	}
	return all
}

// RunContext returns a context that has the values of the one passed to Run, and ends when the drain
// begins. It returns nil before Run. It is safe for concurrent use.
func (rt *Runtime) RunContext() context.Context {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.execution == nil {
		return nil
	}
	return rt.execution.ctx
}

func (rt *Runtime) serviceList() []*service {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Clone(rt.services)
}

// service is a registered Service and its health.
type service struct {
	Service
	removal
	done chan struct{} // closed when it has ended

	mu       sync.Mutex // guards the fields below
	status   Status
	failing  time.Time // when it last stopped working; zero if it has never worked
	reported time.Time // the last call of report

	symptom     symptom.Finding // zero while the service is healthy
	symptomSeen time.Time
}

// health returns the status, and when the current outage began.
func (s *service) health() (Status, time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status, s.failing
}

// report is the callback of Serve.
func (s *service) report(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reported = time.Now()
	switch was := s.status.State; {
	case was == StateEnded:
	case err == nil:
		s.enter(StateOpen, nil)
	case was == StateOpening:
		s.status.Err = err
	default:
		if was == StateOpen || s.status.tolerated() {
			s.failing = time.Now()
		}
		s.enter(stateForError(err), err)
	}
}

// enter sets the state. The caller holds mu.
func (s *service) enter(state State, err error) {
	if s.status.State != state {
		s.status.State = state
		s.status.Since = time.Now()
	}
	s.status.Err = err
}

// end records that the service will not run again. Only the first call counts.
func (s *service) end(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.status.State != StateEnded {
		s.enter(StateEnded, err)
		close(s.done)
	}
}

// run serves until ctx ends, and then waits for the service until the drain deadline. If the
// service ends early, run calls failed.
func (s *service) run(ctx context.Context, failed func(error), drain *drainClock) (err error) {
	name := s.Name()
	result := make(chan error, 1)
	go guard(func() { result <- s.Serve(ctx, s.report) }, func(p *PanicError) {
		result <- fmt.Errorf("%s: panic: %v\n%s", name, p.Value, p.Stack)
	})
	select {
	case err = <-result:
		if ctx.Err() == nil {
			if err == nil {
				err = fmt.Errorf("%s: Serve returned before its context ended", name)
			}
			failed(err)
			return err
		}
	case <-ctx.Done():
		select {
		case err = <-result:
		case <-drain.start().Done():
			return fmt.Errorf("%s: still running: %w; raise Runtime.DrainTimeout", name, ErrDraining)
		}
	}
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// findings returns what is wrong with the service. Only watchSymptoms calls it.
func (s *service) findings(after time.Duration) []symptom.Finding {
	var heartbeat time.Duration
	if h, ok := s.Service.(HeartbeatService); ok {
		_ = panics.Call("Heartbeat", func() error { // after a panic, it has none
			heartbeat = h.Heartbeat()
			return nil
		})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	f := symptom.Finding{Kind: symptom.Service, Source: s.status.Source, Since: cmp.Or(s.symptom.Since, now), Err: s.status.Err}
	switch {
	case s.status.State == StateEnded:
		f.Text = "The service has stopped."
	case f.Err != nil:
		f.Text = cmp.Or(symptom.OutageText(f.Err), "The service keeps failing.")
	case s.status.State == StateOpening:
		f.Text = "The service has not reported since its start."
	case heartbeat > 0 && now.Sub(s.reported) > heartbeat:
		f.Text = fmt.Sprintf("The service hangs: it has not reported for %v.", symptom.Elapsed(s.reported, now))
	case now.Sub(s.symptomSeen) < after/6: // a brief success between failures is no recovery
		return []symptom.Finding{s.symptom}
	default:
		s.symptom = symptom.Finding{}
		return nil
	}
	s.symptom = f
	s.symptomSeen = now
	return []symptom.Finding{f}
}
