package rabbit

import (
	"context"
	"fmt"
	"os"
	"os/exec"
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
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/services"
)

// crashFixture is a queue that is consumed with MaxCrashes.
type crashFixture struct {
	t *testing.T
	profile
	url, queue string
	broker     *Broker
	ch         *amqp.Channel
}

func newCrashFixture(t *testing.T, server services.Service, quorum bool) *crashFixture {
	url := services.URL(t, server)
	f := &crashFixture{t: t, profile: profile{quorum: quorum}, url: url, queue: newName(), broker: newBroker(t, url), ch: rawChannel(t, url)}
	for _, suffix := range []string{"", ".dead", crashSuffix} {
		removeByName(t, url, f.queue+suffix)
	}
	return f
}

func eachCrashFixture(t *testing.T, test func(*testing.T, *crashFixture)) {
	eachCrashFixtureIn(t, services.Tiers{"classic": services.Extended}, test)
}

// eachCrashFixtureIn is like eachCrashFixture, with other tiers for the queue types.
func eachCrashFixtureIn(t *testing.T, tiers services.Tiers, test func(*testing.T, *crashFixture)) {
	t.Parallel()
	for _, server := range []services.Service{services.Rabbit, services.Rabbit40, services.Rabbit310} {
		for kind, quorum := range map[string]bool{"classic": false, "quorum": true} {
			t.Run(string(server)+" "+kind, func(t *testing.T) {
				if server != services.Rabbit {
					services.TestAll(t)
				}
				tiers.Declare(t, kind)
				t.Parallel()
				test(t, newCrashFixture(t, server, quorum))
			})
		}
	}
}

func crashOptions(queue string) settle.Options {
	return settle.Options{Workers: 4, MaxAttempts: 3, MaxCrashes: 2, DeadLetter: queue + ".dead"}
}

// declareAsBefore declares the queue as a consumer without MaxCrashes does.
func (f *crashFixture) declareAsBefore(maxAttempts int) {
	_, err := openWarnings(f.t, f.source(f.broker, f.queue), maxAttempts, f.queue+".dead")
	require.NoError(f.t, err)
}

func (f *crashFixture) open() *consumer {
	r := registration(3, f.queue+".dead")
	r.MaxCrashes = 2
	c, err := f.source(f.broker, f.queue).Open(within(f.t), r)
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = c.Close(within(f.t)) })
	return c.(*consumer)
}

// restart closes the channels of c without a settlement, and opens the next session.
func (f *crashFixture) restart(c *consumer) *consumer {
	c.background.close(within(f.t))
	require.NoError(f.t, c.ch.Close())
	if h := c.marker.current; h != nil {
		require.NoError(f.t, h.ch.Close())
	}
	return f.open()
}

// suspect publishes a message with a count of 2, and receives it.
func (f *crashFixture) suspect(c *consumer) *settle.Delivery {
	publishTo(f.t, f.ch, f.queue, amqp.Publishing{Headers: amqp.Table{backend.CrashHeader: int64(2), countQueueHeader: f.queue, originKeyHeader: "eu"}})
	return receive(f.t, c, 1)[0]
}

// Both messages are delivered in more sessions than the queue's delivery limit allows. Only one runs.
func TestMaxCrashes_CountsOnlyTheRunningMessage(t *testing.T) {
	eachCrashFixture(t, func(t *testing.T, f *crashFixture) {
		f.declareAsBefore(3)
		c := f.open()
		publishTo(t, f.ch, f.queue, amqp.Publishing{MessageId: "running"}, amqp.Publishing{MessageId: "prefetched"})
		for crashes := range 5 {
			for _, d := range receive(t, c, 2) {
				assert.Equal(t, 1, d.Attempt)
				assert.Equal(t, f.queue, d.Key)
				assert.NotContains(t, d.Headers, backend.CrashHeader)
				assert.NotContains(t, d.Headers, markHeader)
				if d.ID == "prefetched" {
					assert.LessOrEqual(t, d.Crashes, backend.SuspectCrashes)
					continue
				}
				require.Equal(t, crashes, d.Crashes)
				if crashes > 0 {
					require.NoError(t, c.Traits().StoreCrashes(within(t), d, crashes+1))
				}
			}
			c = f.restart(c)
		}
		assert.Zero(t, ready(t, f.ch, f.queue+".dead"))
	})
}

func TestMaxCrashes_VerdictsApplyToTheMark(t *testing.T) {
	eachCrashFixture(t, func(t *testing.T, f *crashFixture) {
		c := f.open()
		marked := func() *settle.Delivery {
			d := f.suspect(c)
			require.NoError(t, c.Traits().StoreCrashes(within(t), d, 3))
			return d
		}
		expect := func(crashes, attempt, snoozes int) {
			t.Helper()
			d := receive(t, c, 1)[0]
			assert.Equal(t, []int{crashes, attempt, snoozes}, []int{d.Crashes, d.Attempt, d.Snoozes})
			assert.Equal(t, "eu", d.Key)
			require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionAck}))
		}
		apply := func(v settle.Verdict) { require.NoError(t, settleOne(t, c, marked(), v)) }
		apply(settle.Verdict{Action: settle.ActionAck})
		apply(settle.Verdict{Action: settle.ActionRelease})
		expect(2, 1, 0)
		apply(settle.Verdict{Action: settle.ActionSnooze, Deferred: true})
		expect(2, 1, 0)
		apply(settle.Verdict{Action: settle.ActionSnooze})
		expect(0, 1, 1)
		apply(settle.Verdict{Action: settle.ActionRetry})
		expect(0, 2, 0)
		apply(settle.Verdict{Action: settle.ActionDeadLetter})
		assert.NotContains(t, drain(t, f.ch, f.queue+".dead", 1)[0].Headers, backend.CrashHeader)
		apply(settle.Verdict{Action: settle.ActionDrop})
		if f.quorum {
			assert.Equal(t, "rejected", drain(t, f.ch, f.queue+".dead", 1)[0].Headers[settle.HeaderDeadCause])
		}

		require.NoError(t, c.Traits().StoreCrashes(within(t), marked(), 0))
		c = f.restart(c)
		expect(0, 1, 0)

		mark := c.marker.markOf(marked())
		require.True(t, mark.owner.outstanding.claim(mark))
		require.NoError(t, mark.native.Nack(false, true)) // as when its copy is rejected
		expect(3, 1, 0)

		marked()
		require.NoError(t, c.Close(within(t)))
		c = f.open()
		expect(2, 1, 0)
	})
}

func TestMaxCrashes_DiscardsOnlyMarksThatNoSessionTook(t *testing.T) {
	t.Parallel()
	f := newCrashFixture(t, services.Rabbit, true)
	c := f.open()
	mark := func(id string, age time.Duration) amqp.Publishing {
		return amqp.Publishing{MessageId: id, Headers: amqp.Table{markHeader: fmt.Sprint(time.Now().Add(-age).UnixMilli(), ".X")}}
	}
	publishTo(t, f.ch, f.queue+crashSuffix, mark("untaken", 0), mark("shovelled", time.Hour), amqp.Publishing{MessageId: "foreign"})
	assert.Equal(t, []string{"shovelled", "foreign"}, ids(receive(t, c, 2)))
}

// Sessions that mark concurrently take each other's marks, which must not lose or duplicate a message.
func TestMaxCrashes_ConcurrentSessions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const messages = 60
	f := newCrashFixture(t, services.Rabbit, false)
	var seen callLog
	var running []*service
	for range 3 {
		s := serve(t, f.source(newBroker(t, f.url), f.queue), crashOptions(f.queue), func(_ context.Context, d *settle.Delivery) settle.Outcome {
			seen.next(d)
			return settle.Ack()
		})
		s.opened(1)
		running = append(running, s)
	}
	interrupted := make([]amqp.Publishing, messages)
	for i := range interrupted {
		interrupted[i] = amqp.Publishing{Body: fmt.Append(nil, i), Headers: amqp.Table{backend.CrashHeader: int64(1), countQueueHeader: f.queue}}
	}
	publishTo(t, f.ch, f.queue, interrupted...)
	eventually(t, func() bool { return len(seen.deliveries()) >= messages }, "all messages are handled")
	for _, s := range running {
		s.stop()
	}
	assert.Len(t, seen.count, messages)
	assert.Len(t, seen.deliveries(), messages)
	assert.Zero(t, ready(t, f.ch, f.queue)+ready(t, f.ch, f.queue+crashSuffix))
}

func TestMaxCrashes_UnsupportedQueues(t *testing.T) {
	t.Parallel()
	f := newCrashFixture(t, services.Rabbit, true)
	f.declareAsBefore(2)
	o := crashOptions(f.queue)
	o.MaxAttempts = 2
	plain, _ := rawQueue(t, f.url, nil)
	for reason, source := range map[string]settle.Source{
		"x-delivery-limit is 1":  f.source(f.broker, f.queue),
		"single active consumer": profile{single: true}.source(f.broker, f.queue),
		"DelayedRetry":           profile{quorum: true, pace: DelayedRetry{Min: time.Second}}.source(f.broker, f.queue),
		"broadcast queue":        &BroadcastQueue{Broker: f.broker, Bindings: []Binding{{Exchange: "amq.fanout"}}},
		plain + crashSuffix:      &ClassicQueue{Broker: f.broker, Queue: plain},
	} {
		err := startError(t, source, o)
		assert.Equal(t, "MaxCrashes", err.Setting)
		assert.Contains(t, err.Reason, reason)
	}
}

func TestMaxCrashes_RejectsADeliveryLimitOnItsQueue(t *testing.T) {
	t.Parallel()
	for _, limited := range []bool{false, true} {
		f := newCrashFixture(t, services.Rabbit, false)
		f.declareAsBefore(3)
		args := quorumArgs()
		if !limited {
			args[limitArgument] = int64(-1)
		}
		_, err := f.ch.QueueDeclare(f.queue+crashSuffix, true, false, false, false, args)
		require.NoError(t, err)
		source := &ClassicQueue{Broker: f.broker, Queue: f.queue}
		if !limited {
			serve(t, source, crashOptions(f.queue), acks).opened(1)
			continue
		}
		config := startError(t, source, crashOptions(f.queue))
		assert.Contains(t, config.Reason, "drop interrupted messages")
		assert.Error(t, config.Err, "the app must not start without MaxCrashes instead")
	}
}

func TestMaxCrashes_MarkSurvivesServerKill(t *testing.T) {
	services.TestAll(t)
	f := newCrashFixture(t, services.RabbitFault, true)
	c := f.open()
	require.NoError(t, c.Traits().StoreCrashes(within(t), f.suspect(c), 3))
	killAndStartServer(t)
	var seen callLog
	serve(t, f.source(f.broker, f.queue), crashOptions(f.queue), func(_ context.Context, d *settle.Delivery) settle.Outcome {
		seen.next(d)
		return settle.Ack()
	})
	eventually(t, func() bool { // the kill may also have lost the ack of the original
		return slices.ContainsFunc(seen.deliveries(), func(d *settle.Delivery) bool { return d.Crashes == 3 })
	}, "the mark is delivered")
}

func TestMaxCrashes_RecreatesItsQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newCrashFixture(t, services.Rabbit, true)
	o := crashOptions(f.queue)
	o.MaxAttempts = 1 // a new queue has spare deliveries
	s := serve(t, f.source(f.broker, f.queue), o, acks)
	s.opened(1)
	_, err := f.ch.QueueDelete(f.queue+crashSuffix, false, false, false)
	require.NoError(t, err)
	server := dialServer(t, f.url)
	eventually(t, func() bool { return queueError(server, f.queue+crashSuffix) == nil }, "the queue is declared again")
	assert.Zero(t, ready(t, f.ch, f.queue+crashSuffix))
	assert.Zero(t, s.noticed(settle.NoticeLost))
	assert.Zero(t, s.noticed(settle.NoticeWeakened))
}

const envCrashQueue = "SETTLE_TEST_CRASH_QUEUE" // the URL, the queue, and whether it is a quorum queue

// consumeUntilKilled prints the ID of each message that it handles, and exits at the message "killer".
// A message whose body is a duration ends the process after that time.
func consumeUntilKilled() error {
	args := strings.Fields(os.Getenv(envCrashQueue))
	b, err := New(Config{URLs: args[:1]})
	if err != nil {
		return err
	}
	rt := &settle.Runtime{}
	rt.Handle(profile{quorum: args[2] == "true"}.source(b, args[1]), func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("<%s> has %d crashes\n", d.ID, d.Crashes)
		if d.ID == "killer" {
			os.Exit(3)
		}
		if after, err := time.ParseDuration(string(d.Body)); err == nil {
			<-time.After(after)
			fmt.Println("exiting")
			os.Exit(3)
		}
		return settle.Ack()
	}, crashOptions(args[1]))
	return rt.Run(context.Background())
}

// supervise runs consumeUntilKilled in a process, and restarts it until the test ends.
func (f *crashFixture) supervise(url string, output *logBuffer) {
	ctx := f.t.Context()
	var supervisor sync.WaitGroup
	f.t.Cleanup(supervisor.Wait)
	supervisor.Go(func() {
		for ctx.Err() == nil {
			cmd := exec.CommandContext(ctx, os.Args[0])
			cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%s %s %v", envCrashQueue, url, f.queue, f.quorum))
			cmd.Stdout = output
			cmd.Stderr = f.t.Output()
			_ = cmd.Run()
		}
	})
}

func TestMaxCrashes_DeadLettersOnlyTheKiller(t *testing.T) {
	eachCrashFixtureIn(t, nil, func(t *testing.T, f *crashFixture) {
		const healthy = 11
		f.declareAsBefore(5)
		publishTo(t, f.ch, f.queue, amqp.Publishing{MessageId: "killer"})
		for i := range healthy {
			publishTo(t, f.ch, f.queue, amqp.Publishing{MessageId: strconv.Itoa(i)})
		}
		bound := crashOptions(f.queue).MaxCrashes + 3
		handled := new(logBuffer)
		f.supervise(f.url, handled)
		dead := drain(t, f.ch, f.queue+".dead", 1)[0]
		assert.Equal(t, "killer", dead.MessageId)
		assert.Contains(t, dead.Headers[settle.HeaderDeadCause], settle.ErrCrashed.Error())
		for i := range healthy {
			eventually(t, func() bool { return strings.Contains(handled.String(), fmt.Sprintf("<%d>", i)) }, "every healthy message is handled")
		}
		assert.LessOrEqual(t, strings.Count(handled.String(), "<killer>"), bound, handled.String())
		assert.Zero(t, ready(t, f.ch, f.queue+".dead"))
	})
}
