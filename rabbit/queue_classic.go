package rabbit

import (
	"context"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// ClassicQueue consumes a classic queue. Pass a pointer to [settle.Runtime.Handle]. Broker and
// Queue are required. Do not modify or copy it after it is registered.
//
// The server counts no attempts on a classic queue. With Options.MaxAttempts, a retry republishes
// the message to the end of the queue with the count in a header, and acknowledges the original
// after the confirm. Without it, a retry is an uncounted requeue. Options.DeadLetter names the
// queue that dead letters are republished to. Without it, a dead letter goes to the queue's dead-letter
// exchange. If none is known, it goes to [ClassicQueue.FallbackDeadLetter] or stays in the queue; see
// [settle.NoDeadLetter].
//
// The server counts no crashes, so a message that kills the process is redelivered indefinitely. Set
// Options.MaxCrashes to bound that.
type ClassicQueue struct {
	// Broker is the connection to the server. It is required.
	Broker *Broker
	// Queue is the name of the queue to consume, at most 238 bytes. It is required.
	Queue string
	// ControlName replaces Queue as the name of shared pauses and limits. Set it if another server or
	// virtual host has a queue of the same name.
	ControlName string
	// DeclareTopology declares the durable queue, its dead-letter queue and the objects that Delay
	// needs at each start. An existing dead-letter queue is used as it is. By default nothing is
	// declared, and a missing queue fails the start.
	DeclareTopology bool
	// Settings are further queue arguments for DeclareTopology, such as a TTL, a maximum length or
	// a single active consumer. Leave Name and Kind unset.
	Settings Queue
	// Bindings are declared with DeclareTopology. Their exchanges must exist. Leave their Queue
	// empty.
	Bindings []Binding
	// Delay selects where a RetryAfter waits. By default it waits unacknowledged in this process.
	// Use [DelayLevels] with settle.JobOptions.
	Delay Delay
	// MaxHeld is how many deliveries may wait for a RetryAfter in this process. It is added to the
	// server's prefetch. The default is Options.Prefetch. It cannot be combined with Delay.
	MaxHeld int
	// AckEach sends one ack frame per delivery. By default, deliveries that are acked together share
	// one basic.ack with the multiple flag if no older delivery is unsettled, which is faster.
	AckEach bool
	// ConsumerTimeout must match the server's consumer_timeout. An in-process delay that would
	// reach it is split into steps. A longer Options.Timeout fails the start. The default
	// is 30 minutes. From RabbitMQ 4.3 on, classic queues have no timeout and the default is no limit.
	ConsumerTimeout time.Duration
	// CountHeader is the header that carries the attempt count. The default is [CountHeader].
	CountHeader string
	// RetryPublisher republishes retries and dead letters, for example with its own window or
	// connection. Its Exchange and RoutingKey are ignored. By default the Broker publishes them.
	RetryPublisher *Publisher

	state sourceState
}

var (
	_ settle.DepthSource = (*ClassicQueue)(nil)
	_ deadletter.Source  = (*ClassicQueue)(nil)
)

// Name implements [settle.Source].
func (q *ClassicQueue) Name() string { return queueName(q.Queue) }

// Place implements [settle.Source].
func (q *ClassicQueue) Place() settle.Place {
	return settle.Place{Broker: system, Queue: q.Queue, Control: q.ControlName}
}

// Check implements [settle.Source].
func (q *ClassicQueue) Check(r settle.Registration) error {
	s := q.settings(r)
	return s.checkConsumer()
}

// Open implements [settle.Source].
func (q *ClassicQueue) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	return open(ctx, q.settings(r))
}

// Topology returns the queues, exchanges and bindings that the source declares with these options.
// A producer that may start before the consumer passes it to [Broker.Declare].
func (q *ClassicQueue) Topology(o settle.Options) (Topology, error) {
	s := q.settings(forOptions(q, o))
	return s.declaredTopology()
}

func (q *ClassicQueue) settings(r settle.Registration) settings {
	return settings{
		broker: q.Broker, queue: q.Queue, declare: q.DeclareTopology, queueSettings: q.Settings, bindings: q.Bindings,
		delay: q.Delay, maxHeld: q.MaxHeld, consumerTimeout: q.ConsumerTimeout, countHeader: q.CountHeader,
		ackEach: q.AckEach, retries: q.RetryPublisher, state: &q.state, reg: r,
	}
}
