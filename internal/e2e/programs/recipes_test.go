//go:build !basic

package programs

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
)

// recipes returns the first program of a broker's page, with a recipe in place of its call of Consume.
func recipes(t *testing.T) map[string]string {
	recipe := func(program, page, heading string, edits ...edit) string {
		_, section, found := strings.Cut(read(t, "../../../docs/"+page), "# "+heading+"\n")
		require.True(t, found, "%s has no section %q", page, heading)
		code := regexp.MustCompile("(?s)```go\n(.*?)```").FindStringSubmatch(section)[1]
		return apply(t, program, edit{`a\.Consume\(.*`, apply(t, code, edits...)})
	}
	onRabbit := apply(t, firstExample(t, "rabbitmq.md"), edit{`"amqp://.*?"`, "*address"})
	onKafka := apply(t, firstExample(t, "kafka.md"), edit{`"localhost:9092"`, "*address"})
	onPulsar := apply(t, firstExample(t, "pulsar.md"), edit{`"pulsar://.*?"`, "*address, Token: *token"})
	plain := func(source string) string {
		return recipe(onRabbit, "rabbitmq.md", "Plain classic and quorum queues",
			edit{`ClassicQueue`, source}, edit{`"orders"`, "*queue"}, edit{`"orders\.dead"`, `*queue + ".dead"`}, edit{`settle\.JSON\(ship\)`, "obey"})
	}
	existing := recipe(apply(t, onPulsar, edit{`"os"\n`, "$0\"time\"\n"}), "pulsar.md", "Use an existing subscription",
		edit{`"orders"`, "*queue"}, edit{`"orders-billing-DLQ"`, `*queue + "-billing-DLQ"`}, edit{`settle\.JSON\(bill\)`, "obey"})
	const oldRetries = `$0
		old := broker.Jobs(*queue + "-billing-RETRY", "billing")
		old.Type = orders.Type
		old.AckTimeout = orders.AckTimeout
		a.Consume(old$1`
	return map[string]string{
		"classic":     plain("ClassicQueue"),
		"quorum":      plain("QuorumQueue"),
		"useExisting": apply(t, plain("QuorumQueue"), edit{`DeclareTopology`, "UseExisting"}),
		"batch": recipe(apply(t, onRabbit, edit{`"os"\n`, "$0\"time\"\n"}), "consumers.md", "Batch handlers",
			edit{`"clicks"`, "*queue"}, edit{`"clicks\.dead"`, `*queue + ".dead"`}, edit{`saveClicks`, "obeyAll"}),
		"broadcast": recipe(onKafka, "kafka.md", "Broadcast to every instance",
			edit{`"prices"`, "*queue"}, edit{`instance`, "*queue + *instance"}, edit{`evict`, "obey"}),
		"existing":   existing,
		"oldRetries": apply(t, existing, edit{`a\.Consume\(orders(.*)`, oldRetries}),
	}
}

func TestRecipes_WorkOnTheirServers(t *testing.T) {
	binary := link(t, recipes(t))
	for name, test := range map[string]func(*testing.T, string){
		"plain classic queue":   func(t *testing.T, binary string) { plainQueueBoundsRetries(t, binary, "classic") },
		"plain quorum queue":    func(t *testing.T, binary string) { plainQueueBoundsRetries(t, binary, "quorum") },
		"plain existing queue":  plainSourceConsumesAnExistingQueue,
		"batch handler":         batchHandlerRetriesAndDeadLetters,
		"broadcast on Kafka":    everyInstanceReadsEveryRecord,
		"existing subscription": takesOverAPulsarSubscription,
		"old retry topic":       drainsTheOldRetryTopic,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, binary)
		})
	}
}

// startRecipe runs a recipe on the backend's queue. A repeated flag keeps its last value.
func startRecipe(t *testing.T, binary string, b backend, recipe string, args ...string) *process {
	p := newProcess(t, binary, append(append(args, b.args...), "-program", recipe))
	p.start()
	return p
}

// openRabbitWithoutQueue is like openRabbit, but deletes the queue. It also returns the queue's name and a channel.
func openRabbitWithoutQueue(t *testing.T) (backend, string, *amqp.Channel) {
	b := openRabbit(t)
	conn, err := amqp.Dial(services.URL(t, services.Rabbit))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, conn.Close()) })
	channel, err := conn.Channel()
	require.NoError(t, err)
	queue := b.publisher.(*rabbit.Publisher).RoutingKey
	_, err = channel.QueueDelete(queue, false, false, false)
	require.NoError(t, err)
	return b, queue, channel
}

func plainQueueBoundsRetries(t *testing.T, binary, kind string) {
	b, queue, channel := openRabbitWithoutQueue(t)
	p := startRecipe(t, binary, b, kind)
	p.until("the queue", 100*time.Millisecond, func() bool {
		return b.publisher.Publish(t.Context(), settle.Message{Body: []byte(body("retry"))}) == nil
	})
	assert.Equal(t, 5, awaitDeadLetters(t, p, b.dead)[0].Attempts)
	p.terminate()
	_, err := channel.QueueDeclarePassive(queue+".suspects", true, false, false, false, nil)
	assert.ErrorContains(t, err, "NOT_FOUND")
}

func plainSourceConsumesAnExistingQueue(t *testing.T, binary string) {
	b, queue, channel := openRabbitWithoutQueue(t)
	_, err := channel.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "classic", "x-max-priority": 5})
	require.NoError(t, err)
	b.publish(t, "retry")

	p := startRecipe(t, binary, b, "useExisting")
	assert.Equal(t, 5, awaitDeadLetters(t, p, b.dead)[0].Attempts)
	p.terminate()
}

func batchHandlerRetriesAndDeadLetters(t *testing.T, binary string) {
	b := openRabbit(t)
	b.publish(t, "ack", "retry", "dead")
	p := startRecipe(t, binary, b, "batch")
	p.await("ack in attempt 1\n")
	p.await("retry in attempt 2\n")
	assert.JSONEq(t, body("dead"), string(awaitDeadLetters(t, p, b.dead)[0].Message.Body))
	p.terminate()
}

func everyInstanceReadsEveryRecord(t *testing.T, binary string) {
	b := openKafka(t)
	b.publish(t, "before")
	var instances []*process
	for _, name := range []string{"a", "b"} {
		p := startRecipe(t, binary, b, "broadcast", "-instance", name)
		p.until("a first record", 200*time.Millisecond, func() bool {
			b.publish(t, "probe")
			return strings.Contains(p.output(), "probe in attempt")
		})
		instances = append(instances, p)
	}
	instances[0].terminate()
	var names []string
	for i := range 10 {
		names = append(names, fmt.Sprint("price", i))
	}
	b.publish(t, names...)
	instances[0].start()

	for _, p := range instances {
		for _, name := range names {
			p.await(name + " in attempt 1\n")
		}
		p.terminate()
		assert.NotContains(t, p.output(), "before in attempt")
	}
}

// oldSubscription is the subscription "billing", as a program with the plain Pulsar client consumes it.
type oldSubscription struct {
	client.Consumer
	dead deadletter.Queue // the topic that the recipe keeps
}

func subscribeWithPlainClient(t *testing.T, b backend, retries bool) oldSubscription {
	publisher := b.publisher.(*pulsar.Publisher)
	cleanUpTopics(t, publisher.Topic, "-billing-DLQ", "-billing-DLQ-crashes", "-billing-RETRY", "-billing-RETRY-billing-retry")
	c, err := client.NewClient(client.ClientOptions{
		URL:              services.URL(t, services.Pulsar),
		Authentication:   client.NewAuthenticationToken(services.PulsarToken(t)),
		OperationTimeout: time.Minute,
		Logger:           log.DefaultNopLogger(),
	})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	consumer, err := c.Subscribe(client.ConsumerOptions{
		Topic:            "persistent://" + publisher.Topic, // ReconsumeLater needs the full name
		SubscriptionName: "billing",
		Type:             client.KeyShared,
		RetryEnable:      retries,
		AckWithResponse:  !retries, // it would block ReconsumeLater until OperationTimeout
	})
	require.NoError(t, err)
	return oldSubscription{consumer, publisher.Broker.DeadLetters(publisher.Topic+"-billing-DLQ", "billing")}
}

func (s oldSubscription) next(t *testing.T) client.Message {
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer cancel()
	m, err := s.Receive(ctx)
	require.NoError(t, err)
	return m
}

func takesOverAPulsarSubscription(t *testing.T, binary string) {
	b := openPulsar(t)
	old := subscribeWithPlainClient(t, b, false)
	b.publish(t, "finished")
	require.NoError(t, old.Ack(old.next(t)))
	b.publish(t, "unfinished")
	old.next(t)

	p := startRecipe(t, binary, b, "existing")
	p.await("drain_timeout=") // it has joined the old consumer
	old.Close()
	b.publish(t, "retry", "dead")
	p.await("unfinished in attempt")
	p.await("retry in attempt 2\n")
	assert.JSONEq(t, body("dead"), string(awaitDeadLetters(t, p, old.dead)[0].Message.Body))
	p.terminate()
	assert.NotContains(t, p.output(), "\nfinished in attempt")
}

func drainsTheOldRetryTopic(t *testing.T, binary string) {
	b := openPulsar(t)
	old := subscribeWithPlainClient(t, b, true)
	for _, name := range []string{"retry", "dead"} {
		b.publish(t, name)
		old.ReconsumeLater(old.next(t), 0)
		require.Contains(t, old.next(t).Topic(), "-billing-RETRY") // the copy stays unacknowledged
	}
	old.Close()

	p := startRecipe(t, binary, b, "oldRetries")
	p.await("retry in attempt 2\n")
	assert.JSONEq(t, body("dead"), string(awaitDeadLetters(t, p, old.dead)[0].Message.Body))
	p.terminate()
}
