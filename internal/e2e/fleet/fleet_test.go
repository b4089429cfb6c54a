// Package fleet tests shared pauses and limits on RabbitMQ and Pulsar, with a SQLite control table.
package fleet

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var silent = slog.New(slog.DiscardHandler)

// fleet is one broker queue and the control table of its consumers.
type fleet struct {
	t          *testing.T
	source     func() settle.Source // returns a source with its own connections
	publisher  settle.Publisher
	deadLetter string
	database   string
}

func newFleet(t *testing.T) (f *fleet, queue string) {
	queue = fmt.Sprintf("fleet-%d", time.Now().UnixNano())
	return &fleet{t: t, deadLetter: queue + "-dead", database: filepath.Join(t.TempDir(), "control.db")}, queue
}

func onRabbit(t *testing.T, server services.Service, delay rabbit.Delay, settings rabbit.Queue) *fleet {
	url := services.URL(t, server)
	f, queue := newFleet(t)
	t.Cleanup(func() {
		conn, err := amqp.Dial(url)
		require.NoError(t, err)
		defer conn.Close()
		ch, err := conn.Channel()
		require.NoError(t, err)
		for _, name := range []string{queue, queue + ".retry", f.deadLetter} {
			_, err := ch.QueueDelete(name, false, false, false)
			assert.NoError(t, err)
		}
	})
	connect := func() *rabbit.Broker {
		b, err := rabbit.New(rabbit.Config{URLs: []string{url}, Logger: silent})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, b.Close(context.Background())) })
		return b
	}
	f.publisher = &rabbit.Publisher{Broker: connect(), RoutingKey: queue}
	f.source = func() settle.Source {
		return &rabbit.QuorumQueue{Broker: connect(), Queue: queue, DeclareTopology: true, Delay: delay, Settings: settings}
	}
	return f
}

func onPulsar(t *testing.T, kind pulsar.Type) *fleet {
	url := services.URL(t, services.Pulsar)
	token := services.PulsarToken(t)
	f, topic := newFleet(t)
	topic = services.PulsarTopic(topic)
	f.deadLetter = services.PulsarTopic(f.deadLetter)
	t.Cleanup(func() {
		for _, name := range []string{topic, f.deadLetter} {
			// A topic that remains harms no test.
			_, _ = services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+name+"?force=true", nil)
		}
	})
	connect := func() *pulsar.Broker {
		b, err := pulsar.New(pulsar.Config{URL: url, Token: token, Logger: silent, OperationTimeout: time.Minute})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, b.Close(context.Background())) })
		return b
	}
	f.publisher = &pulsar.Publisher{Broker: connect(), Topic: topic}
	f.source = func() settle.Source {
		return &pulsar.Subscription{Broker: connect(), Topic: topic, SubscriptionName: "fleet", Type: kind}
	}
	return f
}

// replica is a runtime with its own connections, like another process.
type replica struct {
	*settle.Subscription
	control  *control.Control
	queue    string
	stopping <-chan struct{}
	stop     func()
}

// start runs a replica that dead-letters a message as soon as it spends an attempt.
func (f *fleet) start(workers int, handle func(*replica, *settle.Delivery)) *replica {
	db, err := sqlite.Open(f.database, sqlite.Options{})
	require.NoError(f.t, err)
	f.t.Cleanup(func() { assert.NoError(f.t, db.Close()) })
	source := f.source()
	ctx, cancel := context.WithCancel(context.Background())
	r := &replica{control: control.New(db, control.Options{Logger: silent, Lease: time.Minute}), queue: source.Place().ControlName(), stopping: ctx.Done()}
	rt := &settle.Runtime{Control: r.control, Logger: silent, StartTimeout: services.Patience(time.Minute)}
	r.Subscription = rt.Handle(source, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		assert.Equal(f.t, 1, d.Attempt, "message %s", d.ID)
		assert.Zero(f.t, d.Snoozes, "message %s", d.ID)
		handle(r, d)
		return settle.Ack()
	}, settle.Options{Workers: workers, Prefetch: 2 * workers, MaxAttempts: 1, DeadLetter: f.deadLetter})
	assert.NoError(f.t, r.control.CreateTable(ctx))
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(f.t, <-done)
	})
	f.t.Cleanup(r.stop)
	f.await("the runtime to start", func() bool { return rt.Ready() == nil })
	return r
}

func (f *fleet) await(what string, holds func() bool) {
	f.t.Helper()
	require.Eventually(f.t, holds, services.Patience(30*time.Second), 10*time.Millisecond, "waiting for %s", what)
}

// publish publishes n messages of a tenant and returns their IDs.
func (f *fleet) publish(tenant string, n int) (ids []string) {
	msgs := make([]settle.Message, n)
	for i := range msgs {
		ids = append(ids, tenant+strconv.Itoa(i))
		msgs[i] = settle.Message{ID: ids[i], Body: []byte(ids[i]), Headers: settle.Headers{"tenant": tenant}}
	}
	require.NoError(f.t, f.publisher.Publish(f.t.Context(), msgs...))
	return ids
}

// journal records handler calls. Only the tenant "big" counts as running.
type journal struct {
	mu            sync.Mutex // guards the fields below
	running, peak int
	done          []string
}

func (j *journal) run(n int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.running += n
	j.peak = max(j.peak, j.running)
}

func (j *journal) finish(id string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.done = append(j.done, id)
}

func (j *journal) holds(condition func() bool) func() bool {
	return func() bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		return condition()
	}
}

func TestControl_LimitsTenants(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*testing.T) *fleet{
		"rabbit, wait queue": func(t *testing.T) *fleet { return onRabbit(t, services.Rabbit, rabbit.WaitQueue{}, rabbit.Queue{}) },
		"rabbit, no delay":   func(t *testing.T) *fleet { return onRabbit(t, services.Rabbit, nil, rabbit.Queue{}) },
		"pulsar":             func(t *testing.T) *fleet { return onPulsar(t, pulsar.Shared) },
		"rabbit 4.0": func(t *testing.T) *fleet {
			services.TestAll(t)
			return onRabbit(t, services.Rabbit40, nil, rabbit.Queue{})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			limitsTenants(t, open(t))
		})
	}
}

func limitsTenants(t *testing.T, f *fleet) {
	const limit, workers, backlog = 2, 4, 50 // the backlog exceeds the prefetch of both replicas
	var j journal
	proceed := make(chan struct{})
	handle := func(r *replica, d *settle.Delivery) {
		defer j.finish(d.ID)
		if d.Headers.Get("tenant") != "big" {
			return
		}
		j.run(1)
		defer j.run(-1)
		select {
		case <-proceed:
		case <-r.stopping:
		}
	}
	a := f.start(workers, handle)
	b := f.start(workers, handle)
	ctx := t.Context()
	ctl := a.control
	require.NoError(t, ctl.SetLimit(ctx, a.queue, control.Limit{By: control.ByHeader("tenant"), Concurrency: limit}))
	require.NoError(t, ctl.Pause(ctx, a.queue))
	for _, r := range []*replica{a, b} {
		f.await("the shared pause", func() bool {
			s := r.Status()
			return s.SharedPause && s.State == settle.StatePaused
		})
	}
	all := append(f.publish("big", backlog), f.publish("small", 1)...)
	require.True(t, j.holds(func() bool { return j.peak == 0 && len(j.done) == 0 })(), "a handler ran during the pause")

	require.NoError(t, ctl.Resume(ctx, a.queue))
	f.await("the small tenant, while the big one is at its limit", j.holds(func() bool { return len(j.done) == 1 && j.running == limit }))

	a.stop() // with messages that wait for the limit
	f.await("the other replica to use the whole limit", j.holds(func() bool { return j.running == limit }))
	close(proceed)
	f.await("every message", j.holds(func() bool { return len(j.done) >= len(all) }))
	b.stop()
	assert.ElementsMatch(t, all, j.done)
	assert.Equal(t, limit, j.peak)
}

func TestControl_KeepsOrderWithOneWorker(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*testing.T) *fleet{
		"rabbit": func(t *testing.T) *fleet {
			return onRabbit(t, services.Rabbit, nil, rabbit.Queue{SingleActiveConsumer: true})
		},
		"pulsar": func(t *testing.T) *fleet { return onPulsar(t, pulsar.KeyShared) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := open(t)
			var j journal
			handle := func(_ *replica, d *settle.Delivery) { j.finish(d.ID) }
			r := f.start(1, handle) // declares the queue
			require.NoError(t, r.control.SetLimit(t.Context(), r.queue, control.Limit{By: control.ByHeader("tenant"), Rate: 10}))
			r.stop() // a message that arrived during the handover could lose its position
			all := append(f.publish("big", 6), f.publish("small", 1)...)
			r = f.start(1, handle)
			f.await("every message", j.holds(func() bool { return len(j.done) == len(all) }))
			r.stop()
			assert.Equal(t, all, j.done)
		})
	}
}
