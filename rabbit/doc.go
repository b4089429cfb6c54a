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
// Register a handler for a source on a [settle.Runtime]:
//
//	orders := &rabbit.QuorumQueue{Broker: broker, Queue: "orders", DeclareTopology: true}
//	rt := &settle.Runtime{}
//	rt.Handle(orders, handler, settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "orders.dead"})
//	err = rt.Run(ctx)
//
// Prefer [QuorumQueue]: it is replicated, and the server counts crashes as attempts. [ClassicQueue]
// consumes a classic queue. [BroadcastQueue] gives every instance of a service each message.
//
// Delayed retries wait in the process by default. Set the source's Delay to [DelayLevels] to keep
// them on the server, as [settle.JobOptions] needs.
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
// The manual is in docs/rabbitmq.md, docs/rabbitmq-connections.md and docs/rabbitmq-publishing.md.
package rabbit
