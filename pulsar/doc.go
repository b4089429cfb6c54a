// Package pulsar consumes and publishes Apache Pulsar messages with settle. It is a separate module,
// built on the official client library, pulsar-client-go.
//
// # Consuming
//
// A [Broker] holds the connections to a cluster. A [Subscription] is a [settle.Source]: register a
// handler on it and run the runtime.
//
//	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
//	if err != nil {
//		return err
//	}
//	defer broker.Close(context.Background())
//
//	orders := &pulsar.Subscription{Broker: broker, Topic: "orders", SubscriptionName: "billing", DurableDelays: true}
//	rt := &settle.Runtime{}
//	rt.Handle(orders, handler, settle.JobOptions(8, "orders-dead"))
//	return rt.Run(ctx)
//
// Delivery is at-least-once, so handlers must be idempotent. The runtime reconnects after a lost
// connection, and a graceful shutdown returns unhandled messages without spending an attempt.
//
// The default [Type] is [Shared]. Use [KeyShared] for order per key, and [Failover] or [Exclusive]
// for order per topic. Topics and TopicPattern consume several topics, and Broadcast delivers each
// message to every instance of a service.
//
// # Retries and dead letters
//
// A message that fails MaxAttempts times is published to the dead-letter topic and then
// acknowledged. The broker keeps attempt counts in memory and resets them when the last consumer
// disconnects. Set CountedCopies on the subscription to store the count in the message instead.
//
// By default a retry waits for its delay in the process. Set DurableDelays to store both the delay and
// the count in the broker, as the day of retries of [settle.JobOptions] needs.
//
// [Broker.DeadLetters] returns a dead-letter queue to list or redrive with package deadletter:
//
//	dead := broker.DeadLetters("orders-dead", "billing")
//	result, err := deadletter.SendBack(ctx, dead, deadletter.Filter{}, deadletter.Options{})
//
// # Publishing
//
// A [Publisher] returns once the broker has confirmed every message:
//
//	publisher := &pulsar.Publisher{Broker: broker, Topic: "orders"}
//	err := publisher.Publish(ctx, settle.Message{Key: "customer-7", Body: body})
//
// docs/pulsar.md in the repository covers ordering, schemas, errors and limits.
package pulsar
