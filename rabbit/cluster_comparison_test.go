package rabbit

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file compares the first program of docs/rabbitmq.md with a plain amqp091 consumer while the
// nodes of a cluster fail. Each has one worker per node, which connects only to that node, so that
// both are exposed to the same faults.

const (
	comparedWorkers = 8
	comparedWork    = 200 * time.Millisecond // per handler call
	comparedPace    = 50 * time.Millisecond  // between two messages
	comparedTimeout = 4 * time.Minute
)

// harm is what a fault has cost the workers of one client.
type harm struct {
	lost, cancelled [3]int // connections and handlers, by node
	duplicates      int    // handler calls that completed an attempt again
}

// contestant is one client with its queue.
type contestant struct {
	name, queue string

	mu        sync.Mutex // guards the fields below
	harm      harm
	completed map[string]bool // by message ID and attempt
	missing   map[string]bool // the IDs of confirmed messages that have not succeeded
	succeeded map[string]bool
}

func newContestant(t *testing.T, name, url string) *contestant {
	return &contestant{name: name, queue: unique(t, url, name), completed: map[string]bool{}, missing: map[string]bool{}, succeeded: map[string]bool{}}
}

func (c *contestant) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// work is the handler of both clients. It fails the first attempt, as the manual's program does.
func (c *contestant) work(ctx context.Context, node int, id string, first bool) (ok bool) {
	if !ctxtime.Sleep(ctx, comparedWork) {
		c.locked(func() { c.harm.cancelled[node]++ })
		return false
	}
	attempt := id + strconv.FormatBool(first)
	c.locked(func() {
		if c.completed[attempt] {
			c.harm.duplicates++
		}
		c.completed[attempt] = true
		if !first {
			c.succeeded[id] = true
			delete(c.missing, id)
		}
	})
	return !first
}

// lossCounter is the log of a Broker. It counts the losses of the consuming connection.
type lossCounter struct {
	t    *testing.T
	c    *contestant
	node int
}

func (l lossCounter) Write(line []byte) (int, error) {
	if text := string(line); strings.Contains(text, "connection lost") || strings.Contains(text, "confirms stalled") {
		l.t.Logf("node %d: %s", l.node, strings.TrimSpace(text))
		if strings.Contains(text, "connection=consuming") {
			l.c.locked(func() { l.c.harm.lost[l.node]++ })
		}
	}
	return len(line), nil
}

func (c *contestant) runApp(ctx context.Context, t *testing.T, node int, url string) {
	logger := slog.New(slog.NewTextHandler(lossCounter{t, c, node}, nil))
	broker, err := New(Config{URLs: []string{url}, Logger: logger})
	if !assert.NoError(t, err) {
		return
	}
	a := app.NewWithoutDB(app.Config{Logger: logger})
	a.Consume(broker.Jobs(c.queue), comparedWorkers, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if !c.work(ctx, node, d.ID, d.Attempt == 1) {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	})
	assert.NoError(t, errors.Join(a.Run(ctx), broker.Close(context.Background())))
}

func (c *contestant) runPlain(ctx context.Context, node int, url string) {
	for ctxtime.Sleep(ctx, 250*time.Millisecond) {
		conn, err := amqp.Dial(url)
		if err != nil {
			continue
		}
		c.consumePlain(ctx, node, conn)
		if conn.IsClosed() && ctx.Err() == nil {
			c.locked(func() { c.harm.lost[node]++ })
		}
		_ = conn.CloseDeadline(time.Now().Add(time.Second))
	}
}

// consumePlain retries by requeuing, and cancels its handlers when the channel ends.
func (c *contestant) consumePlain(ctx context.Context, node int, conn *amqp.Connection) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) })
	ch, err := conn.Channel()
	if err != nil || ch.Qos(4*comparedWorkers, 0, false) != nil {
		return
	}
	closed := ch.NotifyClose(make(chan *amqp.Error, 1))
	deliveries, err := ch.Consume(c.queue, "", false, false, false, false, nil)
	if err != nil {
		return
	}
	handling, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		<-closed
		stop()
	}()
	var workers sync.WaitGroup
	for range comparedWorkers {
		workers.Go(func() {
			for d := range deliveries {
				switch { // after a failed ack or reject, the server redelivers the message
				case handling.Err() != nil:
				case c.work(handling, node, d.MessageId, !d.Redelivered):
					_ = d.Ack(false)
				default:
					_ = d.Reject(true)
				}
			}
		})
	}
	workers.Wait()
}

// feed publishes at a steady rate until ctx ends. It does not repeat an unconfirmed message.
func (c *contestant) feed(ctx context.Context, b *Broker, prefix string) {
	p := &Publisher{Broker: b, RoutingKey: c.queue}
	for n := 0; ctxtime.Sleep(ctx, comparedPace); n++ {
		id := prefix + strconv.Itoa(n)
		publishing, cancel := context.WithTimeout(ctx, shortTimeout)
		err := p.Publish(publishing, settle.Message{ID: id})
		cancel()
		c.locked(func() {
			if err == nil && !c.succeeded[id] {
				c.missing[id] = true
			}
		})
	}
}

// comparison runs both contestants on the cluster.
type comparison struct {
	t           *testing.T
	urls        []string
	nodes       []services.Service
	app, plain  *contestant
	contestants []*contestant
}

func (r *comparison) await(what string, condition func(*contestant) bool) {
	r.t.Helper()
	for _, c := range r.contestants {
		require.Eventually(r.t, func() bool { return condition(c) }, comparedTimeout, 100*time.Millisecond, "%s: %s", c.name, what)
	}
}

// awaitProgress waits until each contestant has finished more messages.
func (r *comparison) awaitProgress() {
	r.t.Helper()
	before := make(map[*contestant]int)
	for _, c := range r.contestants {
		c.locked(func() { before[c] = len(c.succeeded) })
	}
	r.await("messages succeed", func(c *contestant) (ok bool) {
		c.locked(func() { ok = len(c.succeeded) >= before[c]+40 })
		return ok
	})
}

func (r *comparison) awaitWorkers() {
	r.t.Helper()
	s := dialServer(r.t, r.urls[0])
	r.await("all workers consume", func(c *contestant) bool {
		var q amqp.Queue
		err := s.on(func(ch *amqp.Channel) (err error) {
			q, err = ch.QueueDeclarePassive(c.queue, true, false, false, false, nil)
			return err
		})
		return err == nil && q.Consumers == len(r.nodes)
	})
}

// measure applies a fault under load, waits for every confirmed message, and returns the app's harm.
func (r *comparison) measure(name string, fault func()) (ofApp harm) {
	r.awaitWorkers()
	began := time.Now()
	ctx, stop := context.WithCancel(r.t.Context())
	var feeding sync.WaitGroup
	defer feeding.Wait()
	defer stop()
	for _, c := range r.contestants {
		c.locked(func() { c.harm = harm{} })
		b := newBroker(r.t, r.urls...)
		feeding.Go(func() { c.feed(ctx, b, name) })
	}
	r.awaitProgress()
	fault()
	r.awaitWorkers()
	r.awaitProgress()
	stop()
	feeding.Wait()
	r.await("no message is lost", func(c *contestant) (ok bool) {
		c.locked(func() { ok = len(c.missing) == 0 })
		return ok
	})
	for _, c := range r.contestants {
		c.locked(func() {
			r.t.Logf("%s, %s: lost connections %v, cancelled handlers %v, duplicates %d; %d messages so far, %v",
				name, c.name, c.harm.lost, c.harm.cancelled, c.harm.duplicates, len(c.succeeded), time.Since(began).Round(time.Second))
		})
	}
	r.app.locked(func() { ofApp = r.app.harm })
	return ofApp
}

func TestCluster_AppComparedWithAPlainConsumer(t *testing.T) {
	services.TestAll(t)
	urls := services.URLs(t, services.RabbitCluster)
	faults.Exclusive(t, string(services.RabbitCluster))
	r := &comparison{t: t, urls: urls, nodes: []services.Service{services.RabbitA, services.RabbitB, services.RabbitC}}
	r.app = newContestant(t, "app", urls[0])
	r.plain = newContestant(t, "plain", urls[0])
	r.contestants = []*contestant{r.app, r.plain}

	// All queues begin with their leader on the first node.
	admin, _ := testBroker(t, urls[0], nil)
	options := settle.JobOptions(comparedWorkers, r.app.queue+".dead")
	options.MaxCrashes = 3
	topology, err := admin.Jobs(r.app.queue).Topology(options)
	require.NoError(t, err)
	topology.Queues = append(topology.Queues, Queue{Name: r.plain.queue})
	for _, q := range topology.Queues {
		removeByName(t, urls[0], q.Name)
	}
	removeByName(t, urls[0], r.app.queue+waitSuffix+".0s")
	require.NoError(t, admin.Declare(within(t), topology))

	var workers sync.WaitGroup
	t.Cleanup(workers.Wait)
	t.Cleanup(func() {
		for _, node := range r.nodes {
			services.Start(t, node)
		}
	})
	for node, url := range urls {
		workers.Go(func() { r.app.runApp(t.Context(), t, node, url) })
		workers.Go(func() { r.plain.runPlain(t.Context(), node, url) })
	}

	leader := leaderOf(t, r.nodes, r.app.queue)
	got := r.measure("killed leader", func() {
		services.Kill(t, leader)
		r.awaitProgress()
		services.Start(t, leader)
	})
	for node := range r.nodes {
		if node != slices.Index(r.nodes, leader) {
			assert.Zero(t, got.lost[node]+got.cancelled[node], "the worker on the healthy node %d", node)
		}
	}

	r.measure("rolling restart", func() {
		for i, node := range r.nodes {
			var before, after harm
			r.app.locked(func() { before = r.app.harm })
			services.Stop(t, node)
			r.awaitProgress()
			r.app.locked(func() { after = r.app.harm })
			after.lost[i] = before.lost[i]
			after.cancelled[i] = before.cancelled[i]
			assert.Equal(t, before.lost, after.lost, "the workers on the other nodes stay connected")
			assert.Equal(t, before.cancelled, after.cancelled, "their handlers continue")
			services.Start(t, node)
			r.awaitWorkers()
		}
	})

	r.measure("lost majority", func() {
		services.Kill(t, r.nodes[1])
		services.Kill(t, r.nodes[2])
		ctxtime.Sleep(t.Context(), 3*copyTimeout) // the length of the outage: copies time out, and their channels stall
		services.Start(t, r.nodes[1])
		services.Start(t, r.nodes[2])
	})
}
