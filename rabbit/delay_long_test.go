package rabbit

import (
	"context"
	"math"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestLongDelay_WaitsInStepsBeyondTheConsumerTimeout(t *testing.T) {
	const timeout, delay = 200 * time.Millisecond, 700 * time.Millisecond
	retry := settle.RetryAfter(delay, errFault)
	for name, c := range map[string]struct {
		quorum           bool
		delay            Delay
		outcome          settle.Outcome
		attempt, snoozes int
	}{
		"retry on a quorum queue":  {quorum: true, outcome: retry, attempt: 2},
		"retry on a classic queue": {outcome: retry, attempt: 2},
		"snooze":                   {quorum: true, outcome: settle.Snooze(delay), attempt: 1, snoozes: 1},
		"snooze with NoDelay":      {delay: NoDelay{}, outcome: settle.Snooze(delay), attempt: 1, snoozes: 1},
	} {
		t.Run(name, func(t *testing.T) {
			if !c.quorum {
				services.Extended(t)
			}
			eachVersion(t, func(t *testing.T, url string) {
				b := newBroker(t, url)
				queue := unique(t, url, "")
				var source settle.Source = &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: c.delay, ConsumerTimeout: timeout}
				if c.quorum {
					source = &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, ConsumerTimeout: timeout}
				}
				var seen callLog
				var times [2]time.Time
				s := serve(t, source, settle.Options{MaxAttempts: 2, DeadLetter: settle.NoDeadLetter}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					n := seen.next(d)
					if times[min(n, 2)-1] = time.Now(); n == 1 {
						return c.outcome
					}
					return settle.Ack()
				})
				s.opened(1)
				publishBodies(t, rawChannel(t, url), queue, 1)
				s.awaitAcks(1)
				s.stop()
				calls := seen.deliveries()
				require.Len(t, calls, 2)
				assert.GreaterOrEqual(t, times[1].Sub(times[0]), delay)
				assert.Equal(t, c.attempt, calls[1].Attempt)
				assert.Equal(t, c.snoozes, calls[1].Snoozes)
				assert.Zero(t, s.noticed(settle.NoticeDelayTooLong))
			})
		})
	}
}

func TestLongDelay_SurvivesAStop(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum"})
	publishBodies(t, ch, queue, 1)
	source := &QuorumQueue{Broker: newBroker(t, url), Queue: queue}
	var seen callLog
	began := time.Now()
	s := serve(t, source, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		seen.next(d)
		return settle.RetryAfter(time.Hour, errFault)
	})
	eventually(t, func() bool { return len(seen.deliveries()) > 0 }, "the message is handled")
	s.stop()
	assert.Len(t, seen.deliveries(), 1)

	c, err := source.Open(within(t), registration(0, ""))
	require.NoError(t, err)
	defer func() { assert.NoError(t, c.Close(within(t))) }()
	d := receive(t, c, 1)[0]
	assert.Equal(t, 2, d.Attempt)
	assert.WithinRange(t, d.Due, began.Add(time.Hour), time.Now().Add(time.Hour+time.Millisecond))
}

func TestLongDelay_BeyondTheServersRangeWaitsInAWaitQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for _, delay := range []time.Duration{60 * 24 * time.Hour, math.MaxInt64} {
		queue := unique(t, url, "")
		removeByName(t, url, queue+waitSuffix)
		s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue, DeclareTopology: true, Delay: WaitQueue{}}, settle.Options{},
			func(context.Context, *settle.Delivery) settle.Outcome { return settle.RetryAfter(delay, errFault) })
		s.opened(1)
		ch := rawChannel(t, url)
		publishBodies(t, ch, queue, 1)
		s.awaitSettled(1)
		s.stop()
		waiting := drain(t, ch, queue+waitSuffix, 1)[0]
		assert.Equal(t, expiration(longestServerDelay), waiting.Expiration)
		assert.Greater(t, time.Until(dueOf(&waiting, settle.DelayBySource)), 59*24*time.Hour)
	}
}

func TestDefaultBackoff_IsRejectedWithoutADelay(t *testing.T) {
	eachVersion(t, func(t *testing.T, url string) {
		source := &ClassicQueue{Broker: newBroker(t, url), Queue: unique(t, url, ""), DeclareTopology: true}
		options := settle.JobOptions(1, settle.NoDeadLetter)
		assert.ErrorContains(t, startError(t, source, options), "holds delays in memory")

		options.Backoff.Max = time.Hour
		s := serve(t, source, options, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
		s.opened(1)
		s.stop()
	})
}
