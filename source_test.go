package settle

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle/internal/testkit/services"
)

// This file has the fake source and the helpers that the tests of this package share.

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeSource is a scriptable Source for failures that a real broker rarely or never produces. Tests
// that need only normal behaviour can use settlemem.
type fakeSource struct {
	name   string
	traits Traits
	open   func(n int) error // if set, called by each Open with its number, from 1

	// If set, these replace the default Receive and Settle.
	receive func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error)
	settle  func(ctx context.Context, c *fakeConsumer, batch []Settlement)
	// If set, these are called at the start of Stop and Close.
	stopping, closing func(ctx context.Context)

	named    atomic.Int64 // calls of Name
	checkErr error        // the result of Check

	mu       sync.Mutex // guards the fields below
	opens    int
	closes   int
	stops    int
	r        Registration
	sessions []*fakeConsumer
}

type fakeConsumer struct {
	source   *fakeSource
	incoming chan []*Delivery // each element is the result of one Receive
	fail     chan error       // each element fails one Receive

	mu      sync.Mutex // guards the fields below
	settle  func(batch []Settlement)
	settled []Settlement
	calls   [][]Settlement
}

func newFake(name string, traits Traits) *fakeSource { return &fakeSource{name: name, traits: traits} }

func (f *fakeSource) Name() string {
	f.named.Add(1)
	return f.name
}

func (f *fakeSource) Place() Place { return Place{Broker: "fake", Queue: f.name} }

func (f *fakeSource) Check(Registration) error { return f.checkErr }

func (f *fakeSource) Open(_ context.Context, r Registration) (Consumer, error) {
	f.mu.Lock()
	f.opens++
	f.r = r
	open := f.open
	n := f.opens
	f.mu.Unlock()
	if open != nil {
		if err := open(n); err != nil {
			return nil, err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	c := &fakeConsumer{source: f, incoming: make(chan []*Delivery, 100), fail: make(chan error, 100)}
	f.sessions = append(f.sessions, c)
	return c, nil
}

// onOpen sets the hook that later Open calls run.
func (f *fakeSource) onOpen(open func(n int) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open = open
}

func (f *fakeSource) counts() (opens, stops, closes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.opens, f.stops, f.closes
}

// session returns the n-th session, counted from 1.
func (f *fakeSource) session(n int) *fakeConsumer {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n > len(f.sessions) {
		return nil
	}
	return f.sessions[n-1]
}

// notifyFunc returns the Registration.Notify of the last Open.
func (f *fakeSource) notifyFunc() func(Notice) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.r.Notify
}

func (f *fakeSource) notify(n Notice) { f.notifyFunc()(n) }

func (c *fakeConsumer) Traits() Traits { return c.source.traits }

func (c *fakeConsumer) Receive(ctx context.Context, buf []*Delivery) (int, error) {
	if c.source.receive != nil {
		return c.source.receive(ctx, c, buf)
	}
	return c.defaultReceive(ctx, buf)
}

// defaultReceive returns the next element of incoming or fail.
func (c *fakeConsumer) defaultReceive(ctx context.Context, buf []*Delivery) (int, error) {
	select {
	case <-ctx.Done():
		return 0, ctx.Err()
	case err := <-c.fail:
		return 0, err
	case ds := <-c.incoming:
		n := copy(buf, ds)
		if n < len(ds) {
			panic("the test sent more deliveries than fit in the Receive buffer")
		}
		return n, nil
	}
}

func (c *fakeConsumer) Settle(ctx context.Context, batch []Settlement) {
	if c.source.settle != nil {
		c.source.settle(ctx, c, batch)
		return
	}
	c.defaultSettle(batch)
}

// defaultSettle runs the onSettle hook and records the call.
func (c *fakeConsumer) defaultSettle(batch []Settlement) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range batch {
		batch[i].Err = nil
	}
	if c.settle != nil {
		c.settle(batch)
	}
	c.calls = append(c.calls, append([]Settlement(nil), batch...))
	for _, s := range batch {
		if s.Err == nil {
			c.settled = append(c.settled, s)
		}
	}
}

// settlements returns the successful settlements so far.
func (c *fakeConsumer) settlements() []Settlement {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]Settlement(nil), c.settled...)
}

// settleCalls returns the batch of each Settle call so far, including failed ones.
func (c *fakeConsumer) settleCalls() [][]Settlement {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([][]Settlement(nil), c.calls...)
}

// onSettle sets a hook that later Settle calls run. The hook fails a settlement by setting its Err.
func (c *fakeConsumer) onSettle(settle func(batch []Settlement)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.settle = settle
}

// failWith returns a Settle hook that fails every settlement with err.
func failWith(err error) func(batch []Settlement) {
	return func(batch []Settlement) {
		for i := range batch {
			batch[i].Err = err
		}
	}
}

func (c *fakeConsumer) Stop(ctx context.Context) error {
	if c.source.stopping != nil {
		c.source.stopping(ctx)
	}
	c.source.mu.Lock()
	defer c.source.mu.Unlock()
	c.source.stops++
	return nil
}

func (c *fakeConsumer) Close(ctx context.Context) error {
	if c.source.closing != nil {
		c.source.closing(ctx)
	}
	c.source.mu.Lock()
	defer c.source.mu.Unlock()
	c.source.closes++
	return nil
}

// withRuntime runs test under a fake clock. It first starts a runtime that has one open fakeSource,
// a recorder as its observer, and a DrainTimeout of 10 s.
func withRuntime(t *testing.T, traits Traits, o Options, h Handler, test func(t *testing.T, f *fakeSource, r *running, seen *recorder)) {
	t.Helper()
	withSource(t, newFake("queue", traits), o, h, test)
}

// withSource is like withRuntime, but uses the given source.
func withSource(t *testing.T, f *fakeSource, o Options, h Handler, test func(t *testing.T, f *fakeSource, r *running, seen *recorder)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		seen := &recorder{}
		rt := &Runtime{Observer: seen, DrainTimeout: 10 * time.Second}
		rt.Handle(f, h, o)
		r := start(t, rt)
		synctest.Wait()
		test(t, f, r, seen)
	})
}

var discard = slog.New(slog.DiscardHandler)

// running is a Runtime whose Run has been started.
type running struct {
	*Runtime
	cancel context.CancelFunc
	result chan error
}

// start runs rt until the test ends or stop is called.
func start(t *testing.T, rt *Runtime) *running {
	t.Helper()
	if rt.Logger == nil {
		rt.Logger = discard
	}
	ctx, cancel := context.WithCancel(t.Context())
	r := &running{Runtime: rt, cancel: cancel, result: make(chan error, 1)}
	go func() {
		r.result <- rt.Run(ctx)
		close(r.result)
	}()
	t.Cleanup(func() {
		cancel()
		<-r.result
	})
	return r
}

// stop ends Run and returns its result.
func (r *running) stop() error {
	r.cancel()
	return <-r.result
}

// stopsWithin ends Run and fails the test if that takes longer than most.
func (r *running) stopsWithin(t *testing.T, most time.Duration) error {
	t.Helper()
	r.cancel()
	select {
	case err := <-r.result:
		return err
	case <-time.After(most):
		require.FailNow(t, "Run has not returned", "%v after its context ended", most)
		return nil
	}
}

// wait waits for Run to return by itself and returns its result.
func (r *running) wait() error { return <-r.result }

// recorder is an Observer that records every call.
type recorder struct {
	mu      sync.Mutex // guards the fields below
	got     []*Delivery
	settled []Settled
	notices []Notice
}

func (r *recorder) Received(ctx context.Context, d *Delivery) context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.got = append(r.got, d)
	return context.WithValue(ctx, contextKey{}, d.ID)
}

func (r *recorder) Settled(_ context.Context, s Settled) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.settled = append(r.settled, s)
}

func (r *recorder) Noticed(n Notice) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.notices = append(r.notices, n)
}

func (r *recorder) results() []Settled {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]Settled(nil), r.settled...)
}

// noticesOf returns the notices of one kind.
func (r *recorder) noticesOf(kind NoticeKind) []Notice {
	r.mu.Lock()
	defer r.mu.Unlock()
	var of []Notice
	for _, n := range r.notices {
		if n.Kind == kind {
			of = append(of, n)
		}
	}
	return of
}

func actions(settled []Settlement) (all []string) {
	for _, s := range settled {
		all = append(all, s.Delivery.ID+" "+s.Verdict.Action.String())
	}
	return all
}

// ids returns the ID of each result's delivery, in order.
func ids(ended []Settled) (all []string) {
	for _, s := range ended {
		all = append(all, s.Delivery.ID)
	}
	return all
}

func ackAll(context.Context, *Delivery) Outcome { return Ack() }

func deliveries(ids ...string) []*Delivery {
	ds := make([]*Delivery, len(ids))
	for i, id := range ids {
		ds[i] = &Delivery{ID: id, Attempt: 1}
	}
	return ds
}

var errTest = errors.New("an error of the test")

// errGone is a ConfigError that needs an operator to fix it.
var errGone = &ConfigError{Source: "queue", Setting: "Queue", Reason: "it is gone", Fix: "declare it"}

// sized returns the size of a test: short in make test, long in make test-all.
func sized[T any](short, long T) T {
	if services.All() {
		return long
	}
	return short
}
