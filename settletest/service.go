package settletest

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// serviceConfig describes a service that a case runs on its queue.
type serviceConfig struct {
	source  settle.Source // nil means Queue.Source
	options settle.Options
	handler settle.Handler      // set either handler
	batch   settle.BatchHandler // or batch
	drain   time.Duration       // DrainTimeout; 0 means Fixture.Deadline
}

// service is a Runtime that consumes the queue of a case. It runs until the case stops it or ends.
type service struct {
	c       *testCase
	runtime *settle.Runtime
	spy     *spy
	cancel  context.CancelFunc
	done    chan struct{} // closed when Run has returned
	err     error         // the result of Run; read only after done is closed
}

// options returns the Options for the case's queue with the given number of workers.
func (c *testCase) options(workers int) settle.Options {
	o := settle.Options{Workers: workers, MaxAttempts: c.spec.MaxAttempts, DeadLetter: c.queue.DeadLetter}
	if c.spec.Batch > 1 {
		o.BatchSize = c.spec.Batch
	}
	return o
}

// serve starts a service. Zero options default to those of the queue, with one worker.
func (c *testCase) serve(with serviceConfig) *service {
	c.Helper()
	source := with.source
	if source == nil {
		source = c.queue.Source
	}
	o := with.options
	if o.MaxAttempts == 0 && o.DeadLetter == "" {
		base := c.options(o.Workers)
		o.MaxAttempts = base.MaxAttempts
		o.DeadLetter = base.DeadLetter
		if with.batch != nil && o.BatchSize == 0 {
			o.BatchSize = base.BatchSize
		}
	}
	s := &service{
		c:       c,
		runtime: &settle.Runtime{Logger: c.logger(), Observer: c.journal, DrainTimeout: with.drain, StartTimeout: max(c.fixture.Deadline, 30*time.Second)},
		spy:     &spy{Source: source, c: c, journal: c.journal},
		done:    make(chan struct{}),
	}
	if with.drain == 0 {
		s.runtime.DrainTimeout = c.fixture.Deadline
	}
	seen := c.journal
	if with.batch != nil {
		s.runtime.HandleBatch(s.spy, func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
			for _, d := range batch {
				defer seen.begin(d)()
			}
			return with.batch(ctx, batch)
		}, o)
	} else {
		s.runtime.Handle(s.spy, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			defer seen.begin(d)()
			return with.handler(ctx, d)
		}, o)
	}
	var ctx context.Context
	ctx, s.cancel = context.WithCancel(context.Background())
	go func() {
		defer close(s.done)
		s.err = s.runtime.Run(ctx)
	}()
	c.Cleanup(func() {
		c.finish()
		s.cancel()
		if !s.returned() {
			c.violation(RuleShutdownTwice, "Run has not returned %v after its context ended", c.fixture.Deadline)
		}
	})
	return s
}

// returned waits until Run returns, and reports false on a timeout. The timeout allows for a full
// DrainTimeout and the runtime's grace period after it.
func (s *service) returned() bool {
	timer := time.NewTimer(2*s.c.fixture.Deadline + 3*time.Second)
	defer timer.Stop()
	select {
	case <-s.done:
		return true
	case <-timer.C:
		return false
	}
}

// wait waits until Run returns, and returns its error.
func (s *service) wait() error {
	s.c.Helper()
	if !s.returned() {
		s.c.fatal("Run does not return. %s", s.c.journal)
	}
	return s.err
}

// drain cancels Run's context and waits until the runtime has called Stop. The runtime then waits
// for the running handlers.
func (s *service) drain() {
	s.c.Helper()
	s.cancel()
	s.c.await(s.spy.stopped.Load, "the runtime has not called Stop after the end of Run's context")
}

// stop shuts the service down and ends the case if Run returns an error.
func (s *service) stop() {
	s.c.Helper()
	s.cancel()
	if err := s.wait(); err != nil {
		s.c.fatal("Run returned %q after a drain that should be clean. %s", err, s.c.journal)
	}
}

// traits waits until a session is open and returns its Traits.
func (s *service) traits() settle.Traits {
	s.c.Helper()
	s.awaitOpen()
	return *s.spy.traits.Load()
}

// awaitOpen waits until a session is open.
func (s *service) awaitOpen() {
	s.c.Helper()
	s.c.await(func() bool {
		select {
		case <-s.done:
			s.c.fatal("Run returned %v. %s", s.err, s.c.journal)
		default:
		}
		return s.spy.traits.Load() != nil
	}, "no session is open")
}

// gate blocks handlers until the case opens it or ends.
type gate struct {
	c      *testCase
	once   sync.Once
	opened chan struct{}
}

func (c *testCase) gate() *gate { return &gate{c: c, opened: make(chan struct{})} }

func (g *gate) open() { g.once.Do(func() { close(g.opened) }) }

func (g *gate) pass() {
	select {
	case <-g.opened:
	case <-g.c.done:
	}
}

// ack is a handler that acknowledges every delivery.
func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

// errFault is the cause with which the suite's handlers fail.
var errFault = errors.New("settletest: this attempt is to fail")
