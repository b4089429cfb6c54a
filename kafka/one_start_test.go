package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// fillSecondAttempts gives each of two partitions a record that has failed once. With MaxAttempts 2, that is
// a last attempt to which the rule of one start does not apply.
func (c *cluster) fillSecondAttempts(s Subscription) {
	for partition := range int32(2) {
		r := &kgo.Record{Topic: s.Topic, Partition: partition, Value: []byte(bodies(partition, 0, 1)[0])}
		addText(r, HeaderFor, targetOf(s.Group, s.Topic))
		addNumber(r, HeaderAttempts, 1)
		c.produce(r)
	}
}

func TestOneStart_RebalanceDeadLettersACancelledRecord(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, ignores := range map[string]bool{"returns": false, "continues": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(2)
			s.RebalanceTimeout = 12 * time.Second
			options := settle.Options{Workers: 2, MaxAttempts: 1, DeadLetter: c.topic(1)}
			c.fill(s.Topic, 0, 0, 1)
			c.fill(s.Topic, 1, 0, 1)
			release := make(chan struct{})
			defer close(release)
			first := c.serve(s, options, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
				cancelled := ctx.Done()
				if ignores {
					cancelled = nil
				}
				select {
				case <-cancelled:
					return settle.Retry(ctx.Err())
				case <-release:
					return settle.Ack()
				}
			})
			first.awaitCalls(2)

			second := c.serve(s, options, acknowledge)
			c.fill(s.Topic, 0, 1, 2)
			c.fill(s.Topic, 1, 1, 2)
			second.awaitCalls(1)
			assert.NotContains(t, second.handled(), "0/0")
			assert.NotContains(t, second.handled(), "1/0")
			dead := c.records(options.DeadLetter)
			require.Len(t, dead, 1)
			assert.Contains(t, lastHeader(dead[0], settle.HeaderDeadCause), settle.ErrInterrupted.Error())
		})
	}
}

func TestOneStart_RebalanceDropsARunningRecordWithNoDeadLetter(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.RebalanceTimeout = 12 * time.Second
	options := settle.Options{Workers: 2, MaxAttempts: 1, DeadLetter: settle.NoDeadLetter}
	c.fill(s.Topic, 0, 0, 1)
	c.fill(s.Topic, 1, 0, 1)
	release := make(chan struct{})
	defer close(release)
	first := c.serve(s, options, func(context.Context, *settle.Delivery) settle.Outcome {
		<-release
		return settle.Ack()
	})
	first.awaitCalls(2)

	options.Workers = 1 // so that a repeated record comes first
	second := c.serve(s, options, acknowledge)
	c.fill(s.Topic, 0, 1, 2)
	c.fill(s.Topic, 1, 1, 2)
	second.awaitCalls(1)
	assert.NotContains(t, second.handled(), "0/0")
	assert.NotContains(t, second.handled(), "1/0")
}
