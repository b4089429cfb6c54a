package settletest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/memtest"
	"github.com/settlemq/settle/settlemem"
)

// mutant describes changes to a settlemem source, usually a deliberate bug that the suite must
// detect. A hook either replaces the method of the same name or modifies its arguments or results.
// The zero value is a correct source.
type mutant struct {
	delay   settle.DelayPlace // sets Broker.Delay
	longest time.Duration     // sets Broker.LongestDelay

	traits  func(m *mutated, t *settle.Traits) // modifies the result of Traits
	open    func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error)
	receive func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error)
	arrive  func(m *mutated, d *settle.Delivery) // modifies each received delivery
	settle  func(m *mutated, ctx context.Context, batch []settle.Settlement)
	verdict func(m *mutated, s *settle.Settlement) // changes a settlement before Settle
	settled func(m *mutated, s *settle.Settlement) // changes its result after Settle
	stop    func(m *mutated, ctx context.Context) error
	close   func(m *mutated, ctx context.Context) error
	store   func(m *mutated, ctx context.Context, d *settle.Delivery, n int) error // replaces Traits.StoreCrashes
	enqueue func(m *mutated, ctx context.Context, msg settle.Message) error        // replaces Queue.Publisher
	walk    walk
	depth   func(d *settle.Depth) // modifies the result of Depth
}

// walk replaces the Walk method of the dead-letter queue q.
type walk func(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error

// mutatedLetters is a dead-letter queue whose Walk is replaced.
type mutatedLetters struct {
	deadletter.Queue
	walk walk
}

func (l mutatedLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	return l.walk(ctx, l.Queue, query, visit)
}

func (m *mutated) DeadLetters(name string) deadletter.Queue {
	q := m.queue.DeadLetters(name)
	if m.walk == nil {
		return q
	}
	return mutatedLetters{q, m.walk}
}

func (m *mutated) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	d, err := m.queue.Depth(ctx, deadLetter)
	if m.depth != nil {
		m.depth(&d)
	}
	return d, err
}

// mutated is a source, or one of its sessions, with a mutant's hooks applied.
type mutated struct {
	settle.Source
	settle.Consumer
	mutant
	*shared
	registration settle.Registration
	first        atomic.Pointer[settle.Delivery] // for mutants that remember the first delivery
	stopped      atomic.Bool                     // Stop was called
	held         sync.Map                        // hook state for each *settle.Delivery of this session
	active       atomic.Bool                     // this session holds the token of shared.single
}

// resign lets the next session of a queue with a single active consumer receive.
func (m *mutated) resign() {
	if m.active.Swap(false) {
		<-m.single
	}
}

// shared is the state that a source shares with its sessions.
type shared struct {
	broker    *settlemem.Broker
	server    *memtest.Server
	queue     *settlemem.Queue
	over      context.Context // unblocks hanging calls; ends with the case at the latest
	after     context.Context // outlives the case; ends with the enclosing test
	sessions  atomic.Int32    // opened so far
	unsettled atomic.Int64
	receives  atomic.Int64  // the calls that paced has counted
	single    chan struct{} // the active session holds its token; nil: all sessions receive
	once      atomic.Bool   // for faults that occur only once
	severed   atomic.Bool   // set by Queue.Sever
	lease     time.Duration // Spec.Lease
}

func (m *mutated) Check(r settle.Registration) error {
	if m.open != nil {
		return nil // the open hook validates the registration
	}
	return m.Source.Check(r)
}

func (m *mutated) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if m.open != nil {
		return m.open(m, ctx, r)
	}
	return m.openReal(ctx, r)
}

func (m *mutated) openReal(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := m.Source.Open(ctx, r)
	if err != nil {
		return nil, err
	}
	m.sessions.Add(1)
	return &mutated{Source: m.Source, Consumer: c, mutant: m.mutant, shared: m.shared, registration: r}, nil
}

func (m *mutated) Traits() settle.Traits {
	t := m.Consumer.Traits()
	if m.store != nil {
		t.StoreCrashes = func(ctx context.Context, d *settle.Delivery, n int) error { return m.store(m, ctx, d, n) }
	}
	if m.traits != nil {
		m.traits(m, &t)
	}
	return t
}

func (m *mutated) Receive(ctx context.Context, buf []*settle.Delivery) (n int, err error) {
	if m.single != nil && !m.active.Load() {
		select {
		case m.single <- struct{}{}:
			m.active.Store(true)
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	if m.receive != nil {
		n, err = m.receive(m, ctx, buf)
	} else {
		n, err = m.Consumer.Receive(ctx, buf)
	}
	m.unsettled.Add(int64(n))
	if m.arrive != nil {
		for _, d := range buf[:min(n, len(buf))] {
			m.arrive(m, d)
		}
	}
	return n, err
}

func (m *mutated) Settle(ctx context.Context, batch []settle.Settlement) {
	if m.settle != nil {
		m.settle(m, ctx, batch)
		m.unsettled.Add(-int64(len(batch)))
		return
	}
	asked := slices.Clone(batch)
	for i := range asked {
		if m.verdict != nil {
			m.verdict(m, &asked[i])
		}
		asked[i].Err = nil
	}
	m.Consumer.Settle(ctx, asked)
	m.unsettled.Add(-int64(len(batch)))
	for i := range asked {
		if m.settled != nil {
			m.settled(m, &asked[i])
		}
		batch[i].Err = asked[i].Err
	}
}

func (m *mutated) Stop(ctx context.Context) error {
	m.stopped.Store(true)
	if m.stop != nil {
		return m.stop(m, ctx)
	}
	return m.Consumer.Stop(ctx)
}

func (m *mutated) Close(ctx context.Context) error {
	defer m.resign()
	if m.close != nil {
		return m.close(m, ctx)
	}
	return m.Consumer.Close(ctx)
}

// Publish implements settle.Publisher.
func (m *mutated) Publish(ctx context.Context, msgs ...settle.Message) error {
	if m.enqueue == nil {
		return m.queue.Publish(ctx, msgs...)
	}
	var errs []error
	for _, msg := range msgs {
		errs = append(errs, m.enqueue(m, ctx, msg))
	}
	return errors.Join(errs...)
}

// publish puts a message into a queue of the broker.
func (m *mutated) publish(to string, msg settle.Message) {
	_ = m.broker.Queue(to).Publish(context.Background(), msg)
}

func (m *mutated) hang() { <-m.over.Done() }

const (
	mutantQueue = "orders"
	mutantDead  = "orders.dead"
)

// fixture returns a Fixture whose queues have the mutant's changes. A hanging call blocks for up to
// three times the deadline, so the suite times out first.
func (b mutant) fixture(t testing.TB, deadline time.Duration) Fixture {
	after, end := context.WithCancel(context.Background())
	t.Cleanup(end)
	source := func(t testing.TB) *mutated {
		broker := &settlemem.Broker{Delay: b.delay, LongestDelay: b.longest}
		s := &shared{broker: broker, server: memtest.Serve(broker), queue: broker.Queue(mutantQueue), after: after}
		var end context.CancelFunc
		s.over, end = context.WithTimeout(context.Background(), 3*deadline)
		t.Cleanup(end)
		return &mutated{Source: s.queue, mutant: b, shared: s}
	}
	f := Fixture{
		Deadline: deadline,
		Delay:    50 * time.Millisecond,
		Lease:    50 * time.Millisecond,
		New: func(t testing.TB, spec Spec) *Queue {
			m := source(t)
			m.lease = spec.Lease
			q := &Queue{
				Source:    m,
				Publish:   m.queue.Publish,
				Publisher: m,
				Remaining: func(context.Context) (int, error) { return m.queue.Len(), nil },
				Sever: func(context.Context) error {
					m.broker.Sever()
					m.severed.Store(true)
					return nil
				},
				PublishAttempt: func(_ context.Context, attempt int, msg settle.Message) error {
					m.queue.PublishAttempt(attempt, msg)
					return nil
				},
				Refuse: m.server.Refuse,
				Revoke: m.server.Revoke,
				Second: m,

				Nowhere: memtest.Nowhere,
				DeadLetters: func(context.Context) ([]DeadLetter, error) {
					var all []DeadLetter
					for _, msg := range m.broker.Queue(mutantDead).Messages() {
						all = append(all, DeadLetter{Body: msg.Body, Headers: msg.Headers, Cause: msg.Headers.Get(settle.HeaderDeadCause)})
					}
					return all, nil
				},
			}
			if spec.DeadLetter {
				q.DeadLetter = mutantDead
			}
			return q
		},
		Refused: func(t testing.TB) (settle.Source, settle.Options) {
			return source(t), settle.Options{MaxAttempts: 3, DeadLetter: mutantQueue}
		},
	}
	f.Ordered = map[string]func(testing.TB, Spec) *Queue{"single active consumer": func(t testing.TB, spec Spec) *Queue {
		q := f.New(t, spec)
		q.Source.(*mutated).single = make(chan struct{}, 1)
		return q
	}}
	return f
}
