package rabbit

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// eachCountingRule runs a test on a server that counts every return and on one that does not. The long
// suite adds the oldest server.
func eachCountingRule(t *testing.T, test func(t *testing.T, server services.Service)) {
	t.Parallel()
	for _, s := range []services.Service{services.Rabbit, services.Rabbit40, services.Rabbit310} {
		t.Run(string(s), func(t *testing.T) {
			if s == services.Rabbit310 {
				services.TestAll(t)
			}
			olderServers.Declare(t, string(s))
			t.Parallel()
			test(t, s)
		})
	}
}

// snoozing snoozes a message the given number of times, then acknowledges it.
func snoozing(seen *callLog, times int) settle.Handler {
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if seen.next(d) <= times {
			return settle.Snooze(10 * time.Millisecond)
		}
		return settle.Ack()
	}
}

func (c *callLog) snoozes() (all []int) {
	for _, d := range c.deliveries() {
		all = append(all, d.Snoozes)
	}
	return all
}

func upTo(n int) (all []int) {
	for i := range n + 1 {
		all = append(all, i)
	}
	return all
}

func (s *service) acked(n int) {
	s.t.Helper()
	eventually(s.t, func() bool { return len(s.byID(settle.ActionAck)) == n }, "the messages are acknowledged")
}

func (s *service) warnings(text string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, notice := range s.notices {
		if notice.Kind == settle.NoticeWeakened && strings.Contains(notice.Err.Error(), text) {
			n++
		}
	}
	return n
}

// The number of snoozes exceeds MaxAttempts and the server's default delivery limit.
func TestSnooze_SpendsNoAttempt(t *testing.T) {
	const times = 30
	eachCountingRule(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		for name, p := range map[string]profile{
			"classic":                      {},
			"classic, wait queue":          {delay: WaitQueue{}},
			"quorum":                       {quorum: true},
			"quorum, no delay":             {quorum: true, delay: NoDelay{}},
			"quorum, wait queue per delay": {quorum: true, delay: WaitQueue{PerDelay: true}},
			"quorum, single consumer":      {quorum: true, single: true},
		} {
			t.Run(name, func(t *testing.T) {
				if name != "classic" && name != "quorum" {
					services.Extended(t)
				}
				if _, waits := p.delay.(WaitQueue); waits {
					if server == services.Rabbit310 {
						t.Skip("3.10 may keep a message in a wait queue for three minutes; TestContractAll310 allows for that")
					}
					if server != services.Rabbit || !p.quorum {
						services.TestAll(t)
					}
				}
				t.Parallel()
				b, _ := testBroker(t, url, nil)
				queue := newName()
				remove(t, url, queue, queue+".dead", queue+".retry", queue+".retry.10")
				var seen callLog
				s := serve(t, p.source(b, queue), settle.Options{MaxAttempts: 1, DeadLetter: queue + ".dead"}, snoozing(&seen, times))
				s.opened(1)
				ch := rawChannel(t, url)
				publishTo(t, ch, queue, amqp.Publishing{MessageId: "m", Headers: amqp.Table{"mine": int16(7)}})
				s.acked(1)
				s.stop()
				assert.Equal(t, slices.Repeat([]int{1}, times+1), seen.attempts())
				assert.Equal(t, upTo(times), seen.snoozes())
				last := seen.deliveries()[times]
				assert.Equal(t, int16(7), last.Headers["mine"])
				assert.NotContains(t, last.Headers, settle.HeaderSnoozes)
				assert.Zero(t, ready(t, ch, queue)+ready(t, ch, queue+".dead"))
			})
		}
	})
}

func TestSnooze_BroadcastQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	key := newName()
	var instances [2]*service
	var seen [2]callLog
	for i := range instances {
		source := &BroadcastQueue{Broker: b, Bindings: []Binding{{Exchange: "amq.direct", Key: key}}}
		instances[i] = serve(t, source, settle.Options{MaxAttempts: 1, DeadLetter: settle.NoDeadLetter}, snoozing(&seen[i], 3*i))
		instances[i].opened(1)
	}
	require.NoError(t, (&Publisher{Broker: b, Exchange: "amq.direct", RoutingKey: key}).Publish(within(t), settle.Message{ID: "m"}))
	for i, s := range slices.Backward(instances[:]) {
		s.acked(1)
		s.stop()
		assert.Equal(t, upTo(3*i), seen[i].snoozes(), "an instance receives only its own copies")
	}
}

func TestSnooze_KeepsSpentAttemptsUntilRedrive(t *testing.T) {
	eachCountingRule(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		source := &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}
		var seen callLog
		s := serve(t, source, settle.Options{MaxAttempts: 3, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			switch seen.next(d) {
			case 1, 3, 5:
				return settle.Retry(errFault)
			case 2, 4:
				return settle.Snooze(0)
			}
			return settle.Ack()
		})
		s.opened(1)
		publishTo(t, rawChannel(t, url), queue, amqp.Publishing{MessageId: "m"})
		eventually(t, func() bool { return len(s.byID(settle.ActionDeadLetter)) == 1 }, "the message is dead-lettered")
		_, err := deadletter.Redrive(within(t), source.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		s.acked(1)
		assert.Equal(t, []int{1, 2, 2, 3, 3, 1}, seen.attempts())
		assert.Equal(t, []int{0, 0, 1, 1, 2, 0}, seen.snoozes())
	})
}

func TestSnooze_CountHeader(t *testing.T) {
	for name, c := range map[string]struct {
		headers amqp.Table
		want    int
	}{
		"copy":          {amqp.Table{settle.HeaderSnoozes: int64(3), countQueueHeader: "q"}, 3},
		"another queue": {amqp.Table{settle.HeaderSnoozes: int64(3), countQueueHeader: "other"}, 0},
		"forwarded":     {amqp.Table{settle.HeaderSnoozes: int64(3), countQueueHeader: ""}, 0},
		"text":          {amqp.Table{settle.HeaderSnoozes: "many"}, 0},
		"void":          {amqp.Table{settle.HeaderSnoozes: nil}, 0},
		"negative":      {amqp.Table{settle.HeaderSnoozes: int64(-1)}, 0},
		"huge":          {amqp.Table{settle.HeaderSnoozes: int64(1 << 62)}, maxCount},
	} {
		assert.Equal(t, c.want, takeSnoozes(c.headers, "q"), name)
		assert.NotContains(t, c.headers, settle.HeaderSnoozes, name)
	}

	out, err := (&Publisher{RoutingKey: "q"}).encode(&settle.Message{Headers: settle.Headers{settle.HeaderSnoozes: 3}}, time.Now())
	require.NoError(t, err)
	assert.NotContains(t, out.msg.Headers, settle.HeaderSnoozes, "a forwarded count is not published")

	// The server dead-letters a message with all its headers.
	letter, back := (&deadLetters{queue: "dead"}).read(&amqp.Delivery{Headers: amqp.Table{settle.HeaderSnoozes: int64(3)}})
	assert.NotContains(t, back.Headers, settle.HeaderSnoozes)
	assert.NotContains(t, letter.Message.Headers, settle.HeaderSnoozes)
}

func TestSnooze_DeferralsShareWaitQueues(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue := newName()
	ch := rawChannel(t, url)
	remove(t, url, queue, queue+".retry.500")
	c, err := (&ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: WaitQueue{PerDelay: true}}).Open(within(t), registration(0, ""))
	require.NoError(t, err)
	defer c.Close(within(t))
	publishNumbers(t, ch, queue, 0, 2)
	for i, d := range receive(t, c, 2) {
		require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: time.Duration(i+1) * 100 * time.Millisecond}))
	}
	for _, d := range receive(t, c, 2) {
		assert.Equal(t, queue+".retry.500", Deaths(d)[0].Queue)
		assert.Zero(t, d.Snoozes)
	}
}

func TestSnooze_OversizedCopyIsNotDeadLettered(t *testing.T) {
	s := settings{state: new(sourceState), queue: "q", reg: settle.Registration{MaxAttempts: 3, DeadLetter: "dead"}}
	p := s.policy(version{4, 3, 0})
	copies := p.smallerCopies(settle.Verdict{Action: settle.ActionSnooze}, new(delivery))
	require.NotEmpty(t, copies)
	for _, o := range copies {
		assert.Equal(t, "q", o.key)
	}
}

// Each stop or pause ends snoozes that wait in the process, with more messages prefetched behind them.
func TestSnooze_StopSpendsNoAttempt(t *testing.T) {
	const n, stops = 6, 3
	eachCountingRule(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		for name, c := range map[string]struct {
			profile
			pause, busy bool // busy: a handler still runs, and other messages are prefetched
		}{
			"classic, single consumer":       {profile: profile{single: true}},
			"quorum":                         {profile: profile{quorum: true}},
			"quorum, paused":                 {profile: profile{quorum: true}, pause: true, busy: true},
			"quorum, single consumer":        {profile: profile{quorum: true, single: true}},
			"quorum, single consumer, busy":  {profile: profile{quorum: true, single: true}, busy: true},
			"quorum, single consumer paused": {profile: profile{quorum: true, single: true}, pause: true},
		} {
			t.Run(name, func(t *testing.T) {
				if !c.busy {
					services.Extended(t)
				}
				t.Parallel()
				b, _ := testBroker(t, url, nil)
				queue := unique(t, url, "q")
				dead := unique(t, url, "dead")
				p := &deployment{t: t, source: c.source(b, queue), options: settle.Options{MaxAttempts: 1, DeadLetter: dead}}
				ch := rawChannel(t, url)
				calls := 0
				for round := range stops {
					var seen callLog
					stopped := make(chan struct{})
					source := &stopSignal{Source: p.source, stopped: func() { close(stopped) }}
					s := serve(t, source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
						assert.Equal(t, 1, d.Attempt)
						seen.next(d)
						if c.busy && len(seen.deliveries()) == n/2 {
							<-stopped
						}
						return settle.Snooze(10 * time.Minute)
					})
					s.opened(1)
					if round == 0 {
						publishNumbers(t, ch, queue, 0, n)
					}
					eventually(t, func() bool { return len(seen.deliveries()) == n || c.busy && len(seen.deliveries()) == n/2 }, "the messages are snoozed")
					if c.pause {
						require.NoError(t, s.runtime.Subscriptions()[0].Pause(within(t)))
					}
					s.stop()
					assert.LessOrEqual(t, len(seen.deliveries()), n+1, "the stop does not spin on snoozed messages")
					calls += len(seen.deliveries())
				}
				p.finish(n)
				p.noAttemptSpent()
				total := 0
				for _, snoozes := range p.seen.snoozes() {
					total += snoozes
				}
				assert.Equal(t, calls, total, "every snooze is counted")
				assert.Zero(t, ready(t, ch, dead))
			})
		}
	})
}

// Without the write permission no copy can be made, and the queue survives only one counted return.
func TestSnooze_ReadOnlyUser(t *testing.T) {
	const times = 5
	eachCountingRule(t, func(t *testing.T, server services.Service) {
		a := newAccount(t, server)
		a.setPermissions(".*", "^$", ".*")
		for name, c := range map[string]struct {
			args   amqp.Table
			length int // of the queue's name; a long one cuts off the server's answer about its type
		}{
			"classic":         {args: amqp.Table{"x-queue-type": "classic"}},
			"quorum":          {args: amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 1}},
			"single consumer": {args: amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 1, "x-single-active-consumer": true}},
			"long name":       {args: amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 1}, length: 110},
		} {
			t.Run(name, func(t *testing.T) {
				if name != "quorum" {
					services.Extended(t)
				}
				t.Parallel()
				queue := name + strings.Repeat("x", max(0, c.length-len(name)))
				ch := rawChannel(t, a.guest())
				_, err := ch.QueueDeclare(queue, true, false, false, false, c.args) // it is deleted with the account
				require.NoError(t, err)
				publishNumbers(t, ch, queue, 0, 1)
				b, _ := testBroker(t, a.url, nil)
				p := &deployment{t: t, source: &QuorumQueue{Broker: b, Queue: queue}}
				var seen callLog
				s := serve(t, p.source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if seen.next(d) <= times {
						return settle.Snooze(0)
					}
					return settle.Snooze(10 * time.Minute)
				})
				eventually(t, func() bool { return len(seen.deliveries()) > times }, "the message is redelivered")
				s.stop()
				assert.Equal(t, slices.Repeat([]int{1}, times+1), seen.attempts())
				assert.Equal(t, 1, s.warnings("copy of a snoozed message"))
				p.finish(1)
				if server == services.Rabbit {
					p.noAttemptSpent()
				}
			})
		}
	})
}

func TestSnooze_FullQueue(t *testing.T) {
	services.Extended(t)
	const n, times = 4, 3
	eachCountingRule(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 0, "x-max-length": n, "x-overflow": "reject-publish"})
		b, _ := testBroker(t, url, nil)
		c, err := (&QuorumQueue{Broker: b, Queue: queue, MaxHeld: 1}).Open(within(t), registration(0, ""))
		require.NoError(t, err)
		defer c.Close(within(t))
		publishTo(t, ch, queue, amqp.Publishing{MessageId: "snoozed"})
		d := receive(t, c, 1)[0]
		publisher := &Publisher{Broker: b, RoutingKey: queue}
		for publisher.Publish(within(t), settle.Message{ID: "filler"}) == nil {
		}
		for range times {
			require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionSnooze}))
			for d = receive(t, c, 1)[0]; d.ID != "snoozed"; d = receive(t, c, 1)[0] {
				if server == services.Rabbit { // a nacked message may wait behind others
					require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionAck}))
				}
			}
			assert.Equal(t, 1, d.Attempt)
		}
	})
}

// The snooze waits in the process instead, and its copy goes to the consumed queue.
func TestSnooze_MissingWaitQueue(t *testing.T) {
	services.Extended(t)
	eachCountingRule(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 0})
		b, _ := testBroker(t, url, nil)
		remove(t, url, queue+".retry")
		require.NoError(t, b.Declare(within(t), Topology{Queues: []Queue{{Name: queue + ".retry", Kind: Classic, DeadLetter: &DeadLetterRoute{Key: queue}}}}))
		p := &deployment{t: t, source: &QuorumQueue{Broker: b, Queue: queue, Delay: WaitQueue{}}}
		var seen callLog
		s := serve(t, p.source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if seen.next(d) == 1 {
				return settle.Snooze(0)
			}
			return settle.Snooze(time.Hour)
		})
		s.opened(1)
		_, err := ch.QueueDelete(queue+".retry", false, false, false)
		require.NoError(t, err)
		publishNumbers(t, ch, queue, 0, 1)
		eventually(t, func() bool { return len(seen.deliveries()) == 2 }, "the message is redelivered")
		s.stop()
		assert.Equal(t, []int{0, 1}, seen.snoozes())
		p.source = &QuorumQueue{Broker: b, Queue: queue}
		p.finish(1)
		p.noAttemptSpent()
	})
}
