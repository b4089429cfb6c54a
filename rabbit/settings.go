package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file holds what ClassicQueue and QuorumQueue have in common: the
// settings of one registration, and what is refused about them before anything is
// sent to the server.

// defaultConsumerTimeout is the server's default.
const defaultConsumerTimeout = 30 * time.Minute

// settings are those of a ClassicQueue or QuorumQueue for one registration.
type settings struct {
	broker          *Broker
	queue           string
	quorum          bool
	declare         bool  // DeclareTopology
	with            Queue // further settings of the queue, for declare
	bindings        []Binding
	delay           Delay
	maxHeld         int
	ackEach         bool
	consumerTimeout time.Duration
	countHeader     string
	retries         *Publisher // of a ClassicQueue; may be nil
	pace            DelayedRetry
	memory          *memory

	reg settle.Registration
	has int // MaxDeliveries of a queue that is declared here, as the server has it; 0: no limit
}

func queueName(queue string) string { return sourcePrefix + strconv.Quote(queue) }

const sourcePrefix = "rabbit: queue "

func (s *settings) name() string { return queueName(s.queue) }

func (s *settings) refuse(setting, reason, fix string) error {
	return &settle.ConfigError{Source: s.name(), Setting: setting, Reason: reason, Fix: fix}
}

// capped reports whether the server keeps the cap: a quorum queue's limit.
func (s *settings) capped() bool { return s.quorum && s.reg.MaxAttempts > 0 }

// inProcess reports whether the runtime waits out the delays.
func (s *settings) inProcess() bool { return s.delay == nil }

// prefetch is how many unacknowledged deliveries the server lets this consumer
// have: those in work and those that are held.
func (s *settings) prefetch() int {
	if !s.inProcess() {
		return s.reg.Prefetch
	}
	return s.reg.Prefetch + cmp.Or(s.maxHeld, s.reg.Prefetch)
}

// maxGather is how many acks are worth waiting for: a frame for each costs the client and the server more than the message does.
const maxGather = 64

func (s *settings) traits(server version) settle.Traits {
	t := settle.Traits{Snoozes: true, Sequential: s.single()}
	if s.cautious(server) {
		t.Prefetch = s.needed()
	} else { // a part of what the server hands out beyond what the workers take, so that none of them waits for an ack
		t.Gather = min((s.prefetch()-s.needed())/4, maxGather)
	}
	t.Delay = s.place()
	if s.inProcess() {
		if s.timesOut(server) {
			t.LongestDelay = s.timeout()
		}
		t.MaxHeld = s.prefetch() - cmp.Or(t.Prefetch, s.reg.Prefetch)
	} else {
		_, t.LongestDelay = s.delay.place()
	}
	if s.copies() || s.isQuorum() && !server.atLeast(4, 3) {
		// One settler may wait for confirms while the other goes on with the acks.
		t.Settlers = 2
	}
	return t
}

// timeout is after how long the server takes back a delivery that is not settled, as far as we know.
func (s *settings) timeout() time.Duration {
	declared, _ := toField(s.with.Arguments["x-consumer-timeout"])
	ms, _ := count(declared)
	return cmp.Or(s.consumerTimeout, time.Duration(ms)*time.Millisecond, defaultConsumerTimeout)
}

// timesOut reports whether the consumer timeout applies. From 4.3 on classic queues have none, but a
// ConsumerTimeout that is set still holds.
func (s *settings) timesOut(server version) bool {
	return !server.atLeast(4, 3) || s.isQuorum() || s.unsure() || s.consumerTimeout > 0
}

// copies reports whether any verdict needs a copy.
func (s *settings) copies() bool {
	return s.reg.DeadLetter != "" || s.counted() || s.place() == settle.DelayBySource
}

// place says who waits out a delay.
func (s *settings) place() settle.DelayPlace {
	if s.inProcess() {
		return settle.DelayInProcess
	}
	place, _ := s.delay.place()
	return place
}

// counted reports whether a plain retry is a counted copy.
func (s *settings) counted() bool { return !s.quorum && s.reg.MaxAttempts > 0 }

// deliveryLimit is the queue's x-delivery-limit, or the server's default; negative: none. A policy may lower it.
func (s *settings) deliveryLimit(server version) int {
	f := s.memory.facts.Load()
	switch {
	case s.declare:
		return s.has - 1
	case f != nil && f.limited && f.limit != noLimit:
		return f.limit
	case server.atLeast(4, 0):
		return serversLimit
	}
	return noLimit
}

// spares is with how many failures a message may come back to the queue, whatever it comes back for; negative: with any number.
func (s *settings) spares(server version) int {
	if !s.isQuorum() || !server.atLeast(4, 0) { // before, no count comes along from another queue
		return noLimit
	}
	return s.deliveryLimit(server)
}

func (s *settings) policy(server version) policy {
	quorum := new(atomic.Bool)
	quorum.Store(s.isQuorum())
	limit := noLimit
	if s.capped() {
		limit = s.has - 1
	}
	return policy{
		copyMaker:  copyMaker{queue: s.queue, countHeader: cmp.Or(s.countHeader, CountHeader)},
		quorum:     quorum,
		counted:    s.counted(),
		limit:      limit,
		spares:     s.spares(server),
		returns:    s.deliveryLimit(server),
		attempts:   s.reg.MaxAttempts,
		before43:   !server.atLeast(4, 3),
		deadLetter: s.reg.DeadLetter,
		delay:      s.delay,
		route:      s.route(),
	}
}

// route says where the queue's own dead letters go.
func (s *settings) route() route {
	switch {
	case s.capped() && s.reg.DeadLetter != "":
		return routeSafe
	case s.ownRoute() != nil:
		return routeOwn
	}
	return routeUnknown
}

// ownRoute is the dead-letter route that the queue was declared with, as far as we know; nil: none.
func (s *settings) ownRoute() *DeadLetterRoute {
	if s.declare {
		return s.with.DeadLetter
	}
	if f := s.memory.facts.Load(); f != nil {
		return f.deadLetter
	}
	return nil
}

// publisher is what sends the copies.
func (s *settings) publisher() copyPublisher {
	if s.retries != nil {
		return copyPublisher{broker: s.retries.Broker, publish: s.retries.publish}
	}
	own := s.memory.sender(s.broker)
	return copyPublisher{broker: s.broker, publish: func(ctx context.Context, out []outgoing) []error { return own.publish(ctx, out, copies) }}
}

// declares is all that is declared at a start.
func (s *settings) declares() (t Topology, err error) {
	if !s.declare {
		return t, s.refuse("DeclareTopology", "it is not set, so the source declares nothing", "set it")
	}
	q, err := s.check()
	if err != nil {
		return t, err
	}
	t.Queues = []Queue{*q}
	if s.reg.DeadLetter != "" {
		t.Queues = append(t.Queues, *s.deadLetterQueue())
	}
	for _, b := range s.bindings {
		b.Queue = s.queue
		t.Bindings = append(t.Bindings, b)
	}
	switch delay := s.delay.(type) {
	case WaitQueue:
		if !delay.PerDelay {
			t.Queues = append(t.Queues, *delay.waiting(s.queue, 0))
		}
	case DelayedExchange:
		exchange, binding := delay.topology(s.queue)
		t.Exchanges, t.Bindings = append(t.Exchanges, exchange), append(t.Bindings, binding)
	}
	return t, nil
}

// forOptions is what a source is asked to declare by options.
func forOptions(o settle.Options) settle.Registration {
	return settle.Registration{Workers: 1, Prefetch: 1, MaxAttempts: o.MaxAttempts, DeadLetter: o.DeadLetter}
}

// check returns a ConfigError for what cannot be kept whatever the server
// says, and the queue as it is to be declared: nil if it is not.
func (s *settings) check() (*Queue, error) {
	if err := s.checkEach(); err != nil {
		return nil, err
	}
	if s.retries != nil {
		if err := s.retries.init(); err != nil {
			return nil, err
		}
	}
	if err := s.pace.check(s); err != nil {
		return nil, err
	}
	if s.delay != nil {
		if err := s.delay.check(s); err != nil {
			return nil, err
		}
	}
	if !s.declare {
		return nil, nil
	}
	q, err := s.declared()
	if err != nil {
		return nil, err
	}
	errs := q.check()
	for _, b := range s.bindings {
		b.Queue = s.queue
		errs = append(errs, b.check()...)
	}
	return q, errors.Join(errs...)
}

// checkEach looks at one setting after the other.
func (s *settings) checkEach() error {
	switch {
	case s.broker == nil:
		return s.refuse("Broker", "it is nil", "set it to the result of rabbit.New")
	case s.queue == "":
		return s.refuse("Queue", "it is empty", "set it to the name of the queue to consume")
	case len(s.queue) > maxName:
		return s.refuse("Queue", fmt.Sprintf("a name of %d bytes is too long: wait queues add a suffix, and AMQP allows %d bytes", len(s.queue), maxShort),
			fmt.Sprintf("use at most %d bytes", maxName))
	case s.maxHeld < 0:
		return s.refuse("MaxHeld", fmt.Sprintf("%d is negative", s.maxHeld), "use zero for the prefetch, or a positive value")
	case s.maxHeld > 0 && !s.inProcess():
		return s.refuse("MaxHeld", "it has no effect with a Delay, which holds no messages in this process", "remove MaxHeld or Delay")
	case s.consumerTimeout < 0:
		return s.refuse("ConsumerTimeout", fmt.Sprintf("%v is negative", s.consumerTimeout), "use zero for 30 min, or a positive value")
	case s.prefetch() > math.MaxUint16:
		return s.refuse("Prefetch", fmt.Sprintf("Prefetch and MaxHeld add up to %d, and AMQP allows 65535", s.prefetch()), "lower one of them")
	case stale(s.countHeader):
		return s.refuse("CountHeader", strconv.Quote(s.countHeader)+" is reserved by the server or removed from republished messages", "choose another name")
	case s.reg.DeadLetter == s.queue:
		return s.refuse("DeadLetter", "it is the consumed queue, so dead letters would be redelivered indefinitely", "name another queue")
	case s.capped() && !s.declare:
		return s.refuse("MaxAttempts", "on a quorum queue it becomes the delivery limit, which only a declaration can set",
			"set DeclareTopology, or remove MaxAttempts and set x-delivery-limit where the queue is declared")
	case !s.declare && !reflect.DeepEqual(s.with, Queue{SingleActiveConsumer: s.with.SingleActiveConsumer}):
		return s.refuse("Settings", "they apply only when the queue is declared", "set DeclareTopology, or remove them")
	case !s.declare && len(s.bindings) > 0:
		return s.refuse("Bindings", "they apply only when the queue is declared", "set DeclareTopology, or remove them")
	}
	for _, b := range s.bindings {
		if b.ToExchange != "" || b.Queue != "" && b.Queue != s.queue {
			return s.refuse("Bindings", fmt.Sprintf("the binding %v has another destination than this queue", &b), "leave its Queue and ToExchange empty")
		}
	}
	return nil
}

// maxName leaves room for what is put behind the name of a queue.
const maxName = maxShort - len(".retry.4294967295")

// declared is the queue as DeclareTopology declares it.
func (s *settings) declared() (*Queue, error) {
	taken := func(field, by string) (*Queue, error) {
		return nil, s.refuse("Settings."+field, "it is derived from "+by, "leave it out")
	}
	q := s.with
	switch {
	case q.Name != "":
		return taken("Name", "Queue")
	case s.quorum && q.Kind != Quorum:
		return taken("Kind", "the type of this source")
	case s.capped() && q.MaxDeliveries != 0:
		return taken("MaxDeliveries", "Options.MaxAttempts")
	case s.capped() && s.reg.DeadLetter != "" && q.DeadLetter != nil:
		return taken("DeadLetter", "Options.DeadLetter, which becomes the dead-letter route of the queue")
	}
	q.Name, q.Kind = s.queue, Quorum
	if !s.quorum {
		q.Kind = Classic
	}
	if s.capped() {
		q.MaxDeliveries, q.existing = s.reg.MaxAttempts, existingLimit
		if s.reg.DeadLetter != "" {
			q.DeadLetter = &DeadLetterRoute{Key: s.reg.DeadLetter, AtLeastOnce: true}
			q.Overflow = max(q.Overflow, RejectPublish)
		}
	}
	s.pace.put(&q)
	return &q, nil
}

// deadLetterQueue is the dead-letter queue as we declare it: it is of the consumed queue's
// kind, and has no limit that would drop what was looked at too often.
func (s *settings) deadLetterQueue() *Queue {
	q := &Queue{Name: s.reg.DeadLetter, Kind: Quorum, existing: existingAny}
	if !s.quorum {
		q.Kind = Classic
	}
	return q
}
