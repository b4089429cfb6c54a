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
// A URL can have these query parameters, and [New] rejects any other:
//
//   - heartbeat, in seconds, overrides Config.Heartbeat. 0 accepts the server's value.
//   - connection_timeout, in milliseconds, overrides Config.DialTimeout.
//   - channel_max and frame_max are upper bounds for the values negotiated with the server.
//   - auth_mechanism is plain (the default), amqplain or external, and may be repeated.
//   - cacertfile, certfile and keyfile name PEM files for TLS.
//   - server_name_indication is the name expected in the server's certificate.
//
// The PEM files are read at each dial. With Config.TLS, use GetClientCertificate to renew a
// certificate. For Config.ManagementURL, the server name does not apply, and a cacertfile is trusted in
// addition to the system's root certificates.
//
// If a publish times out and its node then confirms nothing for 10 s, later publishes move to the next
// URL. Under a connection limit, a Broker works with two connections, but an unavailable wait queue can
// then interrupt its consumers. A call of Config.Credentials that is abandoned keeps its goroutine, so
// give the token client a timeout.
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
// After the server rejects a message, those with the same size, exchange or routing key fail for a
// short time without being sent.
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
// The client cannot decode headers that are nested deeper than 32, or a list or table of more than
// 8,192 items. Such a message is dead-lettered without reaching the handler. The dead letter has the
// bytes of those headers in x-settle-undecodable.
//
// # Changing MaxAttempts
//
// With [Broker.Jobs] or UseExisting, MaxAttempts can change in any deploy. On a [QuorumQueue] with
// DeclareTopology alone, it determines the queue's x-delivery-limit. To lower it, deploy the new
// value. To raise it, also set UseExisting. That includes a switch to the 25 attempts of package app
// or settle.JobOptions.
//
// # Layout of the delay levels
//
// "settle definitions" prints the objects of [DelayLevels]. To create them in another tool, declare
// these durable quorum queues for the queue Q. N is 2, 4, 8 and so on, until the sum of all levels
// exceeds Max in seconds: up to 8192 for 4 h, and 2097152 by default.
//
//	queue         x-message-ttl  x-dead-letter-exchange  x-dead-letter-routing-key
//	Q.retry.100   101            ""                      Q
//	Q.retry.1s    1000           ""                      Q.retry.100
//	Q.retry.<N>s  N * 1000       Q.retry.<N/2>s          none
//
// Each also has x-overflow: reject-publish, x-dead-letter-strategy: at-least-once and, from 4.0 on,
// x-delivery-limit: -1. Each level has a topic exchange with two bindings:
//
//	exchange    to the queue of the same name  second binding
//	Q.retry.1s  1.#                            0.# to the queue Q.retry.100
//	Q.retry.2s  *.1.#                          *.0.# to the exchange Q.retry.1s
//	Q.retry.4s  *.*.1.#                        *.*.0.# to the exchange Q.retry.2s, and so on
//
// Two more exchanges form the bypass. Without it the start logs a warning, because a policy with
// dead-letter-routing-key would strand retries in the levels. Create it in this order:
//
//  1. The fanout exchange Q.retry.100, bound to the queue of the same name.
//  2. The topic exchange Q.retry.0s with alternate-exchange: Q.retry.100, bound to itself with 0.#
//     and with 1.#.
//  3. A binding with # from each level's exchange, except the highest, to the exchange Q.retry.0s.
//
// Consumers and publishers need the write permission on amq.default and Q.retry.*. DeclareTopology
// also needs configure and read on Q.retry.*. Without it, the start checks that the objects exist. If
// the user has those two permissions, it also checks the arguments and adds missing bindings.
//
// # Queues that are declared elsewhere
//
// The start fails if the dead-letter queue routes expired messages back to the consumed queue, or if
// the wait queue routes them elsewhere. It also fails if the consumed queue lacks a single active consumer
// that Settings name.
//
// settle reads an existing queue's arguments from deliberately failing declarations, so the server
// logs a few "inequivalent arg" lines at each start. This needs the configure permission, and very
// long queue names can hide arguments. A queue that changes type while the process is disconnected is
// noticed only after a restart.
//
// A queue's own dead-letter exchange may lead back to the queue. A message that returns after its last
// attempt then moves to Options.DeadLetter, or is parked without one. Without MaxAttempts, an immediate
// loop slows down to one run in 10 s.
//
// On a queue that settle has declared, [Broker.Jobs] relies on the declared delivery limit. If a policy
// lowers that limit, crashes can dead-letter healthy messages. With a single active consumer or
// Options.Lane, settle needs Config.ManagementURL to see such a policy.
//
// A message-ttl policy deletes the interrupted messages in "<queue>.suspects". In a classic dead-letter
// queue, transient messages that the server has moved do not survive a restart. After the node of a
// classic queue restarts, the server can hold its due retries for three minutes or more, and Depth does
// not count them.
//
// # Without a dead-letter queue
//
// Without Options.DeadLetter, a dead letter is rejected to the queue's dead-letter exchange. That
// exchange must be known, from the queue's arguments or from the management API, and must exist.
// Otherwise a source with DeclareTopology or UseExisting declares "<queue>.dead" for its first dead
// letter. On any other source, the message stays unacknowledged and is reported. After a third of the consumer timeout, and
// at a stop, it is requeued and handled again. Options.MaxParked limits how many such messages a
// subscription holds while others continue. On an auto-delete queue, the prefetch does.
//
// On a quorum queue without a known dead-letter exchange, a message that has returned is replaced
// by a copy, so that no delivery limit drops it. With a single active consumer, Options.Lane or
// DelayedRetry, that happens only close to the known limit. Copies need the write permission on
// amq.default. Without it retries still continue, but crashes count toward the limit, and so do stops
// and consumer timeouts before 4.3.
//
// [settle.NoDeadLetter] turns both protections off. Use it if a policy sets the dead-letter exchange.
//
// # MaxCrashes
//
// While an interrupted message runs, a copy in "<queue>.suspects" holds its crash count.
//
//   - DeclareTopology creates "<queue>.suspects". Otherwise declare it as a quorum queue with no TTL
//     or length limit, a long x-consumer-timeout and, from 4.0 on, x-delivery-limit: -1. Grant the
//     read permission, and exclude it from policies that set limits. An argument that can drop its messages
//     fails the start.
//   - A new quorum queue gets an x-delivery-limit that is 100 higher. An existing queue keeps its
//     limit, and settle republishes messages that come close to it. A limit below 2 fails the start,
//     and one below MaxCrashes + 3 gives a warning.
//   - If the queue has a known dead-letter exchange, a Drop of such a copy goes to Options.DeadLetter.
//     With settle.NoDeadLetter, a copy that is dropped or dead-lettered returns to the consumed queue as
//     its next attempt, so that it can be rejected there.
//   - A full quorum queue rejects retry copies, and interrupted messages wait in "<queue>.suspects"
//     until the consumed queue accepts them. A suspect that is released meanwhile can keep one crash
//     too many.
//   - A crash between a copy and its ack duplicates the message, and each duplicate has its own count.
//
// On a classic queue, every redelivered message is stored in "<queue>.suspects" while it runs, so keep
// the prefetch small.
//
// While consumers with and without MaxCrashes share a quorum queue, retries can be unbounded. Before
// you add or remove the option, deploy [DelayLevels] with a Backoff. After you remove it, shovel the
// messages that remain in "<queue>.suspects" to the consumed queue.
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
// If the server rejects a copy, a delayed retry waits in the process. Other retries and dead letters
// are parked, and are handled again if that lasts for half the consumer timeout. A message whose copy
// shared the channel may be handled twice.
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
// With [RejectPublishDLX], a full queue also dead-letters each copy that it rejects. A requeue before
// the consumer timeout ends the delay and forgets the attempts that the process has counted.
//
// Headers must fit in one frame (frame_max). A copy adds about 60 bytes, and a dead letter up to
// 1.3 KiB. Each delay level that it passes adds about 200 bytes. If that does not fit, settle omits its
// own headers, and dead-letters a retry that cannot carry its count.
//
// The start does not check the write permission of a consumer that only snoozes. Without it, a quorum
// queue before 4.3 counts an attempt for a snoozed message at each stop.
//
// The manual is in docs/rabbitmq.md, docs/rabbitmq-connections.md and docs/rabbitmq-publishing.md.
//
// # Terms in the source code
//
// With MaxCrashes, a mark is a copy of an interrupted message with a raised crash count. It waits in
// the crash queue while the handler runs. In the dead-letter tools, a mark is a number by which one
// pass over a queue recognizes the copies that it has made. A turn is a lock that is held during I/O.
package rabbit
