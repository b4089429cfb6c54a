package main

import (
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle/kafka"
)

// writeKafka returns the headers of a record that was deferred to the retry topic after a crash, and the
// ledgers after each of three crashes on record 0.
func writeKafka() any {
	address := os.Getenv("SETTLE_KAFKA_ADDR")
	broker := must(kafka.New(kafka.Config{Brokers: []string{address}}))
	source := kafka.Subscription{Broker: broker, Topic: name, Group: name, SessionTimeout: 6 * time.Second}
	if victim != "" {
		exitInHandler(&source, deadLetter)
	}
	deferring := source
	deferring.RetryTopic = name + ".retry"
	deferring.LongDelay = deferral.Delay
	client := must(kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumeTopics(deferring.RetryTopic)))
	admin := kadm.NewClient(client)
	for _, topic := range []string{name, deadLetter, deferring.RetryTopic} {
		must(admin.CreateTopic(ctx, 1, -1, nil, topic))
		defer admin.DeleteTopic(ctx, topic)
	}
	check(client.ProduceSync(ctx, &kgo.Record{Topic: name, Value: []byte("killer")}).FirstErr())

	crash(name)
	settleNext(&deferring, deadLetter, deferral)
	fetched := client.PollRecords(ctx, 1)
	check(fetched.Err())
	headers := map[string]string{}
	for _, h := range fetched.Records()[0].Headers {
		headers[h.Key] = string(h.Value)
	}

	must(admin.DeleteGroup(ctx, name)) // start again at record 0
	var ledgers []string
	for range 3 {
		crash(name)
		ledgers = append(ledgers, must(admin.FetchOffsets(ctx, name))[name][0].Metadata)
	}
	return map[string]any{"CopyHeaders": headers, "Ledgers": ledgers}
}
