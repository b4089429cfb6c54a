// Command rangewriter lets a released commit place retries in a Kafka retry topic with ranges, and prints
// their partitions as JSON. It is built with ../brokerwriter/main.go and ../brokerdump. See ../generate.sh.
package main

import (
	"os"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/kafka"
)

// samples is the number of retries for each delay. The choice within a range is random, and this many
// reach all of its partitions.
const samples = 64

// delays has a value on each side of every boundary between ranges, and one far beyond the last.
var delays = []string{"14s", "20s", "59s", "65s", "3m59s", "4m5s", "15m59s", "16m5s", "1h3m59s", "1h4m5s", "4h15m59s", "4h16m5s", "72h"}

// Only Kafka has ranges.
var writePulsar, writeRabbit func() any

type retryTopic struct {
	Topic, Group, RetryTopic string
	Protocol                 kafka.Protocol
	Partitions               int
	Settings                 []string
	Delays                   map[string]placedRetries
}

// placedRetries has the partitions that the retries with one delay reached, and one of those retries.
type placedRetries struct {
	Partitions []int32
	Copy       kafkaRecord
}

func writeKafka() any {
	return map[string]retryTopic{
		"classic":  writeRetries(name+"-classic", kafka.ClassicProtocol),
		"consumer": writeRetries(name+"-consumer", kafka.ConsumerProtocol),
	}
}

func writeRetries(topic string, protocol kafka.Protocol) retryTopic {
	address := os.Getenv("SETTLE_KAFKA_ADDR")
	admin := kadm.NewClient(must(kgo.NewClient(kgo.SeedBrokers(address))))
	must(admin.CreateTopic(ctx, 1, -1, nil, topic))
	source := must(kafka.New(kafka.Config{Brokers: []string{address}})).Jobs(topic, topic+"-billing")
	source.Protocol = protocol
	source.LongDelay = time.Second
	defer admin.DeleteTopics(ctx, topic, source.RetryTopic, source.RedriveTopic, deadLetter)
	defer admin.DeleteGroup(ctx, source.Group)

	outcomes := map[string]settle.Outcome{}
	var msgs []settle.Message
	for _, delay := range delays {
		outcomes[delay] = settle.RetryAfter(must(time.ParseDuration(delay)), errTimeout)
		msgs = append(msgs, slices.Repeat([]settle.Message{message(delay)}, samples-1)...)
	}
	stop := serve(source, source, outcomes) // publishes the first sample of each delay
	check(source.Publish(ctx, msgs...))
	copies := readRecords(address, source.RetryTopic, samples*len(delays))
	stop()

	placed := map[string]placedRetries{}
	for _, r := range copies {
		partitions := append(placed[r.Value].Partitions, r.Partition)
		slices.Sort(partitions)
		placed[r.Value] = placedRetries{slices.Compact(partitions), r}
	}
	return retryTopic{
		Topic: topic, Group: source.Group, RetryTopic: source.RetryTopic, Protocol: protocol,
		Partitions: len(must(admin.ListEndOffsets(ctx, source.RetryTopic))[source.RetryTopic]),
		Settings:   topicSettings(admin, source.RetryTopic), Delays: placed,
	}
}
