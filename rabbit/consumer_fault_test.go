package rabbit

import (
	"context"
	"fmt"
	"math/rand/v2"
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
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests run 20,000 messages through eight workers while a fault is injected, and track them
// by ID. A message has arrived when it is acked after its handler or is in the dead-letter queue.
// Duplicates are logged. A message that never arrives fails the test.

const (
	faultMessages = 20_000
	faultTimeout  = 5 * time.Minute
)

// faultRun is one run of a fault test.
type faultRun struct {
	t         *testing.T
	urls      []string // direct server URLs that bypass the fault proxy
	queue     string
	quorum    bool
	source    *capturingSource
	service   *service
	publisher *Publisher
	ctx       context.Context // ends with the test
	cancel    context.CancelFunc
	gate      sync.RWMutex // handlers read-lock it; a test locks it to pause them

	mu           sync.Mutex     // guards the fields below
	in           int            // confirmed messages
	arrived      map[string]int // arrivals per ID
	settled      int
	deadLettered int
}

// eachQueueKind runs a fault test on a classic and on a quorum queue. Both have MaxAttempts, so a
// retry is a counted copy on the classic queue and a reject on the quorum queue.
func eachQueueKind(t *testing.T, fault func(t *testing.T, quorum bool)) {
	services.TestAll(t)
	for _, quorum := range []bool{false, true} {
		name := map[bool]string{false: "classic", true: "quorum"}[quorum]
		t.Run(name, func(t *testing.T) { fault(t, quorum) })
	}
}

// newFaultRun starts a consumer that connects to the URLs in through. Publishing and checks use
// urls.
func newFaultRun(t *testing.T, quorum bool, through, urls []string) *faultRun {
	t.Helper()
	c := &faultRun{t: t, urls: urls, quorum: quorum, queue: unique(t, urls[0], "q"), arrived: make(map[string]int)}
	c.ctx, c.cancel = context.WithTimeout(context.Background(), faultTimeout)
	t.Cleanup(c.cancel)
	dead := c.queue + ".dead"
	t.Cleanup(func() {
		_ = c.raw(func(ch *amqp.Channel) error {
			_, _ = ch.QueueDelete(c.queue, false, false, false)
			_, err := ch.QueueDelete(dead, false, false, false)
			return err
		})
	})
	b := newBroker(t, through...)
	c.source = &capturingSource{Source: profile{quorum: quorum}.source(b, c.queue)}
	c.publisher = &Publisher{Broker: newBroker(t, urls...), RoutingKey: c.queue}
	c.service = &service{t: t, log: new(logBuffer), done: make(chan struct{})}
	c.service.start(c.source, settle.Options{Workers: 8, MaxAttempts: 10, DeadLetter: dead}, c.handle, c)
	c.service.opened(1)
	return c
}

// handle picks an outcome by message number. Most messages are acked. Some fail once, some are
// delayed, and some are dead-lettered, either immediately or at MaxAttempts.
func (c *faultRun) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	c.gate.RLock()
	defer c.gate.RUnlock()
	n, _ := strconv.Atoi(d.ID)
	switch {
	case n%100 == 2:
		return settle.DeadLetter(errFault)
	case n%100 == 3:
		return settle.Retry(errFault)
	case n%10 == 4 && d.Attempt == 1:
		return settle.Retry(errFault)
	case n%10 == 5 && d.Attempt == 1:
		return settle.RetryAfter(20*time.Millisecond, errFault)
	default:
		return settle.Ack()
	}
}

// Settled counts successful acks.
func (c *faultRun) Settled(_ context.Context, s settle.Settled) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.Err == nil && s.Verdict.Action == settle.ActionAck {
		c.arrived[s.Delivery.ID]++
		c.settled++
	}
}

func (c *faultRun) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

func (c *faultRun) Noticed(n settle.Notice) { c.service.Noticed(n) }

// raw runs f on a new channel to the first node that answers.
func (c *faultRun) raw(f func(*amqp.Channel) error) (err error) {
	for _, url := range c.urls {
		var conn *amqp.Connection
		if conn, err = amqp.Dial(url); err != nil {
			continue
		}
		defer conn.Close()
		var ch *amqp.Channel
		if ch, err = conn.Channel(); err != nil {
			continue
		}
		return f(ch)
	}
	return err
}

// publish publishes the messages numbered from first up to, but excluding, last. It resends each
// one until it is confirmed.
func (c *faultRun) publish(first, last int) {
	for first < last {
		msgs := make([]settle.Message, 0, 100)
		for n := first; n < min(first+100, last); n++ {
			msgs = append(msgs, settle.Message{ID: strconv.Itoa(n), Body: []byte(`{"n":` + strconv.Itoa(n) + `}`)})
		}
		first += len(msgs)
		for len(msgs) > 0 {
			attempt, done := context.WithTimeout(c.ctx, 10*time.Second)
			errs := settle.PublishErrors(c.publisher.Publish(attempt, msgs...), len(msgs))
			done()
			var again []settle.Message
			for i, err := range errs {
				if err != nil {
					again = append(again, msgs[i])
				}
			}
			c.mu.Lock()
			c.in += len(msgs) - len(again)
			c.mu.Unlock()
			if msgs = again; len(msgs) > 0 {
				if c.ctx.Err() != nil {
					return // finish reports the missing messages
				}
				time.Sleep(10 * time.Millisecond) // retry interval
			}
		}
	}
}

// publishing publishes all messages in the background, and returns a function that waits for that.
func (c *faultRun) publishing() (wait func()) {
	var w sync.WaitGroup
	w.Go(func() { c.publish(0, faultMessages) })
	c.t.Cleanup(func() {
		c.cancel()
		w.Wait()
	})
	return w.Wait
}

// progress returns the number of successful acks.
func (c *faultRun) progress() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.settled
}

// reach waits for n successful acks.
func (c *faultRun) reach(n int) {
	c.t.Helper()
	c.await(func() bool { return c.progress() >= n }, fmt.Sprintf("%d acknowledgements", n))
}

func (c *faultRun) await(condition func() bool, what string) {
	c.t.Helper()
	require.Eventually(c.t, condition, faultTimeout, 10*time.Millisecond, what)
}

// deadLetters takes the dead letters out and counts them as arrived.
func (c *faultRun) deadLetters() {
	_ = c.raw(func(ch *amqp.Channel) error {
		for {
			d, ok, err := ch.Get(c.queue+".dead", false)
			if err != nil || !ok {
				return err
			}
			c.mu.Lock()
			c.arrived[d.MessageId]++
			c.deadLettered++
			c.mu.Unlock()
			if err := d.Ack(false); err != nil {
				return err
			}
		}
	})
}

// finish waits until all total messages have arrived, and logs the number of duplicates.
func (c *faultRun) finish(total int) {
	c.t.Helper()
	missing := func() (ids []string) {
		c.deadLetters()
		c.mu.Lock()
		defer c.mu.Unlock()
		for n := range total {
			if id := strconv.Itoa(n); c.arrived[id] == 0 {
				ids = append(ids, id)
			}
		}
		return ids
	}
	deadline := time.Now().Add(faultTimeout)
	var left []string
	for left = missing(); len(left) > 0 && time.Now().Before(deadline); left = missing() {
		time.Sleep(50 * time.Millisecond) // poll interval
	}
	c.service.stop()
	c.mu.Lock()
	twice := 0
	for _, n := range c.arrived {
		twice += n - 1
	}
	c.t.Logf("%d in, %d arrived, %d of them as dead letters, %d arrived again; %d sessions, %d settlements failed for a while",
		total, len(c.arrived), c.deadLettered, twice, c.service.noticed(settle.NoticeOpened), c.service.noticed(settle.NoticeSettleFailed))
	c.mu.Unlock()
	require.Empty(c.t, left[:min(len(left), 20)], "lost: %d messages", len(left))
	c.await(func() bool {
		n := -1
		_ = c.raw(func(ch *amqp.Channel) error {
			q, err := ch.QueueDeclarePassive(c.queue, true, false, false, false, nil)
			n = q.Messages
			return err
		})
		return n == 0
	}, "the queue is empty")
}

// The connections are cut twenty times at random.
func TestFaultSevered(t *testing.T) {
	eachQueueKind(t, func(t *testing.T, quorum bool) {
		url := services.URL(t, services.Rabbit)
		line := faults.Proxy(t, url)
		c := newFaultRun(t, quorum, []string{line.URL()}, []string{url})
		wait := c.publishing()
		var cuts []int
		for range 20 {
			cuts = append(cuts, rand.IntN(faultMessages*8/10))
		}
		slices.Sort(cuts)
		for _, at := range cuts {
			c.reach(at)
			c.await(func() bool { return line.Sever() > 0 }, "there is a connection to cut")
		}
		wait()
		c.finish(faultMessages)
	})
}

// The channel is killed by an ack of a tag that does not exist.
func TestFaultBadTag(t *testing.T) {
	eachQueueKind(t, func(t *testing.T, quorum bool) {
		url := services.URL(t, services.Rabbit)
		c := newFaultRun(t, quorum, []string{url}, []string{url})
		wait := c.publishing()
		for n := range 10 {
			c.reach(n * faultMessages / 15)
			session := c.source.last.Load()
			_ = session.ch.Ack(1<<40, false)
			<-session.ch.done
		}
		wait()
		c.finish(faultMessages)
	})
}

// The node is restarted.
func TestFaultRestart(t *testing.T) {
	eachQueueKind(t, func(t *testing.T, quorum bool) {
		url := services.URL(t, services.RabbitFault)
		c := newFaultRun(t, quorum, []string{url}, []string{url})
		wait := c.publishing()
		c.reach(faultMessages / 4)
		services.Restart(t, services.RabbitFault)
		wait()
		c.finish(faultMessages)
	})
}

// The node is killed.
func TestFaultKilled(t *testing.T) {
	eachQueueKind(t, func(t *testing.T, quorum bool) {
		url := services.URL(t, services.RabbitFault)
		c := newFaultRun(t, quorum, []string{url}, []string{url})
		t.Cleanup(func() { services.Start(t, services.RabbitFault) })
		wait := c.publishing()
		c.reach(faultMessages / 4)
		services.Kill(t, services.RabbitFault)
		services.Start(t, services.RabbitFault)
		wait()
		c.finish(faultMessages)
	})
}

// The memory alarm is raised and cleared three times. During an alarm no copy can be published, but
// acks continue.
func TestFaultAlarm(t *testing.T) {
	eachQueueKind(t, func(t *testing.T, quorum bool) {
		url := services.URL(t, services.RabbitFault)
		c := newFaultRun(t, quorum, []string{url}, []string{url})
		t.Cleanup(func() { alarm(t, false) })
		c.gate.Lock()
		c.publish(0, faultMessages)
		for n := range 3 {
			before := c.progress()
			alarm(t, true)
			c.gate.Unlock()
			c.await(func() bool { return c.service.noticed(settle.NoticeBlocked) > n }, "the source reports that it is blocked")
			c.reach(before + 100)
			c.gate.Lock()
			alarm(t, false)
		}
		c.gate.Unlock()
		c.finish(faultMessages)
		assert.NotZero(t, c.service.noticed(settle.NoticeUnblocked))
	})
}

// The queue is deleted, when it is empty, and declared again.
func TestFaultDeleted(t *testing.T) {
	eachQueueKind(t, func(t *testing.T, quorum bool) {
		url := services.URL(t, services.Rabbit)
		c := newFaultRun(t, quorum, []string{url}, []string{url})
		const rounds = 10
		for n := 1; n <= rounds; n++ {
			last := n * faultMessages / rounds
			c.publish(last-faultMessages/rounds, last)
			c.await(func() bool {
				c.deadLetters()
				c.mu.Lock()
				defer c.mu.Unlock()
				return len(c.arrived) == last
			}, "the messages of this round have arrived")
			require.NoError(t, c.raw(func(ch *amqp.Channel) error {
				_, err := ch.QueueDelete(c.queue, false, false, false)
				return err
			}))
			c.service.opened(n + 1)
		}
		c.finish(faultMessages)
	})
}

// The node that leads the queue is killed, in a cluster of three.
func TestFaultLeaderKilled(t *testing.T) {
	eachQueueKind(t, func(t *testing.T, quorum bool) {
		urls := services.URLs(t, services.RabbitCluster)
		faults.Exclusive(t, string(services.RabbitCluster))
		nodes := []services.Service{services.RabbitA, services.RabbitB, services.RabbitC}
		t.Cleanup(func() {
			for _, node := range nodes {
				services.Start(t, node)
			}
		})
		c := newFaultRun(t, quorum, urls, urls)
		wait := c.publishing()
		c.reach(faultMessages / 4)
		c.gate.Lock() // otherwise all messages may be handled before the leader is found
		leader := leaderOf(t, nodes, c.queue)
		services.Kill(t, leader)
		c.gate.Unlock()
		if quorum {
			before := c.progress()
			c.reach(before + 100) // the other two nodes continue
		}
		services.Start(t, leader)
		wait()
		c.finish(faultMessages)
	})
}

// leaderOf returns the node that hosts a classic queue or leads a quorum queue.
func leaderOf(t *testing.T, nodes []services.Service, queue string) services.Service {
	t.Helper()
	for line := range strings.Lines(services.Ctl(t, nodes[0], "list_queues", "--quiet", "name", "leader", "pid")) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[0] != queue {
			continue
		}
		for _, node := range nodes {
			name := strings.ReplaceAll(string(node), "-", "_")
			if strings.Contains(fields[1], string(node)) || strings.Contains(fields[1], name) {
				return node
			}
		}
		require.Failf(t, "no such node", "%s", line)
	}
	require.Fail(t, "the queue has no leader")
	return ""
}
