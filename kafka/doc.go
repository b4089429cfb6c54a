// Package kafka consumes from and publishes to Apache Kafka 3.9 and later, with franz-go.
//
// Create one [Broker] per cluster, and close it when the program ends:
//
//	broker, err := kafka.New(kafka.Config{Brokers: []string{"localhost:9092"}})
//
// A [Subscription] is a consumer group whose records are settled individually: each one can be
// acknowledged, retried, delayed or dead-lettered, and more workers than partitions can run. A
// [Publisher] publishes idempotently and waits for all in-sync replicas.
//
// A handler gets the client library's record with d.As(&record), where record is a *kgo.Record. See
// docs/kafka.md for the permissions, the limits, and how to read consumer lag.
package kafka
