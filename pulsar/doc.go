// Package pulsar consumes and publishes Apache Pulsar messages with settle. It is a separate module,
// built on the official client library, pulsar-client-go.
//
// # Consuming
//
// A [Broker] holds the connections to a cluster. A [Subscription] is a [settle.Source]. Package app
// consumes it with retries, a dead-letter topic, a timeout and crash isolation:
//
//	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
//	if err != nil {
//		return err
//	}
//	defer broker.Close(context.Background())
//
//	a := app.NewWithoutDB(app.Config{})
//	a.Consume(broker.Jobs("orders", "billing"), 8, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
//		if err := bill(ctx, d.Body); err != nil {
//			return settle.Retry(err)
//		}
//		return settle.Ack()
//	})
//	return a.Run(ctx)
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
// The result of [Broker.Jobs] has its own dead-letter topic by default. Another subscription creates
// that topic for its first dead letter. If it may not, the message stays unacknowledged and is reported.
// [settle.NoDeadLetter] drops it instead, and is the default with Broadcast.
//
// By default a retry waits for its delay in the process. Set DurableDelays to store both the delay and
// the count in the broker, as the day of retries of [settle.JobOptions] needs. Set RetryTopic to keep
// retries away from the topic's other subscriptions. [Broker.Jobs] sets both.
//
// While delays wait in the process, keep MaxHeld, MaxParked and the prefetch together below the broker's
// maxUnackedMessagesPerConsumer (50,000), or the broker stops delivering. You can enable DurableDelays
// in a rolling deploy. Without RetryTopic, a waiting copy counts in the depth of every Shared and
// KeyShared subscription of the topic.
//
// [Broker.DeadLetters] returns a dead-letter queue to list or redrive with package deadletter:
//
//	dead := broker.DeadLetters("orders-billing-dead", "billing")
//	result, err := deadletter.Redrive(ctx, dead, deadletter.Filter{}, deadletter.Options{})
//
// # Publishing
//
// A [Publisher] returns once the broker has confirmed every message:
//
//	publisher := &pulsar.Publisher{Broker: broker, Topic: "orders"}
//	err := publisher.Publish(ctx, settle.Message{Key: "customer-7", Body: body})
//
// A publish to a topic that does not exist fails, unless Publisher.CreateTopics is set. A consumer or
// [Subscription.Prepare] creates the topic, with a subscription that retains its messages.
//
// The first publish to a topic fails immediately if no broker is reachable. It waits up to
// OperationTimeout for a topic that is moving to another broker.
//
// The headers of a delivery can be forwarded. Those that describe a copy, such as REAL_TOPIC, are
// omitted.
//
// # Deliveries
//
// Delivery.Key is the message key, or the ordering key if there is none. Published is the producer's
// timestamp, unless the broker adds its own; a counted copy keeps the original's. Headers holds the
// properties, except those that settle uses for message fields and counted copies. Delivery.As gives
// the client library's Message.
//
// On Shared and KeyShared, a retry of a single message is a negative ack (nack), and any consumer may
// get it. All other retries stay in this process, because a nack would redeliver too much: the whole
// producer batch, or every unacknowledged message on Exclusive and Failover. Chunked messages are
// also retried in the process.
//
// Without CountedCopies, Delivery.Snoozes is 0, and a snoozed message reaches another instance only
// when this one stops. Set it if another instance should get the message sooner, for example one that
// knows its job type.
//
// With MaxCrashes, the oldest messages of each partition count as interrupted after a crash, about
// three times the prefetch per instance. Crashes before the next start count against any suspect that
// is running. A message that is redelivered behind many waiting retries is found one crash later.
//
// # Schemas and binary keys
//
// Publisher.Schema labels messages with a schema version. It does not encode bodies. Counted copies
// and dead letters keep the schema of their original, and settle registers the consumed topic's
// schema on the dead-letter topic at start. If that topic rejects the schema, dead letters are
// published without it, with a warning. With schemaValidationEnforced, the start fails instead. The
// same applies to RetryTopic.
//
// Copies also keep a binary key, such as Java's keyBytes, except from a compressed batch with mixed
// keys. They lose their sequence ID and their list of replication clusters.
//
// # Unreadable and rejected messages
//
// The client library cannot read a message that is end-to-end encrypted or corrupt. Such a message stays
// unacknowledged, and the topic keeps its storage until another client consumes it or pulsar-admin skips it.
//
// A message that a topic's policy rejects can duplicate other unconfirmed messages. Removing part of a
// producer batch from a dead-letter topic republishes the rest, which needs the produce permission. A
// lost ack can leave a duplicate dead letter. A redrive cannot detect a TableView on an uncompacted
// topic, or a topic without subscriptions.
//
// # Creating a subscription
//
// While no consumer is connected, the broker silently accepts a new subscription type. An enqueuer
// briefly joins the subscription as Shared, to create it. If its host vanishes just then, a worker of
// another type fails to start for about a minute, with "consumers of another type".
//
// Rarely, a subscription delivers nothing until its topic is unloaded, if another process checked for
// it during its creation. Reconnecting workers, the command and the web UI make such checks. A deleted
// dead-letter subscription is recreated within a minute, with a warning.
//
// # Reconnects and broker errors
//
// The subscription reconnects when a connection breaks, a topic is unloaded, or the partition count
// changes (checked every minute). Handler contexts end with ErrSessionLost, and their messages are
// redelivered. The client library's own reconnect is disabled, because it could ack a message that
// another consumer now holds. If a topic or subscription was deleted, a warning says where
// consumption restarts. Losing the retry topic ends only the handlers of its messages, with
// ErrLeaseLost, and losing the dead-letter topic or the crash log ends none.
//
// A retry topic that stops responding can delay other acks once, by OperationTimeout. The warning about
// a deleted subscription can miss a deletion that is still in progress at the reconnect.
//
// A TopicPattern never matches a topic whose name starts with two underscores, such as "__orders",
// because that counts as a system topic.
//
// At start, a wrong token, permission, namespace or type is a [*settle.ConfigError], and so is a
// terminated dead-letter topic. An unavailable broker, a reached limit or a failing TokenSource is
// retried until StartTimeout. A retry topic, dead-letter topic or crash log that is full or unavailable
// causes only a warning. Later, every error is logged and retried.
//
// When a terminated topic is fully consumed, the client library closes the connection, and every
// subscription of the Broker reconnects once. Give such topics their own Broker.
//
// Failover prefers the consumer that subscribed first only if the hosts' clocks are roughly
// synchronized. A consumer of another client with the default priority always wins.
//
// With Failover, keep the broker's activeConsumerFailoverDelayTimeMillis below 5 s. A broker can fail
// to announce a takeover, so an inactive consumer that receives messages for 5 s reconnects.
//
// With KeyShared before Pulsar 4.0, the broker can send a redelivered message to a new consumer early
// (fixed by PIP-379). A new consumer also receives no new messages until all earlier ones are
// acknowledged, so one long RetryAfter or parked message stalls it, also with DurableDelays. settle
// warns about both at start. A 4.x broker with
// subscriptionKeySharedUseClassicPersistentImplementation behaves the same, without the warning.
// Pulsar 4.0.13 and 4.0.14 each fix a rare stall of KeyShared delivery.
//
// docs/pulsar.md in the repository covers ordering, retries and limits.
//
// # Terms in the source code
//
// A turn is the exclusive use of the producer that sends messages one at a time, to find out which of
// them the broker rejects.
package pulsar
