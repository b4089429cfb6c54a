package rabbit

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// This file tests that a fault in a queue alongside a source holds up only the messages that need it.

// queueFault is a pair of Erlang expressions that begin and end a fault of the queue Q with the process P.
type queueFault struct{ begin, end string }

var (
	leaderless = queueFault{"ra:stop_server(quorum_queues, P)", "ra:restart_server(quorum_queues, P)"}
	silent     = queueFault{"sys:suspend(element(1, P))", "sys:resume(element(1, P))"}
	nodeDown   = queueFault{ // of a classic queue
		"rabbit_amqqueue:store_queue(amqqueue:set_state(Q, stopped))",
		"rabbit_amqqueue:store_queue(amqqueue:set_state(Q, live))",
	}
)

// faultServer reserves the server on which queue faults run, and returns its URL.
func faultServer(t *testing.T) string {
	url := services.URL(t, services.RabbitFault)
	faults.Exclusive(t, string(services.RabbitFault))
	return url
}

// apply begins the fault, which lasts until the returned function is called or the test ends.
//
// It refuses a queue that dead-letters at least once, such as a delay level. Stopping one orphans its
// dead-letter worker, whose crash minutes later breaks all such queues on the server.
func (f queueFault) apply(t *testing.T, queues ...string) (end func()) {
	t.Helper()
	run := func(expression string) {
		services.Ctl(t, services.RabbitFault, "eval", fmt.Sprintf(`lists:foreach(fun(Name) ->
			{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<%q>>, queue, Name)),
			false = lists:keymember(<<"x-dead-letter-strategy">>, 1, amqqueue:get_arguments(Q)),
			P = amqqueue:get_pid(Q), ok = %s end, [<<"%s">>]).`,
			services.RabbitVhost(t, services.RabbitFault), expression, strings.Join(queues, `">>, <<"`)))
	}
	run(f.begin)
	end = sync.OnceFunc(func() { run(f.end) })
	t.Cleanup(end)
	return end
}

// sideFixture is a quorum queue with every kind of side queue that the app uses.
type sideFixture struct {
	url, queue string
	tap        wiretap
	broker     *Broker
	log        *logBuffer
	ch         *amqp.Channel
}

func newSideFixture(t *testing.T, url string) *sideFixture {
	f := &sideFixture{url: url, queue: newName(), ch: rawChannel(t, url)}
	topology, err := f.source(newBroker(t, url)).Topology(crashOptions(f.queue))
	require.NoError(t, err)
	for _, q := range topology.Queues {
		removeByName(t, url, q.Name)
	}
	removeByName(t, url, f.queue+waitSuffix+".0s")
	require.NoError(t, newBroker(t, url).Declare(within(t), topology))
	f.broker, f.log = testBroker(t, url, f.tap.install)
	return f
}

func (f *sideFixture) source(b *Broker) *QuorumQueue {
	q := b.Jobs(f.queue)
	q.Delay = DelayLevels{Max: time.Second}
	return q
}

func (f *sideFixture) open(t *testing.T) *consumer {
	r := registration(3, f.queue+".dead")
	r.MaxCrashes = 2
	r.MaxParked = 100
	c, err := f.source(f.broker).Open(within(t), r)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(within(t)) })
	return c.(*consumer)
}

// interrupted returns a message that two crashes have interrupted.
func interrupted(queue, id string) amqp.Publishing {
	return amqp.Publishing{MessageId: id, Headers: amqp.Table{backend.CrashHeader: int64(2), countQueueHeader: queue}}
}

// awaitPolls waits until the Broker has read the length of a queue n more times.
func (f *sideFixture) awaitPolls(t *testing.T, n int) {
	t.Helper()
	want := f.tap.count(queueDeclareOK) + n
	eventually(t, func() bool { return f.tap.count(queueDeclareOK) >= want }, "the crash queue is polled")
}

// byID dead-letters the message "dead", retries "late" once, and acks all others.
func byID(_ context.Context, d *settle.Delivery) settle.Outcome {
	switch {
	case d.ID == "dead":
		return settle.DeadLetter(errFault)
	case d.ID == "late" && d.Attempt == 1:
		return settle.RetryAfter(time.Second, errFault)
	}
	return settle.Ack()
}

func TestSideQueues_WithoutLeaders(t *testing.T) {
	f := newSideFixture(t, faultServer(t))
	running := serve(t, f.source(f.broker), crashOptions(f.queue), byID)
	running.opened(1)
	end := leaderless.apply(t, f.queue+".dead", f.queue+crashSuffix)
	f.awaitPolls(t, 1)
	starting := serve(t, f.source(f.broker), crashOptions(f.queue), byID)
	starting.opened(1)
	starting.stop()

	publishTo(t, f.ch, f.queue, amqp.Publishing{MessageId: "dead"}, amqp.Publishing{MessageId: "healthy"})
	eventually(t, func() bool { return running.byID(settle.ActionAck)["healthy"] == 1 }, "a healthy message is acked")
	eventually(t, func() bool { return running.noticed(settle.NoticeRefused) > 0 }, "the fault is reported")
	_, err := f.source(f.broker).Depth(within(t), f.queue+".dead")
	assert.NoError(t, err)

	end()
	assert.Equal(t, "dead", drain(t, f.ch, f.queue+".dead", 1)[0].MessageId)
	assert.Zero(t, running.noticed(settle.NoticeLost))
	assert.NotContains(t, f.log.String(), "connection lost")
}

func TestSideQueues_SilentOnesHoldUpNoOtherMessage(t *testing.T) {
	f := newSideFixture(t, faultServer(t))
	f.broker.stallLimits.confirm = time.Hour
	c := f.open(t)
	dead := settle.Verdict{Action: settle.ActionDeadLetter}
	publishTo(t, f.ch, f.queue, interrupted(f.queue, "first")) // the channel has used both queues before
	first := receive(t, c, 1)[0]
	require.NoError(t, c.Traits().StoreCrashes(within(t), first, 3))
	require.NoError(t, settleOne(t, c, first, dead))

	end := silent.apply(t, f.queue+".dead", f.queue+crashSuffix)
	var letters []*settle.Delivery
	for i := range 2 * c.settings.prefetch() {
		publishTo(t, f.ch, f.queue, amqp.Publishing{})
		d := receive(t, c, 1)[0]
		if i == 0 {
			leaveOverdue(t, c, d, dead)
		}
		require.True(t, settle.IsRefused(settleOne(t, c, d, dead)), "the runtime can park the dead letter")
		letters = append(letters, d)
	}

	publishTo(t, f.ch, f.queue, interrupted(f.queue, "suspect"))
	suspect := receive(t, c, 1)[0]
	for deadline := within(t); !c.settings.state.silent.waits(c.marker.queue); {
		require.Error(t, c.marker.publish(for100ms(t), suspect.Native.(*delivery), 3, fmt.Sprint(time.Now().UnixMilli(), ".X")))
		require.NoError(t, deadline.Err())
	}
	err := c.Traits().StoreCrashes(within(t), suspect, 3)
	assert.ErrorContains(t, err, "does not confirm messages")
	assert.False(t, settle.IsRefused(err), "the suspect is deferred")

	publishTo(t, f.ch, f.queue, amqp.Publishing{MessageId: "healthy"})
	require.NoError(t, settleOne(t, c, receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionRetry}))

	end()
	for _, d := range letters {
		eventually(t, func() bool { return settleWithin(patience, c, d, dead) == nil }, "the dead letter is confirmed")
	}
	ctx := within(t)
	eventually(t, func() bool { return c.Traits().StoreCrashes(ctx, suspect, 3) == nil }, "the count is stored")
	assert.Equal(t, 1+len(letters), ready(t, f.ch, f.queue+".dead"))
}

func TestSideQueues_SilentFromTheStart(t *testing.T) {
	services.Extended(t)
	f := newSideFixture(t, faultServer(t))
	f.broker.stallLimits = stallLimits{confirm: 50 * time.Millisecond, probe: patience}
	end := silent.apply(t, f.queue+".dead", f.queue+crashSuffix)
	c := f.open(t)
	publishTo(t, f.ch, f.queue, amqp.Publishing{}, amqp.Publishing{})
	both := receive(t, c, 2)
	letter := both[0].Native.(*delivery)
	dead := settle.Verdict{Action: settle.ActionDeadLetter}
	leaveOverdue(t, c, both[0], dead)
	blocked := letter.pendingCopy.channel
	eventually(t, blocked.stalled.Load, "the blocked channel is replaced")
	require.False(t, letter.pendingCopy.awaitsConfirm())
	letter.pollCopy()

	leaveOverdue(t, c, both[0], dead)
	require.NoError(t, settleOne(t, c, both[1], settle.Verdict{Action: settle.ActionRetry}))
	shared, _ := c.settings.state.sender(f.broker).channels.current()
	assert.NotSame(t, shared, letter.pendingCopy.channel)
	end()
	assert.NotEmpty(t, drain(t, f.ch, f.queue+".dead", 1))
}

func TestSideQueues_FullOnesHoldUpNoOtherMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, ch := rawQueue(t, url, nil)
	for _, name := range []string{queue + ".dead", queue + crashSuffix, queue + waitSuffix} {
		removeByName(t, url, name)
		_, err := ch.QueueDeclare(name, true, false, false, false, sideArguments(queue, name, amqp.Table{"x-max-length": 0, "x-overflow": "reject-publish"}))
		require.NoError(t, err)
	}
	s := serve(t, &ClassicQueue{Broker: newBroker(t, url), Queue: queue, Delay: WaitQueue{}}, crashOptions(queue), byID)
	publishTo(t, ch, queue, amqp.Publishing{MessageId: "dead"}, amqp.Publishing{MessageId: "late"}, interrupted(queue, "suspect"), amqp.Publishing{MessageId: "healthy"})
	eventually(t, func() bool { return len(s.byID(settle.ActionAck)) == 3 }, "all but the dead letter are acked")
	assert.Empty(t, s.byID(settle.ActionDeadLetter))
	assert.Zero(t, s.noticed(settle.NoticeLost))
}

func TestSideQueues_StartWhileTheirNodeIsDown(t *testing.T) {
	url := faultServer(t)
	queue, ch := rawQueue(t, url, nil)
	sides := []string{queue + ".dead", queue + crashSuffix, queue + waitSuffix}
	for _, name := range sides {
		removeByName(t, url, name)
		_, err := ch.QueueDeclare(name, true, false, false, false, sideArguments(queue, name, nil))
		require.NoError(t, err)
	}
	nodeDown.apply(t, sides...)
	q := &ClassicQueue{Broker: newBroker(t, url), Queue: queue, Delay: WaitQueue{}}
	s := serve(t, q, crashOptions(queue), acks)
	publishTo(t, ch, queue, amqp.Publishing{})
	s.awaitSettled(1)
	assert.Contains(t, s.log.String(), "is down")

	depth, err := q.Depth(within(t), queue+".dead")
	require.NoError(t, err)
	assert.Nil(t, depth.Dead)
	assert.Nil(t, depth.Delayed)
}

func TestSideQueues_ForbiddenSuspectsQueue(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	ch := rawChannel(t, a.guest())
	source := func() settle.Source {
		return &ClassicQueue{Broker: newBroker(t, a.url), Queue: "q", DeclareTopology: true}
	}
	s := serve(t, source(), crashOptions("q"), acks)
	s.opened(1)
	a.setPermissions(".*", ".*", "^q$")
	publishTo(t, ch, "q", interrupted("q", "suspect"), amqp.Publishing{MessageId: "healthy"})
	eventually(t, func() bool { return len(s.byID(settle.ActionAck)) == 2 }, "both messages are acked")
	assert.ErrorContains(t, s.notice(settle.NoticeRefused).Err, "may not read")
	assert.Zero(t, s.noticed(settle.NoticeLost))
	assert.Zero(t, ready(t, ch, "q"+crashSuffix))

	assert.Contains(t, startError(t, source(), crashOptions("q")).Fix, `read permission on queue "q.suspects"`)
}

func TestSweep_TakesNothingWhileIdle(t *testing.T) {
	t.Parallel()
	f := newSideFixture(t, services.URL(t, services.Rabbit))
	c := f.open(t)
	f.awaitPolls(t, 2)
	assert.Zero(t, f.tap.count(basicGetEmpty))
	assert.Equal(t, 1, f.tap.count(basicConsumeOK))
	dialled, _ := f.tap.connections()
	assert.Equal(t, 2, dialled)

	dying := newBroker(t, f.url)
	ch, err := dying.consuming.channel(within(t))
	require.NoError(t, err)
	publishTo(t, f.ch, f.queue+crashSuffix, interrupted(f.queue, "suspect"))
	_, _, err = ch.Get(f.queue+crashSuffix, false)
	require.NoError(t, err)
	ch.conn.discard()
	assert.Equal(t, 2, receive(t, c, 1)[0].Crashes)
}

func TestSideConnection_ClosesWhenIdle(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newSideFixture(t, services.URL(t, services.Rabbit))
	c := f.open(t)
	publishTo(t, f.ch, f.queue, interrupted(f.queue, "suspect"))
	d := receive(t, c, 1)[0]
	require.NoError(t, c.Traits().StoreCrashes(within(t), d, 3))
	assert.NotSame(t, c.ch.conn, c.marker.markOf(d).owner.ch.conn)
	require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionAck}))
	require.Eventually(t, func() bool {
		_, open := f.tap.connections()
		return open == 2
	}, 2*sideLinger+patience, 50*time.Millisecond)
}

func TestSideConnection_LossCancelsOnlySuspects(t *testing.T) {
	t.Parallel()
	f := newSideFixture(t, services.URL(t, services.Rabbit))
	var seen callLog
	cancelled := make(chan error, 1)
	s := serve(t, f.source(f.broker), crashOptions(f.queue), func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if seen.next(d) == 1 {
			d.Native.(*delivery).mark.Load().owner.ch.conn.discard()
			<-ctx.Done()
			cancelled <- context.Cause(ctx)
		}
		return settle.Ack()
	})
	publishTo(t, f.ch, f.queue, interrupted(f.queue, "suspect"))
	eventually(t, func() bool { return len(cancelled) == 1 }, "the handler is cancelled")
	assert.ErrorIs(t, <-cancelled, settle.ErrLeaseLost)
	eventually(t, func() bool { return len(seen.deliveries()) > 1 }, "the suspect runs again")
	assert.Zero(t, s.noticed(settle.NoticeLost))
}

func TestSideConnection_YieldsToAConnectionLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.userLimits(`{"max-connections":2}`)
	s := serve(t, &ClassicQueue{Broker: newBroker(t, a.url), Queue: "q", DeclareTopology: true}, crashOptions("q"), func(_ context.Context, d *settle.Delivery) settle.Outcome {
		assert.NotNil(t, d.Native.(*delivery).mark.Load())
		return settle.Ack()
	})
	s.opened(1)
	publishTo(t, rawChannel(t, a.guest()), "q", interrupted("q", "suspect"))
	eventually(t, func() bool { return s.byID(settle.ActionAck)["suspect"] == 1 }, "the suspect is acked")
}

func TestSideQueues_WaitQueueWithoutALeader(t *testing.T) {
	url := faultServer(t)
	queue, ch := rawQueue(t, url, nil)
	removeByName(t, url, queue+waitSuffix)
	_, err := ch.QueueDeclare(queue+waitSuffix, true, false, false, false, amqp.Table{
		"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue,
	})
	require.NoError(t, err)
	leaderless.apply(t, queue+waitSuffix)
	b, log := testBroker(t, url, nil)
	s := serve(t, &ClassicQueue{Broker: b, Queue: queue, Delay: WaitQueue{}}, settle.Options{MaxAttempts: 3, DeadLetter: settle.NoDeadLetter}, byID)
	eventually(t, func() bool { return strings.Contains(log.String(), "connection lost") }, "the server rejects a keepalive")
	publishTo(t, ch, queue, amqp.Publishing{MessageId: "late"}, amqp.Publishing{MessageId: "healthy"})
	eventually(t, func() bool { return len(s.byID(settle.ActionAck)) == 2 }, "the retry waits in the process")
	assert.LessOrEqual(t, s.noticed(settle.NoticeLost), 1, "only the first keepalive uses the consuming connection")
}
