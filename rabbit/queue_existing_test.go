package rabbit

import (
	"context"
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// operatorsLimit is the delivery limit of the existing queues that have one.
const operatorsLimit = 3

// existingQueues has the arguments of queues that another client declared, by queue name.
var existingQueues = map[string]amqp.Table{
	"plain":   quorumArgs(),
	"limited": {"x-queue-type": "quorum", limitArgument: int64(operatorsLimit), "x-dead-letter-exchange": "amq.fanout"},
	"policy":  quorumArgs(),
	"classic": {"x-max-priority": int64(3)},
}

// existingVhost returns the URL of a new virtual host with existingQueues. The server's own dead
// letters go to the queue "theirs".
func existingVhost(t *testing.T, server services.Service) string {
	vhost := newName()
	url := services.RabbitURLIn(t, server, vhost)
	t.Cleanup(func() {
		services.Ctl(t, server, "eval", fmt.Sprintf(`rabbit_vhost:delete(<<%q>>, <<"test">>).`, vhost))
	})
	services.Ctl(t, server, "eval", fmt.Sprintf(`Vhost = <<%q>>, rabbit_vhost:add(Vhost, <<"test">>),
		ok = rabbit_auth_backend_internal:set_permissions(<<"guest">>, Vhost, <<".*">>, <<".*">>, <<".*">>, <<"test">>),
		ok = rabbit_policy:set(Vhost, <<"limit">>, <<"^policy$">>,
		[{<<"delivery-limit">>, %d}, {<<"dead-letter-exchange">>, <<"amq.fanout">>}], 0, <<"queues">>, <<"test">>).`, vhost, operatorsLimit))
	ch := rawChannel(t, url)
	for name, args := range existingQueues {
		_, err := ch.QueueDeclare(name, true, false, false, false, args)
		require.NoError(t, err)
	}
	_, err := ch.QueueDeclare("theirs", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("theirs", "", "amq.fanout", false, nil))
	return url
}

func existingSource(t *testing.T, url, queue string) *QuorumQueue {
	return &QuorumQueue{Broker: newBroker(t, url), Queue: queue, UseExisting: true, Delay: DelayLevels{Max: time.Second}}
}

// expectBoundedRetries fails one message in every attempt. Only its first retry is delayed.
func expectBoundedRetries(t *testing.T, url string, q *QuorumQueue, o settle.Options) {
	t.Helper()
	var seen callLog
	s := serve(t, q, o, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if seen.next(d) == 1 {
			return settle.RetryAfter(exitDelay, assert.AnError)
		}
		return settle.Retry(assert.AnError)
	})
	s.opened(1)
	ch := rawChannel(t, url)
	publishTo(t, ch, q.Queue, amqp.Publishing{})
	dead := drain(t, ch, o.DeadLetter, 1)[0]
	s.stop()
	assert.Equal(t, assert.AnError.Error(), dead.Headers[settle.HeaderDeadCause])
	assert.EqualValues(t, o.MaxAttempts, dead.Headers[settle.HeaderDeadAttempt])
	assert.Len(t, seen.deliveries(), o.MaxAttempts)
}

// interruptSession receives one message in a new session, and closes its channel as a crash would.
func interruptSession(t *testing.T, q *QuorumQueue, maxCrashes int) *settle.Delivery {
	t.Helper()
	r := registration(25, q.Queue+".dead")
	r.MaxCrashes = maxCrashes
	c, err := q.Open(within(t), r)
	require.NoError(t, err)
	d := receive(t, c, 1)[0]
	require.NoError(t, c.(*consumer).ch.Close())
	require.NoError(t, c.Close(within(t)))
	return d
}

func TestUseExisting_OnEveryKindOfQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, server := range []services.Service{services.Rabbit, services.Rabbit40, services.Rabbit310} {
		t.Run(string(server), func(t *testing.T) {
			t.Parallel()
			url := existingVhost(t, server)
			for name := range existingQueues {
				t.Run(name+" bounds retries", func(t *testing.T) {
					o := settle.Options{MaxAttempts: 2 * operatorsLimit, MaxCrashes: 3, DeadLetter: name + ".dead"}
					expectBoundedRetries(t, url, existingSource(t, url, name), o)
					o.MaxAttempts = 25 // above the default limit of 4.0
					o.MaxCrashes = 0
					expectBoundedRetries(t, url, existingSource(t, url, name), o)
				})
			}
			// The exchange of the policy is not known, so its queue keeps the message.
			for name, endsIn := range map[string]string{"limited": "theirs", "policy": "policy"} {
				t.Run(name+" reaches the server's limit only with a known exchange and without MaxCrashes", func(t *testing.T) {
					q := existingSource(t, url, name)
					ch := rawChannel(t, url)
					publishTo(t, ch, name, amqp.Publishing{MessageId: name})
					for crashes := range operatorsLimit + 1 {
						assert.Equal(t, crashes+1, interruptSession(t, q, 0).Attempt)
					}
					assert.Equal(t, name, drain(t, ch, endsIn, 1)[0].MessageId)

					publishTo(t, ch, name, amqp.Publishing{})
					for range operatorsLimit + 2 {
						assert.Equal(t, 1, interruptSession(t, q, 3).Attempt)
					}
					assert.Zero(t, ready(t, ch, "theirs"))
				})
			}
		})
	}
}

func TestUseExisting_IsNamedByStartErrors(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	dead, _ := rawQueue(t, url, nil)
	o := settle.Options{MaxAttempts: 25, DeadLetter: dead}
	for _, kind := range []string{"plain", "limited"} {
		queue, _ := rawQueue(t, url, existingQueues[kind])
		for _, declare := range []bool{false, true} {
			err := startError(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: declare}, o)
			assert.Contains(t, err.Fix, "set UseExisting")
		}
	}
	for setting, q := range map[string]*QuorumQueue{
		"Queue":        {}, // it is missing
		"Settings":     {Settings: Queue{TTL: time.Hour}},
		"DelayedRetry": {DelayedRetry: DelayedRetry{Min: time.Second}},
	} {
		q.Broker = b
		q.Queue = newName()
		q.UseExisting = true
		assert.Equal(t, setting, startError(t, q, o).Setting)
	}
}

func TestUseExisting_LeastPermissions(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	ch := rawChannel(t, a.guest())
	_, err := ch.QueueDeclare("q", true, false, false, false, nil)
	require.NoError(t, err)
	o := crashOptions("q")
	for _, configure := range []string{`^q\.`, `^$`} { // the first start declares what the second needs
		a.setPermissions(configure, `^(amq\.default$|q\.)`, `^q`)
		expectBoundedRetries(t, a.guest(), existingSource(t, a.url, "q"), o)
	}

	publishTo(t, ch, "q", amqp.Publishing{})
	q := existingSource(t, a.url, "q")
	assert.Zero(t, interruptSession(t, q, 3).Crashes)
	assert.Equal(t, 1, interruptSession(t, q, 3).Crashes, "the hidden type is inferred")
}

// consumeOneJob handles one message with JobOptions, and returns the stopped service.
func consumeOneJob(t *testing.T, url string, q *QuorumQueue, maxCrashes int) *service {
	t.Helper()
	o := settle.JobOptions(2, q.Queue+".dead")
	o.Timeout = time.Minute
	o.MaxCrashes = maxCrashes
	if q.Delay == nil {
		o.Backoff = settle.Backoff{}
	}
	s := serve(t, q, o, acks)
	s.opened(1)
	publishTo(t, rawChannel(t, url), q.Queue, amqp.Publishing{})
	s.awaitSettled(1)
	s.stop()
	return s
}

func TestJobs_DeclaresAQueueThatDeclareTopologyAccepts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	q := levelsQueue(t, url, 4*time.Hour)
	removeByName(t, url, q.Queue+crashSuffix)
	assert.Zero(t, consumeOneJob(t, url, q.Broker.Jobs(q.Queue), 3).noticed(settle.NoticeWeakened))
	consumeOneJob(t, url, q, 0)
}

func TestJobs_AcceptsAnyExistingQueue(t *testing.T) {
	t.Parallel()
	url := newAccount(t, services.Rabbit).guest()
	b := newBroker(t, url)
	consumeOneJob(t, url, &QuorumQueue{Broker: b, Queue: "declared", DeclareTopology: true}, 0)
	ch := rawChannel(t, url)
	for name, args := range map[string]amqp.Table{
		"classic": nil,
		"plain":   quorumArgs(),
		"single":  {"x-queue-type": "quorum", "x-single-active-consumer": true},
		"strict":  {"x-queue-type": "quorum", limitArgument: int64(1)},
	} {
		_, err := ch.QueueDeclare(name, true, false, false, false, args)
		require.NoError(t, err)
	}
	for name, warning := range map[string]string{
		"declared": "", "classic": "", "plain": "", "strict": "x-delivery-limit is 1",
	} {
		q := b.Jobs(name)
		q.Delay = nil // declaring all levels for each queue is slow
		if s := consumeOneJob(t, url, q, 3); warning == "" {
			assert.Zero(t, s.noticed(settle.NoticeWeakened), name)
		} else {
			assert.ErrorContains(t, s.notice(settle.NoticeWeakened).Err, warning)
		}
	}

	// The app opens the same source again without MaxCrashes if the error has no underlying one.
	single := b.Jobs("single")
	single.Delay = nil
	r := registration(25, "single.dead")
	r.MaxCrashes = 3
	_, err := single.Open(within(t), r)
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Equal(t, "MaxCrashes", config.Setting)
	assert.NoError(t, config.Err)
	consumeOneJob(t, url, single, 0)
}

func TestRetry_KeepsTheExpirationOfAnotherClientAsADeadline(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, ch := rawQueue(t, url, nil)
	c, err := (&QuorumQueue{Broker: newBroker(t, url), Queue: queue, UseExisting: true}).Open(within(t), registration(3, ""))
	require.NoError(t, err)
	defer func() { assert.NoError(t, c.Close(within(t))) }()
	publishTo(t, ch, queue, amqp.Publishing{Expiration: "3600000"})
	first := receive(t, c, 1)[0]
	require.NotZero(t, first.Expires)
	require.NoError(t, settleOne(t, c, first, settle.Verdict{Action: settle.ActionRetry}))
	retry := receive(t, c, 1)[0]
	assert.WithinDuration(t, first.Expires, retry.Expires, time.Millisecond)
	assert.Empty(t, retry.Native.(*delivery).native.Expiration)
}

func TestUseExisting_TrustsTheRouteOnlyWithRejectPublish(t *testing.T) {
	s := (&QuorumQueue{Queue: "q", UseExisting: true}).settings(registration(3, "q.dead"))
	for overflow, want := range map[string]route{"": routeOwn, "reject-publish": routeSafe} {
		s.state.info.Store(&queueInfo{kind: Quorum.String(), deadLetter: new(s.safeRoute()), overflow: overflow})
		assert.Equal(t, want, s.route(), overflow)
	}
}
