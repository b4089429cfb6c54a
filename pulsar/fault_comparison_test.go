package pulsar

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

const (
	comparedWorkers    = 8
	comparedPartitions = 6
	comparedJobTime    = 500 * time.Millisecond
)

// contestant counts what the faults cost one consumer.
type contestant struct {
	mu        sync.Mutex // guards the fields below
	lost      int        // sessions, or partition consumers of the plain client
	cancelled int
	running   int
	completed map[string]int
}

func (c *contestant) noteLoss() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lost++
}

// work runs one job, and reports whether it completed.
func (c *contestant) work(ctx context.Context, name string) bool {
	c.mu.Lock()
	c.running++
	c.mu.Unlock()
	done := ctxtime.Sleep(ctx, comparedJobTime)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running--
	if done {
		c.completed[name]++
	} else {
		c.cancelled++
	}
	return done
}

// cost is a snapshot of a contestant.
type cost struct{ lost, cancelled, duplicates, completed, running int }

func (c *contestant) cost() cost {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := cost{lost: c.lost, cancelled: c.cancelled, completed: len(c.completed), running: c.running}
	for _, n := range c.completed {
		now.duplicates += n - 1
	}
	return now
}

func (c cost) since(before cost) string {
	return fmt.Sprintf("lost %d, cancelled %d, duplicates %d", c.lost-before.lost, c.cancelled-before.cancelled, c.duplicates-before.duplicates)
}

// runApp runs the first program of docs/pulsar.md until the test ends.
func (c *contestant) runApp(t *testing.T, source *Subscription) {
	a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler)})
	a.Runtime.Observer = observer{noticed: func(n settle.Notice) {
		if n.Kind == settle.NoticeLost {
			c.noteLoss()
		}
	}}
	a.Consume(source, comparedWorkers, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if !c.work(ctx, string(d.Body)) {
			return settle.Retry(ctx.Err())
		}
		return settle.Ack()
	})
	done := make(chan error, 1)
	go func() { done <- a.Run(t.Context()) }()
	t.Cleanup(func() { assert.NoError(t, <-done) })
}

// runPlain runs a consumer with the library's defaults until the test ends.
func (c *contestant) runPlain(t *testing.T, v *server, topic string) {
	plain, err := v.raw.Subscribe(client.ConsumerOptions{
		Topic: topic, SubscriptionName: "plain", Type: client.Shared, SubscriptionInitialPosition: client.SubscriptionPositionEarliest,
		BackOffPolicyFunc: func() backoff.Policy { // called once for each reconnect
			c.noteLoss()
			return backoff.NewDefaultBackoff()
		},
	})
	require.NoError(t, err)
	var workers sync.WaitGroup
	for range comparedWorkers {
		workers.Go(func() {
			for {
				m, err := plain.Receive(t.Context())
				if err != nil {
					return
				}
				if c.work(t.Context(), string(m.Payload())) {
					_ = plain.Ack(m) // a lost ack shows as a duplicate
				}
			}
		})
	}
	t.Cleanup(func() {
		workers.Wait()
		plain.Close()
	})
}

// The app and a plain consumer read one topic through the same faults. Both complete every message, and
// the app dead-letters none. The costs are logged.
func TestFault_ComparedWithPlainClient(t *testing.T) {
	services.TestAll(t)
	s := services.PulsarFault
	services.Start(t, s)
	t.Cleanup(func() { services.Restart(t, s) }) // see TestFault_BrokerKilled
	v := serverOf(t, s)
	topic := v.topic(comparedPartitions, "")
	source := v.jobs(topic)
	dead := source.DeadLetterName()
	t.Cleanup(func() {
		v.remove(dead, 0)
		v.remove(dead+crashLogSuffix, 0)
	})
	ours := &contestant{completed: make(map[string]int)}
	plain := &contestant{completed: make(map[string]int)}
	ours.runApp(t, source)
	plain.runPlain(t, v, topic)
	await(t, "the app has not subscribed", func() bool {
		stats, err := v.stats(dead+crashLogSuffix, 0)
		return err == nil && stats.MsgInCounter > 0
	})

	publisher := &Publisher{Broker: v.broker(), Topic: topic}
	published := 0
	// during injects a fault while all workers are busy, and waits until the backlog is gone.
	during := func(fault func()) {
		names := numbered(published + 6*comparedWorkers)[published:]
		published += len(names)
		publish(t, publisher, names...)
		await(t, "the workers are idle", func() bool { return ours.cost().running > 0 && plain.cost().running > 0 })
		fault()
		awaitFor(t, services.Patience(3*time.Minute), "messages are lost", func() bool {
			stats, err := v.stats(topic, comparedPartitions)
			drained := err == nil && stats.Subscriptions[subscriptionName].MsgBacklog+stats.Subscriptions["plain"].MsgBacklog == 0
			a, b := ours.cost(), plain.cost()
			return drained && a.completed == published && b.completed == published && a.running+b.running == 0
		})
	}
	measure := func(name string, faults ...func()) (lost int) {
		a, b := ours.cost(), plain.cost()
		for _, fault := range faults {
			during(fault)
		}
		t.Logf("%s: settle: %s; plain client: %s", name, ours.cost().since(a), plain.cost().since(b))
		return ours.cost().lost - a.lost
	}

	assert.Zero(t, measure("side topics unloaded", func() {
		for _, side := range []string{source.RetryTopic, dead, dead + crashLogSuffix} {
			v.unload(side)
		}
	}))
	var unloads []func()
	for i := range comparedPartitions {
		unloads = append(unloads, func() { v.do(http.MethodPut, fmt.Sprint(path(topic), partitionMark, i, "/unload"), nil) })
	}
	measure("partitions unloaded one by one", unloads...)
	measure("graceful restart", func() { services.Restart(t, s) })
	measure("kill", func() {
		services.Kill(t, s)
		services.Start(t, s)
	})
	assert.Zero(t, v.backlogOf(dead))
}
