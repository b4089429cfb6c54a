package pulsar

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Depth is called repeatedly while handlers run. No message is redelivered and no session is lost.
func TestDepth_DoesNotDisturbConsumers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []Type{Shared, Failover} {
		for _, s := range []services.Service{services.Pulsar, services.Pulsar30} {
			t.Run(kind.String()+" "+string(s), func(t *testing.T) {
				t.Parallel()
				v := serverOf(t, s)
				topic := v.topic(1, subscriptionName) // on a partitioned topic, Failover activates the consumer whose name sorts first
				j := newJournal()
				source := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: kind, ConsumerName: "us"}
				wait := make(chan struct{})
				r := run(t, j, source, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
					select {
					case <-wait:
						return settle.Ack()
					case <-ctx.Done():
						return settle.Retry(ctx.Err())
					}
				}, settle.Options{Workers: 5, Prefetch: 50})
				names := numbered(5)
				publish(t, &Publisher{Broker: v.broker(), Topic: topic}, names...)
				for range 10 {
					depth, err := source.Depth(testContext(t), "")
					require.NoError(t, err)
					require.Equal(t, settle.Depth{Unsettled: new(5)}, depth)
				}
				full, _ := fullName(topic)
				part := full + partitionMark + "0"
				l, err := source.Broker.join(testContext(t), part, subscriptionName, kind, nil)
				require.NoError(t, err)
				defer l.Close()
				if kind == Failover { // the probing consumer must not become the active one
					require.Contains(t, v.statsText(part, 0), `"activeConsumerName":"us-`)
				}
				close(wait)
				await(t, "not all were handled", func() bool { return j.ackedOf(names) == len(names) })
				await(t, "the backlog did not drain", func() bool {
					depth, err := source.Depth(testContext(t), "")
					return assert.NoError(t, err) && depth.Ready != nil
				})
				r.stop()
				for _, name := range names {
					assert.Equal(t, 1, len(j.attemptsOf(name)), name)
				}
				assert.Zero(t, j.noticeCount(settle.NoticeLeaseLost)+j.noticeCount(settle.NoticeLost))
			})
		}
	}
}
