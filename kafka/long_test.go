package kafka

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// This file holds the tests that only the long suite runs.

func TestLong_ContractOnKafka39(t *testing.T) {
	services.TestAll(t)
	runContract(t, services.Kafka39, ClassicProtocol)
}

func TestLong_ContractWithConsumerProtocol(t *testing.T) {
	services.TestAll(t)
	runContract(t, services.Kafka, ConsumerProtocol)
}

// The killed broker coordinates the group and leads some partitions. Every tenth message fails once,
// and every hundredth is dead-lettered.
func TestLong_SurvivesLossOfOneOfThreeBrokers(t *testing.T) {
	services.TestAll(t)
	faults.Exclusive(t, string(services.KafkaCluster))
	c := newClusterOn(t, services.KafkaCluster)
	topic := c.topic(6)
	dead := c.topic(3)
	group := c.group()
	var mu sync.Mutex // guards finished
	finished := make(map[int]bool)
	for range 2 {
		rt := &settle.Runtime{Logger: discard}
		rt.Handle(&Subscription{Broker: c.broker(), Topic: topic, Group: group}, settle.JSON(func(_ context.Context, n int, d *settle.Delivery) settle.Outcome {
			if n%10 == 0 && d.Attempt == 1 {
				return settle.RetryAfter(200*time.Millisecond, errors.New("not yet"))
			}
			mu.Lock()
			defer mu.Unlock()
			finished[n] = true
			if n%100 == 0 {
				return settle.DeadLetter(errors.New("never"))
			}
			return settle.Ack()
		}), settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: dead})
		c.runUntilCleanup(rt.Run)
	}
	const outage = 3 * time.Minute // the cluster needs a session timeout to notice, and an election
	handled := func(n int) {
		t.Helper()
		require.Eventually(t, func() bool { mu.Lock(); defer mu.Unlock(); return len(finished) >= n }, outage, 50*time.Millisecond)
	}

	b := c.broker()
	var published atomic.Int64
	var publisher sync.WaitGroup
	publishing, stop := context.WithCancel(t.Context())
	defer publisher.Wait()
	defer stop()
	publisher.Go(func() {
		pace := time.NewTicker(20 * time.Millisecond)
		defer pace.Stop()
		for ; publishing.Err() == nil; <-pace.C {
			msgs := make([]settle.Message, 10)
			for i := range msgs {
				n := fmt.Sprint(int(published.Load()) + i)
				msgs[i] = settle.Message{Key: n, Body: []byte(n)}
			}
			ctx, cancel := context.WithTimeout(t.Context(), outage)
			err := (&Publisher{Broker: b, Topic: topic}).Publish(ctx, msgs...)
			cancel()
			if !assert.NoError(t, err) {
				return
			}
			published.Add(int64(len(msgs)))
		}
	})
	handled(500)
	coordinator := c.admin.FindGroupCoordinators(c.ctx(), group)[group]
	require.NoError(t, coordinator.Err)
	victim := []services.Service{services.KafkaA, services.KafkaB, services.KafkaC}[coordinator.NodeID-1]
	services.Kill(t, victim)
	t.Cleanup(func() { services.Start(t, victim) })
	handled(int(published.Load()) + 1000)
	stop()
	publisher.Wait()

	total := int(published.Load())
	handled(total)
	assert.Len(t, c.records(topic), total, "the publisher is idempotent")
	source := &Subscription{Broker: b, Topic: topic, Group: group}
	require.Eventually(t, func() bool {
		n, err := source.countUnfinished(t.Context())
		return err == nil && n == 0
	}, outage, 200*time.Millisecond, "the new coordinator has the commits")
	bodies, _ := c.listAll(b.DeadLetters(dead), deadletter.Query{})
	for n := 0; n < total; n += 100 {
		assert.Contains(t, bodies, fmt.Sprint(n))
	}
}
