package pulsar

import (
	"context"
	"encoding/json"
	"net/http"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// crashFixture opens sessions with MaxCrashes, each as if in a new process. The history checker has
// processes that really crash.
type crashFixture struct {
	*server
	b            *Broker
	orders, dead string
	kind         Type
	ackTimeout   time.Duration
}

func newCrashFixture(t *testing.T, partitions int, names ...string) *crashFixture {
	v := serverOf(t, services.Pulsar)
	f := &crashFixture{server: v, orders: v.topic(partitions, subscriptionName), dead: v.topic(0, "")}
	if partitions > 0 {
		v.do(http.MethodPut, path(f.dead+crashLogSuffix)+"/partitions", partitions)
	}
	t.Cleanup(func() { v.remove(f.dead+crashLogSuffix, partitions) })
	f.b = v.broker()
	f.publish(names...)
	return f
}

func (f *crashFixture) publish(names ...string) {
	publish(f.t, &Publisher{Broker: f.b, Topic: f.orders}, names...)
}

func (f *crashFixture) source() *Subscription {
	return &Subscription{Broker: f.b, Topic: f.orders, SubscriptionName: subscriptionName, Type: f.kind, AckTimeout: f.ackTimeout}
}

func (f *crashFixture) options() settle.Options {
	return settle.Options{MaxAttempts: 5, MaxCrashes: 1, DeadLetter: f.dead}
}

func (f *crashFixture) open() *consumer {
	f.t.Helper()
	c, err := f.source().Open(testContext(f.t), settle.Registration{
		Workers: 1, Prefetch: 2, Batch: 1, MaxAttempts: 5, MaxCrashes: 1, DeadLetter: f.dead, Logger: quiet, Notify: func(settle.Notice) {},
	})
	require.NoError(f.t, err)
	f.t.Cleanup(func() { closeSession(f.t, c.(*consumer)) })
	return c.(*consumer)
}

// start receives one message, checks its count, and raises the count as the runtime does.
func (f *crashFixture) start(c *consumer, crashes int) *settle.Delivery {
	f.t.Helper()
	d := take(f.t, c, 1)[0]
	require.Equal(f.t, crashes, d.Crashes)
	if crashes > 0 {
		require.NoError(f.t, c.Traits().StoreCrashes(testContext(f.t), d, crashes+1))
	}
	return d
}

// kill disconnects a session without a record or a settlement.
func kill(c *consumer) { c.shut(false) }

func TestMaxCrashes_DeadLettersOnlyTheKiller(t *testing.T) {
	t.Parallel()
	for kind, partitions := range map[Type]int{Shared: 0, KeyShared: 2} {
		t.Run(kind.String(), func(t *testing.T) {
			if kind != Shared {
				services.Extended(t)
			}
			t.Parallel()
			f := newCrashFixture(t, partitions)
			f.kind = kind
			var msgs []settle.Message
			for _, name := range []string{"killer", "a", "b"} {
				msgs = append(msgs, settle.Message{Key: "k", Body: []byte(name)})
			}
			require.NoError(t, (&Publisher{Broker: f.b, Topic: f.orders}).Publish(testContext(t), msgs...))
			for crashes := range 4 {
				c := f.open()
				assert.Equal(t, 1, f.start(c, crashes).Attempt)
				kill(c)
			}
			f.unload(f.dead + crashLogSuffix)
			j := newJournal()
			var handled []string
			r := run(t, j, f.source(), func(_ context.Context, d *settle.Delivery) settle.Outcome {
				handled = append(handled, string(d.Body))
				return settle.Ack()
			}, f.options())
			j.awaitSettled(t, "killer", "a", "b")
			r.stop()
			if kind == KeyShared {
				assert.IsIncreasing(t, handled)
			}
			assert.ElementsMatch(t, []string{"a", "b"}, handled)
			letters := f.b.DeadLetters(f.dead, subscriptionName)
			listed, _, err := deadletter.List(testContext(t), letters, deadletter.Query{})
			require.NoError(t, err)
			require.Equal(t, []string{"killer"}, bodies(listed))
			assert.Contains(t, listed[0].Cause, settle.ErrCrashed.Error())

			_, err = deadletter.Redrive(testContext(t), letters, deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			f.start(f.open(), 0)
		})
	}
}

func TestMaxCrashes_RollingDeployWritesNoCounts(t *testing.T) {
	t.Parallel()
	names := numbered(20)
	f := newCrashFixture(t, 0, names...)
	first := f.open()
	second := f.open()
	closeSession(t, first)
	j := newJournal()
	r := run(t, j, f.source(), ack, f.options())
	closeSession(t, second)
	j.awaitSettled(t, names...)
	r.stop()
	records, err := f.readAll(f.dead + crashLogSuffix)
	require.NoError(t, err)
	assert.Len(t, records, 6, "each session records its start and its end")
}

func TestMaxCrashes_RunningSessionSeesCounts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newCrashFixture(t, 0, "m")
	kill(f.open())
	first := f.open()
	d := take(t, first, 1)[0]
	second := f.open()
	require.NoError(t, first.Traits().StoreCrashes(testContext(t), d, 3))
	kill(first)
	f.start(second, 3)
	assert.ErrorIs(t, first.Traits().StoreCrashes(testContext(t), d, 4), settle.ErrSessionLost)
}

func TestMaxCrashes_SettlementTakesCountBack(t *testing.T) {
	t.Parallel()
	f := newCrashFixture(t, 0, "m")
	kill(f.open())
	c := f.open()
	for range 2 {
		require.NoError(t, settleAs(c, f.start(c, 1), settle.ActionRelease))
	}
	kill(c)
	c = f.open()
	d := f.start(c, 1)
	require.NoError(t, settleAs(c, d, settle.ActionRetry))
	assert.ErrorIs(t, c.Traits().StoreCrashes(testContext(t), d, 2), settle.ErrLeaseLost)
	f.start(c, 0)
	kill(c)
	f.start(f.open(), 1)
}

func TestMaxCrashes_AckTimeoutIsNoCrash(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newCrashFixture(t, 0, "m")
	f.ackTimeout = ackTimeout
	kill(f.open())
	c := f.open()
	d := f.start(c, 1)
	elapse(d, ackTimeout)
	f.start(c, 0)
}

// One crash affects only the head of a backlog. The window grows if the next crash lies beyond it.
func TestMaxCrashes_Window(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newCrashFixture(t, 0, numbered(30)...)
	c := f.open()
	for _, want := range []int{12, 30} {
		kill(c)
		c = f.open()
		interrupted := 0
		for _, d := range take(t, c, 30) {
			interrupted += d.Crashes
		}
		assert.Equal(t, want, interrupted)
	}
	f.publish("fresh")
	f.start(c, 0)
}

func TestMaxCrashes_RejectsUnsupportedSubscriptions(t *testing.T) {
	t.Parallel()
	b := brokerAt(t, func(*Config) {}, unusedAddress(t))
	for _, s := range []*Subscription{{Type: Exclusive, CountedCopies: true}, {Type: Failover, CountedCopies: true}, {Broadcast: true}} {
		s.Broker = b
		s.Topic = "orders"
		s.SubscriptionName = subscriptionName
		assert.ErrorContains(t, s.Check(settle.Registration{MaxAttempts: 3, MaxCrashes: 1, DeadLetter: "dead"}), "remove MaxCrashes")
	}
}

func TestMaxCrashes_Permissions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	namespace := v.namespace(false, true)
	f := &crashFixture{server: v, orders: namespace + "/orders", dead: namespace + "/dead"}
	log := f.dead + crashLogSuffix
	for _, topic := range []string{f.orders, f.dead, log} {
		v.do(http.MethodPut, path(topic), nil)
	}
	v.grantGuest(f.orders, permConsume)
	v.grantGuest(f.dead, permConsume, permProduce)
	v.grantGuest(log, permConsume)
	f.b, _ = v.asGuest()
	config := requireConfigError(t, f.source(), f.options())
	assert.Equal(t, "MaxCrashes", config.Setting)
	assert.Contains(t, config.Fix, permProduce)
	assert.ErrorContains(t, config, log)

	v.grantGuest(log, permConsume, permProduce)
	kill(f.open())
	v.sendRaw(f.orders, &client.ProducerMessage{Payload: []byte("m")})
	f.start(f.open(), 1)
}

func TestCrashLog_RejectedCountIsRefusedError(t *testing.T) {
	t.Parallel()
	f := newCrashFixture(t, 0, "m")
	kill(f.open())
	c := f.open()
	d := take(t, c, 1)[0]
	f.setMaxMessageSize(f.dead+crashLogSuffix, 1)
	await(t, "the count was not rejected", func() bool { return settle.IsRefused(c.Traits().StoreCrashes(testContext(t), d, 2)) })
	assert.NoError(t, settleAs(c, d, settle.ActionAck))
}

func TestCrashLog_TrimsOnlyOldRecords(t *testing.T) {
	t.Parallel()
	f := newCrashFixture(t, 0)
	l := f.open().crashes
	backlogIs := func(want int) func() bool {
		return func() bool {
			stats, err := f.stats(l.topic, 0)
			retained := stats.Subscriptions[subscriptionName+crashLogSuffix]
			return err == nil && len(retained.Consumers) == 0 && retained.MsgBacklog == want
		}
	}
	await(t, "the first record is not retained", backlogIs(1))
	cutoff := time.Now().Truncate(time.Millisecond).Add(time.Millisecond)
	await(t, "the clock stands still", func() bool { return time.Now().After(cutoff) })
	f.sendRaw(l.topic, &client.ProducerMessage{Payload: []byte("not a record")})
	require.NoError(t, l.catchUp(testContext(t)))
	retainer, err := l.retain(testContext(t))
	require.NoError(t, err)
	l.trim(retainer, cutoff)
	await(t, "the first record was not trimmed", backlogIs(2))
}

func TestCrashState_ReadsStoredFormat(t *testing.T) {
	s := newCrashState()
	for _, line := range []string{
		`{"kind":"open","session":"a","sequence":1,"window":5}`,
		`{"kind":"open","session":"b","sequence":1,"window":6}`,
		`{"kind":"open","session":"c","sequence":1,"window":7}`,
		`{"kind":"count","session":"a","message":"4:1:0","crashes":3}`,
		`{"kind":"closed","session":"b"}`,
		`{"kind":"unknown","session":"c"}`,
		`{"kind":"lost","session":"c","lost":["a"],"window":12,"ends":{"t":[4,2]}}`,
	} {
		var r crashRecord
		require.NoError(t, json.Unmarshal([]byte(line), &r))
		s.apply(r, time.Now())
	}
	sessions, window := s.openSessions()
	assert.Equal(t, []string{"c"}, sessions)
	assert.Equal(t, 7, window)
	for entry, want := range map[int64]int{1: 3, 2: 1, 3: 0} {
		assert.Equal(t, want, s.receive(&message{topic: "t", id: idAt(4, entry)}), entry)
	}
}
