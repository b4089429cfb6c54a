package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/ThreeDotsLabs/watermill"
	wmkafka "github.com/ThreeDotsLabs/watermill-kafka/v3/pkg/kafka"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/kafka"
)

const kafkaPartitions = 4

var kafkaBrokers = []string{os.Getenv("SETTLE_KAFKA_ADDR")}

func kafkaEnqueuePart() part {
	return headlinePart(enqueueSet, "kafka", aboutKafka, comparison{
		name: "Kafka, 1,000 per call", messages: 60_000, span: 4, warmUps: 2, base: "franz-go",
		work: "The topic has 4 partitions, and all sides wait for all replicas. The raw client calls `ProduceSync`. " +
			"Watermill waits for each message, so it spreads a call over 64 goroutines. It is not idempotent and does not compress.",
		contestants: []contestant{
			{name: "settle", prepare: enqueue(settleKafkaSink, 1, 1000)},
			{name: "franz-go", role: roleRaw, prepare: enqueue(rawKafkaSink, 1, 1000)},
			{name: "Watermill", role: rolePeer, prepare: enqueue(watermillKafkaSink, 1, 1000)},
		},
	})
}

func kafkaConsumeParts() []part {
	const workers, takes = 64, 10 * time.Millisecond
	return []part{
		headlinePart(consumeSet, "kafka", aboutKafka, comparison{
			name: "Kafka, 4 partitions, 4 workers", messages: 40_000, span: 1.5, warmUps: 1, base: "franz-go",
			work: "The raw client polls in one loop and commits offsets automatically. Watermill has one handler per partition. Every run ends with a commit.",
			contestants: []contestant{
				{name: "settle", prepare: consumeKafka(settleKafka(kafkaPartitions, 0))},
				{name: "franz-go", role: roleRaw, prepare: consumeKafka(rawKafka(0, 0))},
				{name: "Watermill", role: rolePeer, prepare: consumeKafka(watermillKafka(0))},
			},
		}),
		headlinePart(consumeSet, "kafka-10ms", aboutKafka, comparison{
			name: "Kafka, 4 partitions, 64 workers, 10 ms handlers", messages: 640, span: 2, base: "worker pool",
			work: "The worker pool on franz-go commits offsets without waiting for its handlers, so a crash loses messages. Watermill handles one message per partition at a time.",
			contestants: []contestant{
				{name: "settle", prepare: consumeKafka(settleKafka(workers, takes))},
				{name: "worker pool", role: roleRaw, prepare: consumeKafka(rawKafka(workers, takes))},
				{name: "Watermill", role: rolePeer, prepare: consumeKafka(watermillKafka(takes))},
			},
		}),
	}
}

// aboutKafka infers the version from the broker's protocol, because Kafka does not report it.
func aboutKafka(ctx context.Context) (string, error) {
	if kafkaBrokers[0] == "" {
		return "", noServiceError{"SETTLE_KAFKA_ADDR names no server"}
	}
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(kafkaBrokers...))
	if err != nil {
		return "", err
	}
	defer admin.Close()
	versions, err := admin.ApiVersions(ctx)
	if err != nil {
		return "", err
	}
	first := versions.Sorted()[0]
	return fmt.Sprintf("Kafka (protocol %s), one broker", first.VersionGuess()), first.Err
}

// kafkaSink creates a topic and returns the raw client's sink for it. Its count is the number of records
// that the group with the topic's name has not committed.
func kafkaSink(ctx context.Context, options ...kgo.Opt) (topic string, s sink, err error) {
	topic = fmt.Sprint("bench-", time.Now().UnixNano())
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(kafkaBrokers...), kgo.MetadataMinAge(50*time.Millisecond))...)
	if err != nil {
		return "", sink{}, err
	}
	admin := kadm.NewClient(client)
	s.end = func() {
		_, _ = admin.DeleteGroup(context.Background(), topic)
		_, _ = admin.DeleteTopic(context.Background(), topic)
		client.Close()
	}
	s.count = func(ctx context.Context) (n int, _ error) {
		ends, err := admin.ListEndOffsets(ctx, topic)
		commits, _ := admin.FetchOffsets(ctx, topic) // the group may not exist
		ends.Each(func(end kadm.ListedOffset) { n += int(end.Offset - max(0, commits[topic][end.Partition].At)) })
		return n, cmp.Or(err, ends.Error())
	}
	headers := []kgo.RecordHeader{{Key: settle.HeaderType, Value: []byte(messageType)}}
	s.send = func(ctx context.Context, n int) error {
		records := make([]*kgo.Record, n)
		for i := range records {
			records[i] = &kgo.Record{Topic: topic, Value: payload, Headers: headers}
		}
		return client.ProduceSync(ctx, records...).FirstErr()
	}
	for _, err = admin.CreateTopic(ctx, kafkaPartitions, 1, nil, topic); err == nil; err = ctx.Err() {
		if _, err := s.count(ctx); err == nil { // the partitions have leaders
			return topic, s, nil
		}
		wait(ctx, 20*time.Millisecond)
	}
	s.end()
	return "", sink{}, err
}

func rawKafkaSink(ctx context.Context) (sink, error) {
	_, s, err := kafkaSink(ctx)
	return s, err
}

func kafkaBroker() (*kafka.Broker, error) {
	return kafka.New(kafka.Config{Brokers: kafkaBrokers, Logger: slog.New(slog.DiscardHandler)})
}

func settleKafkaSink(ctx context.Context) (sink, error) {
	topic, s, err := kafkaSink(ctx)
	if err != nil {
		return sink{}, err
	}
	b, err := kafkaBroker()
	if err != nil {
		s.end()
		return sink{}, err
	}
	return s.replace(sendTo(&kafka.Publisher{Broker: b, Topic: topic}), func() { b.Close(context.Background()) }), nil
}

// saramaVersion replaces Watermill's default of 1.0, which is older than Kafka 4 supports.
var saramaVersion = sarama.V3_0_0_0

func watermillKafkaSink(ctx context.Context) (sink, error) {
	topic, s, err := kafkaSink(ctx)
	if err != nil {
		return sink{}, err
	}
	config := wmkafka.DefaultSaramaSyncPublisherConfig()
	config.Version = saramaVersion
	config.Producer.RequiredAcks = sarama.WaitForAll
	p, err := wmkafka.NewPublisher(wmkafka.PublisherConfig{Brokers: kafkaBrokers, Marshaler: wmkafka.DefaultMarshaler{}, OverwriteSaramaConfig: config}, watermill.NopLogger{})
	if err != nil {
		s.end()
		return sink{}, err
	}
	one := sink{send: func(_ context.Context, n int) error { return p.Publish(topic, watermillMessages(n)...) }}
	return s.replace(func(ctx context.Context, n int) error { return one.publish(ctx, n, 64, 1) }, func() { p.Close() }), nil
}

// kafkaConsumer handles and commits the n records of a topic, in the group with the topic's name.
type kafkaConsumer func(ctx context.Context, topic string, n int) error

// consumeKafka prepares runs on a topic whose n records are spread evenly.
func consumeKafka(consumer kafkaConsumer) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		topic, s, err := kafkaSink(ctx, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
		if err != nil {
			return run{}, err
		}
		if err := s.publish(ctx, n, 1, 10_000); err != nil {
			s.end()
			return run{}, err
		}
		// Watermill can close before it has marked the last message of a partition.
		return run{do: func(ctx context.Context) error { return consumer(ctx, topic, n) }, check: s.count.between(0, kafkaPartitions), end: s.end}, nil
	}
}

func settleKafka(workers int, takes time.Duration) kafkaConsumer {
	return func(ctx context.Context, topic string, n int) error {
		b, err := kafkaBroker()
		if err != nil {
			return err
		}
		defer b.Close(ctx)
		return drain(ctx, new(settle.Runtime), n, &kafka.Subscription{Broker: b, Topic: topic, Group: topic}, settle.Options{Workers: workers}, takes)
	}
}

// rawKafka polls in one loop, and passes the records to workers if there are any.
func rawKafka(workers int, takes time.Duration) kafkaConsumer {
	return func(ctx context.Context, topic string, n int) error {
		client, err := kgo.NewClient(kgo.SeedBrokers(kafkaBrokers...), kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.DisableClientMetrics())
		if err != nil {
			return err
		}
		defer client.Close()
		var pool sync.WaitGroup
		work := make(chan *kgo.Record, workers)
		for range workers {
			pool.Go(func() {
				for range work {
					time.Sleep(takes)
				}
			})
		}
		for received := startClock(ctx); n > 0 && err == nil; {
			fetches := client.PollFetches(ctx)
			received()
			fetches.EachRecord(func(r *kgo.Record) {
				n--
				if workers > 0 {
					work <- r
				}
			})
			err = fetches.Err()
		}
		close(work)
		pool.Wait()
		return cmp.Or(err, client.CommitUncommittedOffsets(ctx))
	}
}

func watermillKafka(takes time.Duration) kafkaConsumer {
	return func(ctx context.Context, topic string, n int) error {
		config := wmkafka.DefaultSaramaSubscriberConfig()
		config.Version = saramaVersion
		config.Consumer.Offsets.Initial = sarama.OffsetOldest
		config.Consumer.MaxWaitTime = 10 * time.Millisecond // Close waits for the last fetch, and is timed
		sub, err := wmkafka.NewSubscriber(wmkafka.SubscriberConfig{
			Brokers: kafkaBrokers, Unmarshaler: wmkafka.DefaultMarshaler{}, ConsumerGroup: topic, OverwriteSaramaConfig: config,
		}, watermill.NopLogger{})
		if err != nil {
			return err
		}
		defer sub.Close()
		in, err := sub.Subscribe(ctx, topic)
		if err != nil {
			return err
		}
		var taken atomic.Int64
		received := startClock(ctx)
		return loop(kafkaPartitions, func() (bool, error) {
			if taken.Add(1) > int64(n) {
				return false, nil
			}
			m, ok := <-in
			if !ok {
				return false, errors.New("the subscription closed")
			}
			received()
			time.Sleep(takes)
			m.Ack()
			return true, nil
		})
	}
}
