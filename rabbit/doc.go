// Package rabbit consumes from and publishes to RabbitMQ over AMQP 0-9-1, with at-least-once
// delivery. It supports RabbitMQ 3.10 and later.
//
// # Connecting
//
// A [Broker] is the client for one server or cluster. It connects on first use, reconnects by
// itself and then redeclares its topology:
//
//	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://user:password@localhost:5672/"}})
//	if err != nil {
//		return err
//	}
//	defer broker.Close(context.Background())
//
// Use an amqps:// URL for TLS, and [Config].Credentials for rotating passwords or OAuth 2 tokens.
//
// # Consuming
//
// [Broker.Jobs] returns a source for a new or existing queue. Package app consumes it with retries, a
// dead-letter queue, a timeout and crash isolation:
//
//	a := app.NewWithoutDB(app.Config{})
//	a.Consume(broker.Jobs("orders"), 8, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
//		if err := ship(ctx, d.Body); err != nil {
//			return settle.Retry(err)
//		}
//		return settle.Ack()
//	})
//	err = a.Run(ctx)
//
// Prefer [QuorumQueue]: it is replicated, and the server counts crashes as attempts. [ClassicQueue]
// consumes a classic queue. [BroadcastQueue] gives every instance of a service each message.
//
// Delayed retries wait in the process by default. Set the source's Delay to [DelayLevels] to keep
// them on the server, as [Broker.Jobs] does.
//
// # Publishing
//
// A [Publisher] returns nil once the server has confirmed a message and routed it to a queue:
//
//	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: "orders"}
//	err = publisher.Publish(ctx, settle.Message{ID: "1", Body: body})
//
// [Requester] and [Broker.Reply] implement request and reply (RPC).
//
// # Topology and dead letters
//
// [Broker.Declare] validates and declares the exchanges, queues and bindings of a [Topology].
// [Broker.DeadLetters] opens a dead-letter queue (DLQ) for listing, redrive and deletion with
// package deadletter. [Deaths] parses the x-death header of a delivery.
//
// # Deliveries
//
// Delivery.Key is Message.Key or the original routing key, and Delivery.As returns the amqp.Delivery.
// Delivery.Attempt is the count header plus the server's x-delivery-count plus one.
//
// Prefetch plus MaxHeld may not exceed 65,535. On 4.3, a quorum queue with MaxAttempts and the
// default prefetch starts with one message per worker and widens only when workers wait. This does
// not apply with MaxHeld or a single active consumer. After a consumer timeout, later sessions
// prefetch one message per worker.
//
// # Queues that are declared elsewhere
//
// The start fails if the dead-letter queue routes expired messages back to the consumed queue, or if
// the wait queue routes them elsewhere.
//
// settle reads an existing queue's arguments from deliberately failing declarations, so the server
// logs a few "inequivalent arg" lines at each start. This needs the configure permission, and very
// long queue names can hide arguments. A queue that changes type while the process is disconnected is
// noticed only after a restart.
//
// # MaxCrashes
//
// While an interrupted message runs, a copy in "<queue>.suspects" holds its crash count.
//
//   - DeclareTopology creates "<queue>.suspects". Otherwise declare it as a quorum queue with no TTL
//     or length limit, a long x-consumer-timeout and, from 4.0 on, x-delivery-limit: -1. Grant the
//     read permission, and exclude it from policies that set limits.
//   - A new quorum queue gets an x-delivery-limit that is 100 higher. An existing queue keeps its
//     limit, and settle republishes messages that come close to it. A limit below 2 fails the start,
//     and one below MaxCrashes + 3 gives a warning.
//   - If the queue was declared with a dead-letter exchange, a Drop of such a copy goes to
//     Options.DeadLetter.
//   - A full quorum queue rejects retry copies, and interrupted messages wait in "<queue>.suspects"
//     until the consumed queue accepts them. A suspect that is released meanwhile can keep one crash
//     too many.
//   - A crash between a copy and its ack duplicates the message, and each duplicate has its own count.
//
// # Handover of a single active consumer
//
// Before 4.3, a message that has no attempt left for the handover, or has been returned before, is
// handled before the stop completes. If time runs out or the circuit breaker is open, messages at
// their limit are copied to the end of the queue, out of order, with a warning. A delivery-limit
// policy must allow at least one return.
//
// On 4.3, a handover spends no attempt if it has a message to ack. It has none with an open breaker, or
// when a message reaches an idle queue during the handover. Each prefetched message then spends one
// attempt. If one of them is snoozed or at its limit, none does, and the last one can lose its
// position instead. A kill during the stop redelivers the message whose ack the handover withholds.
//
// # Rejected copies
//
// A dead letter that can never be copied uses the queue's dead-letter exchange if there is one, and
// loses its cause. A parked dead letter of a quorum queue with MaxAttempts is left to the server,
// which retries the move every three minutes. During a memory or disk alarm, copies wait and
// acks continue.
//
// If a copy fails during a stop before 4.3, the prefetched message is handled instead of requeued.
// These messages are acked together at the end, so a kill before then redelivers them. The server
// counts a failure for those that remain after half of DrainTimeout, or behind an open circuit breaker.
//
// If the copy of a snoozed message is rejected, the message is requeued, and Delivery.Snoozes does
// not grow. On a quorum queue before 4.3 it stays unacknowledged instead, and the same process
// handles it again.
//
// Headers must fit in one frame (frame_max). A copy adds about 60 bytes, and a dead letter up to
// 1.3 KiB. Each delay level that it passes adds about 200 bytes. If that does not fit, settle omits its
// own headers, and dead-letters a retry that cannot carry its count.
//
// The manual is in docs/rabbitmq.md, docs/rabbitmq-connections.md and docs/rabbitmq-publishing.md.
package rabbit
