package main

import (
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle/kafka"
)

// writeKafka returns the consumed topic and those that Jobs created, by name. Each has one partition.
func writeKafka() any {
	address := os.Getenv("SETTLE_KAFKA_ADDR")
	group := name + "-billing"
	admin := kadm.NewClient(must(kgo.NewClient(kgo.SeedBrokers(address))))
	must(admin.CreateTopic(ctx, 1, -1, nil, name))
	broker := must(kafka.New(kafka.Config{Brokers: []string{address}}))
	runApp(broker.Jobs(name, group), &kafka.Publisher{Broker: broker, Topic: name}, time.Minute, century, func() {})
	return dumpKafka(address, group)
}
