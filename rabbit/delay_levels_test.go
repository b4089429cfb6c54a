package rabbit

import (
	"context"
	"math"
	"math/rand/v2"
	"net"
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

// levelsQueue returns a source with delay levels. Its objects are deleted when the test ends.
func levelsQueue(t *testing.T, url string, longest time.Duration) *QuorumQueue {
	l := DelayLevels{Max: longest}
	name := newName()
	s := dialServer(t, url)
	s.remove(name, name+".dead")
	s.removeLevels(l, name)
	return &QuorumQueue{Broker: newBroker(t, url), Queue: name, DeclareTopology: true, Delay: l}
}

// declareFor declares the topology of q, and returns a publisher with the same Delay.
func declareFor(t *testing.T, q *QuorumQueue) *Publisher {
	t.Helper()
	topology, err := q.Topology(settle.Options{})
	require.NoError(t, err)
	require.NoError(t, q.Broker.Declare(within(t), topology))
	return &Publisher{Broker: q.Broker, RoutingKey: q.Queue, Delay: q.Delay}
}

func awaitDelayed(t *testing.T, q *QuorumQueue, want int) {
	t.Helper()
	eventually(t, func() bool {
		d, err := q.Depth(t.Context(), "")
		return err == nil && d.Delayed != nil && *d.Delayed == want
	}, "Depth counts the waiting messages")
}

// routeTime follows a message through a topology to queue "q", and adds up the TTLs on its way.
func routeTime(t *testing.T, top *Topology, exchange, key string) time.Duration {
	queue := key
	if exchange != "" {
		matching := slices.DeleteFunc(slices.Clone(top.Bindings), func(b Binding) bool {
			return b.Exchange != exchange || !topicMatches(strings.Split(b.Key, "."), strings.Split(key, "."))
		})
		require.Len(t, matching, 1, "exchange %s, key %s", exchange, key)
		if next := matching[0].ToExchange; next != "" {
			return routeTime(t, top, next, key)
		}
		queue = matching[0].Queue
	}
	if queue == "q" {
		return 0
	}
	q := top.Queues[slices.IndexFunc(top.Queues, func(q Queue) bool { return q.Name == queue })]
	if q.DeadLetter.Key != "" {
		key = q.DeadLetter.Key
	}
	return q.TTL + routeTime(t, top, q.DeadLetter.Exchange, key)
}

func TestDelayLevels_RouteAddsUpToTheDelay(t *testing.T) {
	for longest, queues := range map[time.Duration]int{0: 23, maxLevelsDelay: 23, 4 * time.Hour: 15, 7 * time.Second: 5, 1: 3} {
		l := DelayLevels{Max: longest}
		top := l.topology("q")
		require.NoError(t, top.check())
		assert.Len(t, top.Queues, queues)
		_, limit := l.place()
		require.Greater(t, limit, longest)
		delays := []time.Duration{1, exitDelay, exitDelay + 1, time.Second, limit - 1}
		for range 100 {
			delays = append(delays, 1+rand.N(limit-1))
		}
		for _, d := range delays {
			var out outgoing
			l.send("q", &out, d)
			late := routeTime(t, &top, out.exchange, out.key) - d
			require.GreaterOrEqual(t, late, time.Millisecond, d)
			require.Less(t, late, time.Second+time.Millisecond, d)
		}
	}
}

func TestDelayLevels_InvalidSettings(t *testing.T) {
	b := newBroker(t, "amqp://"+unusedAddr(t))
	for _, delay := range []Delay{DelayLevels{Max: -1}, &DelayLevels{Max: maxLevelsDelay + 1}} {
		assert.ErrorContains(t, (&ClassicQueue{Broker: b, Queue: "q", Delay: delay}).Check(registration(0, "")), "DelayLevels.Max")
		assert.ErrorContains(t, (&Publisher{Broker: b, Delay: delay}).Publish(within(t), settle.Message{}), "DelayLevels.Max")
	}
	for _, dead := range []string{"q.retry.100", "q.retry.8s"} {
		assert.ErrorContains(t, (&ClassicQueue{Broker: b, Queue: "q", Delay: DelayLevels{}}).Check(registration(0, dead)), "is a wait queue")
	}
	p := &Publisher{Broker: b, RoutingKey: "q", Delay: DelayLevels{Max: time.Minute}}
	for want, m := range map[string]settle.Message{
		"must be under":            {Delay: time.Hour},
		"raise Expires":            {Delay: 200 * time.Millisecond, Expires: time.Second},
		"too long for DelayLevels": {Delay: time.Second, To: strings.Repeat("q", maxName+1)},
	} {
		_, err := p.encode(&m, time.Now())
		assert.ErrorContains(t, err, want)
	}
}

// One message is published with a delay, retried and snoozed, while an earlier one waits for an hour.
func TestDelayLevels_WithJobOptions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, server := range []services.Service{services.Rabbit, services.Rabbit42, services.Rabbit40, services.Rabbit313, services.Rabbit310} {
		t.Run(string(server), func(t *testing.T) {
			if server == services.Rabbit42 || server == services.Rabbit313 {
				services.TestAll(t)
			}
			t.Parallel()
			q := levelsQueue(t, services.URL(t, server), 4*time.Hour)
			delays := []time.Duration{2500 * time.Millisecond, 2 * time.Second, 50 * time.Millisecond}
			outcomes := []settle.Outcome{settle.RetryAfter(delays[1], errFault), settle.Snooze(delays[2]), settle.DeadLetter(errFault)}
			var seen callLog
			started := make(chan time.Time, len(outcomes))
			s := serve(t, q, settle.JobOptions(1, q.Queue+".dead"), func(_ context.Context, d *settle.Delivery) settle.Outcome {
				started <- time.Now()
				assert.Equal(t, q.Queue, d.Key)
				assert.False(t, d.Expires.IsZero(), "the expiry is kept")
				return outcomes[seen.next(d)-1]
			})
			s.opened(1)
			previous := time.Now()
			p := &Publisher{Broker: q.Broker, RoutingKey: q.Queue, Delay: DelayLevels{}}
			headers := settle.Headers{"tenant": "eu"}
			require.NoError(t, p.Publish(within(t), settle.Message{Delay: time.Hour}, settle.Message{Delay: delays[0], Expires: time.Hour, Headers: headers}))
			s.awaitSettled(len(outcomes))
			for _, delay := range delays {
				at := <-started
				assert.GreaterOrEqual(t, at.Sub(previous), delay)
				previous = at
			}
			s.stop()
			assert.Equal(t, []int{1, 2, 2}, seen.attempts())
			assert.Equal(t, 1, seen.deliveries()[2].Snoozes)
			assert.Equal(t, "eu", seen.deliveries()[2].Headers["tenant"])
			assert.NotContains(t, s.log.String(), "Backoff")
			assert.Zero(t, s.noticed(settle.NoticeWeakened))
			awaitDelayed(t, q, 1)

			// The x-death of a forwarded message names the levels that it passes again.
			require.NoError(t, p.Publish(within(t), settle.Message{Delay: time.Second, Headers: seen.deliveries()[0].Headers}))
			again := drain(t, rawChannel(t, services.URL(t, server)), q.Queue, 1)[0]
			assert.Len(t, again.Headers[deathHeader], 2)
		})
	}
}

func TestDelayLevels_EarlyMessageWaitsAgain(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	q := levelsQueue(t, url, time.Second)
	due := time.Now().Add(time.Hour)
	var seen callLog
	s := serve(t, q, settle.Options{}, alwaysRetry(&seen))
	s.opened(1)
	ch := rawChannel(t, url)
	publishTo(t, ch, exitQueue(q.Queue).Name, amqp.Publishing{Headers: amqp.Table{dueHeader: due.UnixMilli()}})
	waiting := drain(t, ch, levelName(q.Queue, 1), 1)[0]
	assert.GreaterOrEqual(t, waiting.Headers[dueHeader], due.UnixMilli())
	assert.Empty(t, seen.deliveries())
}

func TestDelayLevels_RedeclaresADeletedLevel(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for name, remove := range map[string]func(*amqp.Channel, string) error{
		"exchange": func(ch *amqp.Channel, level string) error { return ch.ExchangeDelete(level, false, false) },
		"binding":  func(ch *amqp.Channel, level string) error { return ch.QueueUnbind(level, "*.*.*.*.*.1.#", level, nil) },
		"queue": func(ch *amqp.Channel, level string) error {
			_, err := ch.QueueDelete(level, false, false, false)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := levelsQueue(t, url, time.Minute)
			s := serve(t, q, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome {
				return settle.RetryAfter(time.Minute, errFault)
			})
			s.opened(1)
			ch := rawChannel(t, url)
			require.NoError(t, remove(ch, levelName(q.Queue, 5)))
			publishTo(t, ch, q.Queue, amqp.Publishing{})
			s.awaitSettled(1)
			awaitDelayed(t, q, 1)
			assert.Contains(t, s.log.String(), levelName(q.Queue, 5))
			assert.Equal(t, name != "binding", strings.Contains(s.log.String(), "a delay level was deleted"))
		})
	}
}

func TestDelayLevels_DeclaredElsewhere(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for name, c := range map[string]struct {
		change       func(*Topology)
		err, warning string
	}{
		"no bindings":  {change: func(*Topology) {}},
		"no queue":     {change: func(top *Topology) { top.Queues = top.Queues[:3] }, err: "has no queue"},
		"no exchange":  {change: func(top *Topology) { top.Exchanges = top.Exchanges[:1] }, err: "has no exchange"},
		"wrong TTL":    {change: func(top *Topology) { top.Queues[3].TTL = time.Hour }, err: "unexpected x-message-ttl"},
		"at most once": {change: func(top *Topology) { top.Queues[3].DeadLetter.AtLeastOnce = false }, warning: "unexpected x-dead-letter-strategy"},
	} {
		t.Run(name, func(t *testing.T) {
			q := levelsQueue(t, url, time.Second)
			top, err := q.Topology(settle.Options{})
			require.NoError(t, err)
			top.Bindings = nil
			c.change(&top)
			require.NoError(t, q.Broker.declarer(q.Broker.consuming).topology(within(t), &top))
			q.DeclareTopology = false
			warnings, err := openWarnings(t, q, 0, "")
			if c.err != "" {
				require.ErrorContains(t, err, c.err)
				return
			}
			require.NoError(t, err)
			assert.Contains(t, warnings, c.warning)
			assert.Equal(t, c.warning == "", warnings == "")
			p := &Publisher{Broker: q.Broker, RoutingKey: q.Queue, Delay: q.Delay}
			assert.NoError(t, p.Publish(within(t), settle.Message{Delay: time.Second}), "the level is bound")
		})
	}
}

func TestDelayLevels_LeastPermissions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	l := DelayLevels{Max: time.Second}
	declareFor(t, &QuorumQueue{Broker: newBroker(t, a.guest()), Queue: "q", DeclareTopology: true, Delay: l})
	a.setPermissions(`^$`, `^amq\.default$`, `^q$`)
	denied := startError(t, &QuorumQueue{Broker: newBroker(t, a.url), Queue: "q", Delay: l}, settle.Options{})
	assert.Contains(t, denied.Fix, `write to "q.retry.2s"`)

	a.setPermissions(`^$`, `^(amq\.default|q\.retry\..*)$`, `^q$`)
	q := &QuorumQueue{Broker: newBroker(t, a.url), Queue: "q", Delay: l}
	s := serve(t, q, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Snooze(time.Second) })
	require.NoError(t, (&Publisher{Broker: q.Broker, RoutingKey: "q", Delay: l}).Publish(within(t), settle.Message{Delay: time.Second}))
	s.awaitSettled(2)
	awaitDelayed(t, q, 1)
	assert.Zero(t, s.noticed(settle.NoticeRefused))
}

func TestDelayLevels_MissingLevelFailsOnlyItsMessage(t *testing.T) {
	t.Parallel()
	q := levelsQueue(t, services.URL(t, services.Rabbit), time.Second)
	p := declareFor(t, q)
	p.Delay = DelayLevels{}
	var failed *settle.PublishError
	require.ErrorAs(t, p.Publish(within(t), settle.Message{}, settle.Message{Delay: time.Hour}, settle.Message{Delay: time.Second}), &failed)
	require.Len(t, failed.Failed, 1)
	assert.ErrorContains(t, failed.Failed[0].Err, "Max covers the delay")
	assert.ErrorIs(t, failed.Failed[0].Err, settle.ErrUnroutable)
}

func TestDelayLevels_AreNotTakenForDeadLetterQueues(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	q := levelsQueue(t, services.URL(t, services.Rabbit), time.Second)
	declareFor(t, q)
	for _, name := range []string{q.Queue, levelName(q.Queue, 1), exitQueue(q.Queue).Name} {
		var checker deadletter.LiveChecker = &deadLetters{broker: q.Broker, queue: name}
		reason, err := checker.CheckLive(within(t))
		require.NoError(t, err)
		assert.NotEmpty(t, reason, name)
	}
}

// A message passes all levels, whose TTLs are shortened. Headers that outgrew a frame on the way would
// close the consumer's connection.
func TestDelayLevels_ReservesSpaceForDeathHeaders(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	q := levelsQueue(t, url, 0)
	top, err := q.Topology(settle.Options{})
	require.NoError(t, err)
	for i := 1; i < len(top.Queues); i++ {
		top.Queues[i].TTL = time.Millisecond
	}
	require.NoError(t, q.Broker.Declare(within(t), top))
	p := &Publisher{Broker: q.Broker, RoutingKey: q.Queue, Delay: q.Delay}
	_, limit := q.Delay.place()
	m := settle.Message{Delay: limit - 1}
	require.NoError(t, p.Publish(within(t), m))
	arrived := drain(t, rawChannel(t, url), q.Queue, 1)[0]
	assert.Len(t, arrived.Headers[deathHeader], 23)
	size, _, err := headersSize(arrived.Headers)
	require.NoError(t, err)
	out, err := p.encode(&m, time.Now())
	require.NoError(t, err)
	assert.ErrorContains(t, checkFrames(&out, size), "headers too large")
}

func TestDelayLevels_RetryAboveMaxWaits(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	s := retryOnce(t, levelsQueue(t, url, time.Second), url, 1, 5*time.Second)
	assert.Zero(t, s.noticed(settle.NoticeDelayTooLong))
	assert.Zero(t, s.noticed(settle.NoticeWeakened))

	var out outgoing
	DelayLevels{}.send("q", &out, math.MaxInt64)
	assert.NotZero(t, dueOf(&amqp.Delivery{Headers: out.msg.Headers}, settle.DelayBySource), "the due time does not overflow")
}

// trapConn discards the writes that contain a text, and calls sprung.
type trapConn struct {
	net.Conn
	text   string
	sprung func()
}

func (c trapConn) Write(p []byte) (int, error) {
	if strings.Contains(string(p), c.text) {
		c.sprung()
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func TestDelayLevels_InterruptedDeclarationContinues(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	q := levelsQueue(t, url, time.Second)
	ctx, cancel := context.WithCancel(within(t))
	defer cancel()
	slow, _ := testBroker(t, url, func(c *Config) {
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			return trapConn{conn, "x-message-ttl", cancel}, err
		}
	})
	_, err := (&QuorumQueue{Broker: slow, Queue: q.Queue, DeclareTopology: true, Delay: q.Delay}).Open(ctx, registration(0, ""))
	assert.ErrorContains(t, err, "still declaring the 3 quorum queues of DelayLevels")
	assert.ErrorContains(t, err, exitQueue(q.Queue).Name)
	retryOnce(t, q, url, 1, time.Millisecond)
}
