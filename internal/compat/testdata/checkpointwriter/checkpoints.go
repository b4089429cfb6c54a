// Command checkpointwriter lets the app of a released commit write Kafka checkpoints, and prints the topics
// as JSON. It is built with ../brokerwriter/main.go, ../jobswriter/app.go and ../brokerdump. See
// ../generate.sh.
package main

import (
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle/kafka"
)

// Only Kafka has checkpoints.
var writePulsar, writeRabbit func() any

// writeKafka consumes two topics. The checkpoints of NAME-own go to their own topic, and those of
// NAME-fallback to the redrive topic. Their keys have "$ID" in place of the topic ID.
func writeKafka() any {
	address := os.Getenv("SETTLE_KAFKA_ADDR")
	group := name + "-billing"
	admin := kadm.NewClient(must(kgo.NewClient(kgo.SeedBrokers(address))))
	broker := must(kafka.New(kafka.Config{Brokers: []string{address}}))
	var ids []string
	for _, topic := range []string{name + "-own", name + "-fallback"} {
		created := must(admin.CreateTopic(ctx, 1, -1, nil, topic))
		ids = append(ids, fmt.Sprintf("%x", [16]byte(created.ID)), "$ID")
		source := broker.Jobs(topic, group)
		source.RetryTopic = "" // so that the checkpoint has a ledger
		if strings.HasSuffix(topic, "-fallback") {
			source.CreateTopics = false
			must(admin.CreateTopics(ctx, 1, -1, nil, source.RedriveTopic, source.DeadLetterName()))
		}
		runApp(source, &kafka.Publisher{Broker: broker, Topic: topic}, time.Minute, century, func() {})
	}
	topics := dumpKafka(address, group).(map[string]kafkaTopic)
	for _, topic := range topics {
		for i, r := range topic.Records {
			topic.Records[i].Key = strings.NewReplacer(ids...).Replace(r.Key)
		}
	}
	return topics
}
