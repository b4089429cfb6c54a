package rabbit

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// QuorumQueue consumes a quorum queue. Pass a pointer to [settle.Runtime.Handle]. Broker and Queue
// are required. Do not modify or copy it after it is registered.
//
// The server counts each retry and each consumer crash as a failure. Options.MaxAttempts becomes
// the queue's delivery limit and therefore requires DeclareTopology. For a queue that was declared
// elsewhere, set UseExisting instead. [Broker.Jobs] returns a source that suits both cases.
//
// Options.DeadLetter names a queue; a dead letter is published there and confirmed before the
// original is acknowledged. If crashes exceed the limit that DeclareTopology set, the server moves
// the message there itself, at least once. With Options.MaxCrashes, crashes spend no attempts, and a
// retry is republished as on a [ClassicQueue]. Without Options.DeadLetter, a dead letter goes to the
// queue's dead-letter exchange. If none is known, it goes to [QuorumQueue.FallbackDeadLetter] or stays
// in the queue.
//
// If the queue has no known dead-letter exchange, a message that keeps returning is republished, so
// that the server's delivery limit cannot drop it. [settle.NoDeadLetter] leaves both dead letters and
// the limit to the server.
//
// Before RabbitMQ 4.3 the server also counts the return of a message that no handler has started. A
// stop or pause therefore republishes prefetched messages to the end of the queue. With a single
// active consumer they keep their order instead, and spend one attempt. They are republished out of
// order only if one is at its attempt limit and cannot be handled in time.
type QuorumQueue struct {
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
	//
	// The declared queue has a delivery limit only if MaxAttempts is set.
	DeclareTopology bool
	// UseExisting consumes an existing queue with whatever arguments it has, even a classic queue.
	// The consumer then enforces Options.MaxAttempts itself, so the limit can change in any deploy.
	// Each retry is republished with its count, and joins the end of the queue.
	//
	// The source declares the dead-letter queue and the objects that Delay and Options.MaxCrashes
	// need. A missing queue fails the start, unless DeclareTopology is set too. Settings apply only
	// to a queue that the source creates.
	//
	// The queue's own delivery limit still counts consecutive crashes and lost connections. Past that
	// limit, the server sends the message to the queue's dead-letter exchange. If none is known, or
	// with Options.MaxCrashes, the message is republished in time.
	UseExisting bool
	// Settings are further queue arguments for DeclareTopology, such as a TTL, a maximum length or
	// a single active consumer. Leave Name and Kind unset. With MaxAttempts, MaxDeliveries and
	// DeadLetter are derived from the options.
	//
	// Without DeclareTopology only SingleActiveConsumer may be set, to describe the existing queue.
	// Before RabbitMQ 4.3 an ordered handover needs that if the user lacks the configure
	// permission. The start fails if SingleActiveConsumer is set and an existing queue lacks it.
	Settings Queue
	// Bindings are declared with DeclareTopology. Their exchanges must exist. Leave their Queue
	// empty.
	Bindings []Binding
	// Delay selects where a RetryAfter waits. By default it waits unacknowledged in this process.
	// Use [DelayLevels] with settle.JobOptions.
	Delay Delay
	// DelayedRetry makes the server delay every failed message. By default it is redelivered
	// immediately.
	DelayedRetry DelayedRetry
	// MaxHeld is how many deliveries may wait for a RetryAfter in this process. It is added to the
	// server's prefetch. The default is Options.Prefetch. It cannot be combined with Delay.
	MaxHeld int
	// AckEach sends one ack frame per delivery. By default, deliveries that are acked together share
	// one basic.ack with the multiple flag if no older delivery is unsettled, which is faster.
	AckEach bool
	// ConsumerTimeout must match the server's consumer_timeout, or the consumer-timeout of the queue's
	// policy. An in-process delay that would reach it is split into steps. A longer Options.Timeout
	// fails the start. The lowest of this field, the queue's x-consumer-timeout and its policy applies,
	// or else 30 minutes. Only Config.ManagementURL shows a policy, and before RabbitMQ 4.3 an argument
	// that is not in Settings.
	ConsumerTimeout time.Duration
	// CountHeader is the header that carries the attempt count. The default is [CountHeader].
	CountHeader string

	jobs  bool // it comes from Broker.Jobs
	state sourceState
}

var (
	_ settle.DepthSource             = (*QuorumQueue)(nil)
	_ settle.DefaultDeadLetterSource = (*QuorumQueue)(nil)
	_ deadletter.Source              = (*QuorumQueue)(nil)
)

// Name implements [settle.Source].
func (q *QuorumQueue) Name() string { return queueName(q.Queue) }

// Place implements [settle.Source].
func (q *QuorumQueue) Place() settle.Place {
	return settle.Place{Broker: system, Queue: q.Queue, Control: q.ControlName}
}

// Check implements [settle.Source].
func (q *QuorumQueue) Check(r settle.Registration) error {
	s := q.settings(r)
	return s.checkConsumer()
}

// Open implements [settle.Source].
func (q *QuorumQueue) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	s := q.settings(r)
	s.mustExist = s.mustExist || q.state.declaredByOperator.Load()
	return open(ctx, s)
}

// Topology returns the queues, exchanges and bindings that the source declares with these options.
// A producer that may start before the consumer passes it to [Broker.Declare].
func (q *QuorumQueue) Topology(o settle.Options) (Topology, error) {
	s := q.settings(forOptions(q, o))
	return s.declaredTopology()
}

func (q *QuorumQueue) settings(r settle.Registration) settings {
	return settings{
		broker: q.Broker, queue: q.Queue, quorum: true, queueSettings: q.Settings, bindings: q.Bindings,
		declare: q.DeclareTopology || q.UseExisting, useExisting: q.UseExisting, mustExist: q.UseExisting && !q.DeclareTopology,
		delay: q.Delay, delayedRetry: q.DelayedRetry, maxHeld: q.MaxHeld, consumerTimeout: q.ConsumerTimeout,
		ackEach: q.AckEach, countHeader: q.CountHeader, state: &q.state, reg: r,
	}
}

// DelayedRetry is a linear backoff on the server: a failed message is redelivered after Min times
// its number of failures, up to Max. It requires RabbitMQ 4.3 and DeclareTopology. It adds to the
// delay of a settle.RetryAfter. The zero value disables it.
type DelayedRetry struct {
	Min time.Duration // at least 1 ms
	Max time.Duration // defaults to Min
}

func (p DelayedRetry) set() bool { return p != DelayedRetry{} }

func (p DelayedRetry) check(s *settings) error {
	switch {
	case !p.set():
		return nil
	case p.Min < time.Millisecond || p.Max != 0 && p.Max < p.Min || max(p.Min, p.Max) > longestServerDelay:
		return s.configError("DelayedRetry", fmt.Sprintf("Min %v and Max %v are not a valid range", p.Min, p.Max), "use 1 ms <= Min <= Max <= 49 days")
	case s.useExisting:
		return s.configError("DelayedRetry", "UseExisting republishes every retry, so the server would not delay them", "replace DelayedRetry with Options.Backoff and DelayLevels")
	case !s.declare:
		return s.configError("DelayedRetry", "it is a queue argument, which only a declaration can set", "set DeclareTopology")
	}
	return nil
}

// supported returns a ConfigError for a server that would accept the arguments and ignore them.
func (p DelayedRetry) supported(s *settings, server version) error {
	if !p.set() || server.atLeast(4, 3) {
		return nil
	}
	return s.configError("DelayedRetry", "the server "+server.String()+" does not support it", "use RabbitMQ 4.3 or later, or settle.RetryAfter")
}

func (p DelayedRetry) put(q *Queue) {
	if !p.set() {
		return
	}
	args := map[string]any{"x-delayed-retry-type": "failed", "x-delayed-retry-min": ceilMilliseconds(p.Min)}
	if p.Max > 0 {
		args["x-delayed-retry-max"] = ceilMilliseconds(p.Max)
	}
	maps.Copy(args, q.Arguments)
	q.Arguments = args
}
