package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	client "github.com/apache/pulsar-client-go/pulsar"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/rabbit"
)

// This file measures a broker's everyday work: one publish per call, and handlers that publish before
// their ack.

// everydayBroker is one broker, with settle and its raw client.
type everydayBroker struct {
	name, title, rawName string
	about                func(context.Context) (string, error)
	warmUps              int
	// input creates a queue and returns a sink for it. unacked counts the messages that remain there.
	input       func(context.Context) (queue string, s sink, unacked counter, err error)
	settle, raw everydayClient
}

// everydayClient is one way to publish to a broker and to consume from it.
type everydayClient struct {
	output func(context.Context) (sink, error)
	// consume calls work for each of the n messages of a queue, and then acks the message.
	consume func(ctx context.Context, queue string, n, workers int, work func(context.Context) error) error
}

func everydayBrokers() []everydayBroker {
	return []everydayBroker{
		{
			name: "rabbit", title: "RabbitMQ quorum queue", rawName: "amqp091-go", about: aboutRabbit, input: rabbitInput,
			settle: everydayClient{settleRabbitSink, settleRabbitWorkers}, raw: everydayClient{rawRabbitSink, rawRabbitWorkers},
		},
		{
			name: "kafka", title: "Kafka", rawName: "franz-go", about: aboutKafka, warmUps: 1, input: kafkaInput,
			settle: everydayClient{settleKafkaSink, settleKafkaWorkers}, raw: everydayClient{rawKafkaSink, rawKafkaWorkers},
		},
		{
			name: "pulsar", title: "Pulsar", rawName: "pulsar-client-go", about: aboutPulsar, warmUps: 1, input: pulsarInput,
			settle: everydayClient{settlePulsarSingleSink, settlePulsarWorkers}, raw: everydayClient{rawPulsarSink, rawPulsarWorkers},
		},
	}
}

func everydayParts() (all []part) {
	for _, b := range everydayBrokers() {
		for _, n := range []int{8, 64} {
			all = append(all, b.part(fmt.Sprint("publish-", n), fmt.Sprintf("one publish per call, %d goroutines", n),
				enqueue(b.settle.output, n, 1), enqueue(b.raw.output, n, 1)))
		}
		for _, n := range []int{8, 64} {
			all = append(all, b.part(fmt.Sprint("forward-", n), fmt.Sprintf("publish and ack, %d workers", n),
				b.forward(b.settle, n), b.forward(b.raw, n)))
		}
	}
	return all
}

func (b everydayBroker) part(name, title string, ours, raw func(context.Context, int) (run, error)) part {
	return headlinePart(everydaySet, b.name+"-"+name, b.about, comparison{
		name: b.title + ", " + title, messages: 3000, warmUps: b.warmUps, base: b.rawName,
		contestants: []contestant{
			{name: "settle", prepare: ours},
			{name: b.rawName, role: roleRaw, prepare: raw},
		},
	})
}

// forward prepares runs in which each message of a full queue causes one publish to another queue.
func (b everydayBroker) forward(c everydayClient, workers int) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		queue, in, unacked, err := b.input(ctx)
		if err != nil {
			return run{}, err
		}
		out, err := c.output(ctx)
		if err != nil {
			in.end()
			return run{}, err
		}
		end := func() {
			out.end()
			in.end()
		}
		publish := func(ctx context.Context) error { return out.send(ctx, 1) }
		if err := errors.Join(in.publish(ctx, n, 1, 1000), publish(ctx)); err != nil { // the single publish connects
			end()
			return run{}, err
		}
		return run{
			do: func(ctx context.Context) error { return c.consume(ctx, queue, n, workers, publish) },
			check: func(ctx context.Context) error {
				// The raw clients do not wait for their last acks.
				return errors.Join(out.count.is(n+1)(ctx), unacked.between(0, 2*workers)(ctx))
			},
			end: end,
		}, nil
	}
}

// workerPool calls receive, work and the returned ack n times, from several goroutines.
func workerPool(ctx context.Context, n, workers int, receive func() (ack func() error, err error), work func(context.Context) error) error {
	var taken atomic.Int64
	received := startClock(ctx)
	return loop(workers, func() (bool, error) {
		if taken.Add(1) > int64(n) {
			return false, nil
		}
		ack, err := receive()
		if err != nil {
			return false, err
		}
		received()
		if err := work(ctx); err != nil {
			return false, err
		}
		return true, ack()
	})
}

func rabbitInput(context.Context) (string, sink, counter, error) {
	queue, s, err := quorumSink()
	return queue, s, s.count, err
}

// everydayPrefetch is settle's default Prefetch. settle adds the same number for held messages.
func everydayPrefetch(workers int) int { return max(defaultPrefetch, 2*workers) }

func settleRabbitWorkers(ctx context.Context, queue string, n, workers int, work func(context.Context) error) error {
	b, err := rabbit.New(rabbit.Config{URLs: []string{configuredRabbit.url}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer b.Close(ctx)
	return drainWith(ctx, new(settle.Runtime), n, &rabbit.QuorumQueue{Broker: b, Queue: queue}, settle.Options{Workers: workers}, work)
}

func rawRabbitWorkers(ctx context.Context, queue string, n, workers int, work func(context.Context) error) error {
	return configuredRabbit.receive(ctx, queue, 2*everydayPrefetch(workers), func(_ *amqp.Channel, in <-chan amqp.Delivery) error {
		return workerPool(ctx, n, workers, func() (func() error, error) {
			d, ok := <-in
			if !ok {
				return nil, errors.New("the channel closed")
			}
			return func() error { return d.Ack(false) }, nil
		}, work)
	})
}

func kafkaInput(ctx context.Context) (string, sink, counter, error) {
	topic, s, err := kafkaSink(ctx, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	return topic, s, s.count, err
}

func settleKafkaWorkers(ctx context.Context, topic string, n, workers int, work func(context.Context) error) error {
	b, err := kafkaBroker()
	if err != nil {
		return err
	}
	defer b.Close(ctx)
	return drainWith(ctx, new(settle.Runtime), n, &kafka.Subscription{Broker: b, Topic: topic, Group: topic}, settle.Options{Workers: workers}, work)
}

// rawKafkaWorkers finishes the records of one poll before the next, so that the automatic commits lose none.
func rawKafkaWorkers(ctx context.Context, topic string, n, workers int, work func(context.Context) error) error {
	c, err := kgo.NewClient(kgo.SeedBrokers(kafkaBrokers...), kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.DisableClientMetrics())
	if err != nil {
		return err
	}
	defer c.Close()
	polled := func() (func() error, error) { return func() error { return nil }, nil }
	for n > 0 && err == nil {
		fetches := c.PollFetches(ctx)
		n -= fetches.NumRecords()
		err = cmp.Or(fetches.Err(), workerPool(ctx, fetches.NumRecords(), workers, polled, work))
	}
	return cmp.Or(err, c.CommitUncommittedOffsets(ctx))
}

func pulsarInput(ctx context.Context) (string, sink, counter, error) {
	topic, s, err := rawPulsarTopic(ctx, client.ProducerOptions{DisableBatching: true})
	return topic, s, configuredPulsar.stat(topic, func(s topicStats) int { return s.Subscriptions[pulsarSubscription].MsgBacklog }), err
}

func settlePulsarSingleSink(ctx context.Context) (sink, error) { return settlePulsarBatches(ctx, 0) }

func settlePulsarWorkers(ctx context.Context, topic string, n, workers int, work func(context.Context) error) error {
	b, err := configuredPulsar.broker()
	if err != nil {
		return err
	}
	defer b.Close(ctx)
	return drainWith(ctx, new(settle.Runtime), n, pulsarSource(b, topic), settle.Options{Workers: workers}, work)
}

func rawPulsarWorkers(ctx context.Context, topic string, n, workers int, work func(context.Context) error) error {
	c, err := configuredPulsar.client()
	if err != nil {
		return err
	}
	defer c.Close()
	consumer, err := c.Subscribe(client.ConsumerOptions{Topic: topic, SubscriptionName: pulsarSubscription, Type: client.Shared, AckWithResponse: true})
	if err != nil {
		return err
	}
	defer consumer.Close()
	return workerPool(ctx, n, workers, func() (func() error, error) {
		m, err := consumer.Receive(ctx)
		return func() error { return consumer.Ack(m) }, err
	}, work)
}
