package move

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/settlewatermill"
)

// forward consumes one message with a PublishingHandler that returns the payloads, and notes the action of each
// attempt. If limited is false, the subscription has no attempt limit.
func forward(t *testing.T, to brokenQueue, limited bool, payloads ...[]byte) *journal {
	publish := settlewatermill.PublishingHandler(to.name, &settlewatermill.Publisher{To: to, Timeout: patience()},
		func(*message.Message) (output []*message.Message, _ error) {
			for _, payload := range payloads {
				output = append(output, message.NewMessage(rand.Text(), payload))
			}
			return output, nil
		})
	actions := new(journal)
	handler := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		outcome := publish(ctx, d)
		actions.add(outcome.Action().String())
		return outcome
	}
	input := prepared(t, to.broker)
	mustEnqueue(t, input, "ann")
	a := newBase(t)
	if limited {
		a.Consume(input, 1, handler)
	} else {
		a.Runtime.Handle(input, handler, settle.Options{})
	}
	run(t, a)
	actions.await(t, "")
	return actions
}

func TestWatermill_RetriesUntilTheOutputCanBePublished(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, name := range []string{"RabbitMQ exchange", "Kafka topic", "Kafka permission", "Pulsar topic", "Pulsar namespace", "Pulsar permission"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			output := brokenQueues[name](t)
			actions := forward(t, output, true, []byte("one"), []byte("two"))
			require.Equal(t, settle.ActionRetry.String(), actions.after("")[0])
			if output.broker != "RabbitMQ" {
				err := (&settlewatermill.Publisher{To: output, Timeout: patience()}).Publish(output.name, message.NewMessage("direct", nil))
				assert.True(t, settle.IsPermanent(err), "for the caller of Publish: %v", err)
			}
			output.repair()
			actions.await(t, settle.ActionAck.String())
		})
	}
}

func TestWatermill_DeadLettersOtherPermanentFailures(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, first := range map[string]func(*testing.T) *journal{
		"unroutable":       func(t *testing.T) *journal { return forward(t, unprepared(t, "RabbitMQ"), true, nil) },
		"no attempt limit": func(t *testing.T) *journal { return forward(t, unprepared(t, "Kafka"), false, nil) },
		"oversized": func(t *testing.T) *journal {
			output := unprepared(t, "Kafka")
			output.repair()
			payload := make([]byte, 2<<20)
			rand.Read(payload)
			return forward(t, output, true, payload)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			assert.Equal(t, settle.ActionDeadLetter.String(), first(t).after("")[0])
		})
	}
}

func TestWatermill_GuideSpreadsMessagesOverKafkaPartitions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	guide, err := os.ReadFile("../../../docs/from-watermill.md")
	require.NoError(t, err)
	require.Contains(t, string(guide), `return broker.Jobs(topic, "shipping")`)
	broker := openKafka(t, kafka.Config{Brokers: services.URLs(t, services.Kafka)})
	admin := kafkaAdmin(t)
	const partitions = 6
	for want, publisher := range map[int]*settlewatermill.Publisher{
		partitions: {ForTopic: func(topic string) settle.Publisher { return broker.Jobs(topic, "shipping") }},
		1:          {To: &kafka.Publisher{Broker: broker}},
	} {
		topic := newName(t, "Kafka")
		_, err := admin.CreateTopic(t.Context(), partitions, -1, nil, topic)
		require.NoError(t, err)
		await(t, "the leaders", func() bool {
			ends, err := admin.ListEndOffsets(t.Context(), topic)
			return err == nil && ends.Error() == nil && len(ends[topic]) == partitions
		})
		for i := range 4 * partitions {
			require.NoError(t, publisher.Publish(topic, message.NewMessage(fmt.Sprint(i), []byte("order"))))
		}
		ends, err := admin.ListEndOffsets(t.Context(), topic)
		require.NoError(t, err)
		used := 0
		for _, end := range ends[topic] {
			if end.Offset > 0 {
				used++
			}
		}
		assert.Equal(t, want, used)
	}
}
