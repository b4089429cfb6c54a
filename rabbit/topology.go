package rabbit

import (
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Topology is a set of durable exchanges, queues and bindings. Pass it to [Broker.Declare].
type Topology struct {
	Exchanges []Exchange
	Queues    []Queue
	Bindings  []Binding
}

// The built-in exchange types, for Exchange.Kind.
const (
	Direct  = amqp.ExchangeDirect
	Fanout  = amqp.ExchangeFanout
	Topic   = amqp.ExchangeTopic
	Headers = amqp.ExchangeHeaders
)

// Exchange describes a durable exchange.
type Exchange struct {
	// Name is required.
	Name string
	// Kind is the exchange type: Direct, Fanout, Topic, Headers, or that of a plugin. It is
	// required.
	Kind string
	// Alternate names an exchange that receives the messages which this one cannot route. It must
	// exist, or be in the same Topology with a binding.
	Alternate string
	// Internal makes the exchange accept messages from other exchanges only.
	Internal bool
	// Arguments are further exchange arguments, such as x-delayed-type.
	Arguments map[string]any
}

// QueueKind is a queue type.
type QueueKind uint8

// The queue types.
const (
	// Quorum queues are replicated and count deliveries.
	Quorum QueueKind = iota
	// Classic queues are stored on one node.
	Classic
)

// String returns the x-queue-type value, "quorum" or "classic".
func (k QueueKind) String() string {
	switch k {
	case Quorum:
		return "quorum"
	case Classic:
		return "classic"
	default:
		return fmt.Sprintf("queue kind %d", uint8(k))
	}
}

// Overflow is the behaviour of a queue that has reached its maximum length.
type Overflow uint8

// The overflow behaviours. The zero value selects a default; see [Queue].Overflow.
const (
	// DropHead drops or dead-letters the oldest message.
	DropHead Overflow = iota + 1
	// RejectPublish rejects the new message with a nack to its publisher.
	RejectPublish
	// RejectPublishDLX rejects the new message and dead-letters it. Only classic queues support it.
	RejectPublishDLX
)

// Queue describes a durable queue. Durations must be whole milliseconds.
type Queue struct {
	// Name is required.
	Name string
	// Kind is Quorum (the default) or Classic.
	Kind QueueKind
	// TTL is how long a message may wait before it is dead-lettered or dropped. Zero means no
	// limit.
	TTL time.Duration
	// Expires deletes the queue and its messages after it has been unused for this long. Zero means
	// never.
	Expires time.Duration
	// MaxLength and MaxBytes limit the number and total size of ready messages. Zero means no
	// limit.
	MaxLength, MaxBytes int64
	// Overflow applies at MaxLength or MaxBytes. It defaults to RejectPublish, so that no confirmed
	// message is lost. With DeadLetter, and in a [BroadcastQueue], it defaults to DropHead.
	Overflow Overflow
	// DeadLetter is where the server sends messages that are rejected, expire or overflow. If it is
	// nil, the server drops them.
	DeadLetter *DeadLetterRoute
	// SingleActiveConsumer delivers to one consumer at a time, and to another when that one ends.
	SingleActiveConsumer bool
	// MaxPriority is the highest priority of a classic queue, from 1 to 255. Zero disables
	// priorities.
	MaxPriority int
	// MaxDeliveries is how many times a quorum queue delivers a message before it dead-letters or
	// drops it (x-delivery-limit + 1). Zero means no limit, and overrides the default of 21
	// deliveries that RabbitMQ has from 4.0. In a source's Settings, it needs DeadLetter or
	// settle.NoDeadLetter.
	MaxDeliveries int
	// Arguments are further queue arguments, such as x-queue-leader-locator. The server ignores
	// unknown names.
	Arguments map[string]any

	existing  existing // set by the sources' Topology
	spare     int      // the part of MaxDeliveries that an existing queue may lack
	exclusive bool     // set by BroadcastQueue: the queue belongs to one connection
}

// existing says how a queue that already exists may differ from its declaration.
type existing uint8

const (
	existingSame  existing = iota // not at all
	existingLimit                 // a higher delivery limit is accepted; the runtime enforces MaxAttempts
	existingAny                   // any difference is accepted
)

// DeadLetterRoute is a queue's dead-letter exchange (DLX) and routing key.
type DeadLetterRoute struct {
	// Exchange must exist, or be in the same Topology with a matching binding. Empty means the
	// default exchange, which routes to the queue that Key names.
	Exchange string
	// Key replaces the routing key of dead letters. It is required with the default exchange.
	Key string
	// AtLeastOnce keeps a message until its dead letter is confirmed. It needs a quorum queue with
	// Overflow RejectPublish. Without it, the server can lose a dead letter in transit.
	AtLeastOnce bool
}

// Binding routes messages from an exchange to a queue or to another exchange.
type Binding struct {
	// Exchange is the source exchange. It is required.
	Exchange string
	// Queue is the destination queue. Set either Queue or ToExchange.
	Queue string
	// ToExchange is the destination exchange.
	ToExchange string
	// Key is the routing key (Direct) or the pattern (Topic) to match.
	Key string
	// Arguments are the binding arguments, such as the values that a Headers exchange matches.
	Arguments map[string]any
}

func (e *Exchange) standard() bool {
	return e.Kind == Direct || e.Kind == Fanout || e.Kind == Topic || e.Kind == Headers
}

func (e *Exchange) arguments() amqp.Table {
	table := argumentTable(e.Arguments)
	if e.Alternate != "" {
		table["alternate-exchange"] = e.Alternate
	}
	return table
}

// arguments returns the queue's declaration arguments for a server version.
func (q *Queue) arguments(server version) amqp.Table {
	table := argumentTable(q.Arguments)
	table["x-queue-type"] = q.Kind.String()
	for name, n := range map[string]int64{
		"x-message-ttl":      q.TTL.Milliseconds(),
		"x-expires":          q.Expires.Milliseconds(),
		"x-max-length":       q.MaxLength,
		"x-max-length-bytes": q.MaxBytes,
		"x-max-priority":     int64(q.MaxPriority),
	} {
		if n != 0 {
			table[name] = n
		}
	}
	switch q.overflow() {
	case RejectPublish:
		table[overflowArgument] = "reject-publish"
	case RejectPublishDLX:
		table[overflowArgument] = "reject-publish-dlx"
	}
	if dl := q.DeadLetter; dl != nil {
		table["x-dead-letter-exchange"] = dl.Exchange
		if dl.Key != "" {
			table["x-dead-letter-routing-key"] = dl.Key
		}
		if dl.AtLeastOnce {
			table["x-dead-letter-strategy"] = "at-least-once"
		}
	}
	if q.SingleActiveConsumer {
		table["x-single-active-consumer"] = true
	}
	switch {
	case q.Kind != Quorum:
	case q.MaxDeliveries > 0:
		table["x-delivery-limit"] = int64(q.MaxDeliveries - 1)
	case server.atLeast(4, 0):
		table["x-delivery-limit"] = int64(-1)
	}
	return table
}

// String describes the binding for error messages.
func (b *Binding) String() string {
	to := fmt.Sprintf("queue %q", b.Queue)
	if b.Queue == "" {
		to = fmt.Sprintf("exchange %q", b.ToExchange)
	}
	return fmt.Sprintf("of %s to exchange %q with key %q", to, b.Exchange, b.Key)
}

// argumentTable converts validated arguments to a new, non-nil table.
func argumentTable(args map[string]any) amqp.Table {
	table, _ := toTable(args, "")
	if table == nil {
		table = make(amqp.Table)
	}
	return table
}

// A declarer works on clones, because the caller may change its Topology while an abandoned request or
// a remembered declaration still uses it.

func (e *Exchange) clone() *Exchange {
	c := *e
	c.Arguments = argumentTable(e.Arguments)
	return &c
}

func (q *Queue) clone() *Queue {
	c := *q
	c.Arguments = argumentTable(q.Arguments)
	if q.DeadLetter != nil {
		c.DeadLetter = new(*q.DeadLetter)
	}
	return &c
}

func (b *Binding) clone() *Binding {
	c := *b
	c.Arguments = argumentTable(b.Arguments)
	return &c
}
