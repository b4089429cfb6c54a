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
	"github.com/settlemq/settle/internal/hook"
)

// This file holds the settings that all sources share, and validates them without the server.

// settings combines a source's fields with one registration. Each Check and Open builds its own.
type settings struct {
	broker          *Broker
	queue           string
	quorum          bool
	declare         bool  // DeclareTopology or UseExisting
	useExisting     bool  // UseExisting
	mustExist       bool  // UseExisting without DeclareTopology
	queueSettings   Queue // the source's Settings field
	bindings        []Binding
	delay           Delay
	maxHeld         int
	ackEach         bool
	consumerTimeout time.Duration
	countHeader     string
	retries         *Publisher // of a ClassicQueue; may be nil
	delayedRetry    DelayedRetry
	state           *sourceState

	reg           settle.Registration
	maxDeliveries int    // of the declared queue, as the server has it; 0 means no limit
	missingTarget string // the exchange or queue of the queue's dead-letter route, if it does not exist
}

func queueName(queue string) string { return sourcePrefix + strconv.Quote(queue) }

const sourcePrefix = "rabbit: queue "

func (s *settings) name() string { return queueName(s.queue) }

func (s *settings) configError(setting, reason, fix string) error {
	return &settle.ConfigError{Source: s.name(), Setting: setting, Reason: reason, Fix: fix}
}

// createsQueue reports whether the source declares the consumed queue if it is missing.
func (s *settings) createsQueue() bool { return s.declare && !s.mustExist }

// ownsQueue reports whether the consumed queue must have the arguments that the source declares.
func (s *settings) ownsQueue() bool { return s.declare && !s.useExisting }

// declaresLimit reports whether a new queue gets its delivery limit from MaxAttempts.
func (s *settings) declaresLimit() bool { return s.quorum && s.reg.MaxAttempts > 0 }

// serverLimited reports whether MaxAttempts is enforced by a quorum queue's delivery limit.
func (s *settings) serverLimited() bool { return s.declaresLimit() && !s.useExisting }

// inProcess reports whether the runtime waits out the delays.
func (s *settings) inProcess() bool { return s.delay == nil }

// prefetch is the maximum number of unacked deliveries, including those held for a delay.
func (s *settings) prefetch() int {
	if !s.inProcess() {
		return s.reg.Prefetch
	}
	return s.reg.Prefetch + cmp.Or(s.maxHeld, s.reg.Prefetch)
}

// maxGather is the most acks that the runtime collects for one Settle call, except with a slow start.
// One frame per ack costs the client and the server more than the message itself.
const maxGather = 64

func (s *settings) traits(server version) settle.Traits {
	t := settle.Traits{Snoozes: true, Sequential: s.singleActive()}
	// Only a part of the spare prefetch, so that no worker starves while acks wait.
	t.Gather = min((s.prefetch()-s.workerCapacity())/4, maxGather)
	if s.slowStart(server) {
		t.Prefetch = s.workerCapacity()
		// The window widens only while it is full. Fast handlers rarely fill it if their acks leave
		// one by one, because some acks and deliveries are then always in transit.
		t.Gather = max(t.Gather, s.workerCapacity())
	}
	t.Delay = s.delayPlace()
	if t.Delay != settle.DelayBySource && s.timesOut(server) {
		t.LongestDelay = s.timeout(server)
	}
	if s.inProcess() {
		t.MaxHeld = s.prefetch() - cmp.Or(t.Prefetch, s.reg.Prefetch)
	}
	if s.needsCopies() || s.isQuorum() && !server.atLeast(4, 3) {
		// One settler may wait for confirms while the other goes on with the acks.
		t.Settlers = 2
	}
	return t
}

// needsCopies reports whether any verdict needs a copy.
func (s *settings) needsCopies() bool {
	return s.reg.DeadLetter != "" || s.counted() || s.delayPlace() == settle.DelayBySource
}

// delayPlace returns where a delay is spent.
func (s *settings) delayPlace() settle.DelayPlace {
	if s.inProcess() {
		return settle.DelayInProcess
	}
	place, _ := s.delay.place()
	return place
}

// counted reports whether a plain retry is a counted copy.
func (s *settings) counted() bool {
	return !s.quorum && max(s.reg.MaxAttempts, s.reg.JobAttempts) > 0 || s.useExisting || s.countsCrashes()
}

// deliveryLimit is the queue's x-delivery-limit, or the server's default; negative: none. A policy
// may lower it.
func (s *settings) deliveryLimit(server version) int {
	f := s.state.info.Load()
	switch {
	case s.ownsQueue():
		return s.maxDeliveries - 1
	case f != nil && f.limitKnown && f.limit != noLimit:
		return f.limit
	case server.atLeast(4, 0):
		return defaultDeliveryLimit
	}
	return noLimit
}

// requeueLimit returns the highest x-delivery-count with which a message survives any requeue. It is
// negative if there is no limit.
func (s *settings) requeueLimit(server version) int {
	if !s.isQuorum() || !server.atLeast(4, 0) { // earlier versions carry no count over from another queue
		return noLimit
	}
	return s.deliveryLimit(server)
}

func (s *settings) policy(server version) policy {
	quorum := new(atomic.Bool)
	quorum.Store(s.isQuorum())
	limit := noLimit
	if s.serverLimited() {
		limit = s.maxDeliveries - 1
	}
	return policy{
		copyMaker:      copyMaker{queue: s.queue, countHeader: cmp.Or(s.countHeader, CountHeader)},
		quorum:         quorum,
		retriesByCopy:  s.counted(),
		countsCrashes:  s.countsCrashes(),
		limit:          limit,
		requeueLimit:   s.requeueLimit(server),
		returnLimit:    s.deliveryLimit(server),
		distrustsLimit: s.distrustsLimit(),
		maxAttempts:    s.reg.MaxAttempts,
		before43:       !server.atLeast(4, 3),
		deadLetter:     s.reg.DeadLetter,
		delay:          s.delay,
		route:          s.route(),
		declaresRoute:  s.declaresRoute(),
		noDeadLetter:   s.reg.NoDeadLetter,
		inOrder:        s.singleActive() || s.reg.Lanes,
		shown:          &s.state.shown,
	}
}

// route classifies the queue's own dead-letter route.
func (s *settings) route() route {
	switch own := s.ownRoute(); {
	case s.serverLimited() && s.reg.DeadLetter != "":
		return routeSafe
	case own == nil:
		return routeUnknown
	case s.useExisting && s.reg.DeadLetter != "" && *own == s.safeRoute():
		if f := s.state.info.Load(); f != nil && f.overflow == "reject-publish" { // otherwise the server ignores the strategy
			return routeSafe
		}
	}
	return routeOwn
}

// safeRoute returns the route on which the server moves messages to the dead-letter queue.
func (s *settings) safeRoute() DeadLetterRoute {
	return DeadLetterRoute{Key: s.reg.DeadLetter, AtLeastOnce: true}
}

// ownRoute returns the dead-letter route that the queue was declared with, or nil if none is known.
func (s *settings) ownRoute() *DeadLetterRoute {
	if s.ownsQueue() {
		return s.queueSettings.DeadLetter
	}
	if f := s.state.info.Load(); f != nil {
		return f.deadLetter
	}
	return nil
}

// publisher returns the publisher for the source's copies.
func (s *settings) publisher() copyPublisher {
	if s.retries != nil {
		return copyPublisher{broker: s.retries.Broker, publish: s.retries.publish}
	}
	own := s.state.sender(s.broker)
	return copyPublisher{broker: s.broker, publish: func(ctx context.Context, out []outgoing) []error { return own.publish(ctx, out, fromSource) }}
}

// declaredTopology returns everything that Open declares.
func (s *settings) declaredTopology() (t Topology, err error) {
	if !s.declare {
		return t, s.configError("DeclareTopology", "it is not set, so the source declares nothing", "set it")
	}
	q, err := s.check()
	if err != nil {
		return t, err
	}
	if q != nil {
		t.Queues = []Queue{*q}
	}
	if s.reg.DeadLetter != "" {
		t.Queues = append(t.Queues, *s.deadLetterQueue())
	}
	if s.countsCrashes() {
		t.Queues = append(t.Queues, *s.crashQueue())
	}
	for _, b := range s.bindings {
		b.Queue = s.queue
		t.Bindings = append(t.Bindings, b)
	}
	switch delay := s.delay.(type) {
	case WaitQueue:
		if !delay.PerDelay {
			t.Queues = append(t.Queues, *delay.waitQueue(s.queue, 0))
		}
	case DelayedExchange:
		exchange, binding := delay.topology(s.queue)
		t.Exchanges = append(t.Exchanges, exchange)
		t.Bindings = append(t.Bindings, binding)
	}
	if l, ok := asLevels(s.delay); ok {
		levels := l.topologyWithBypass(s.queue)
		t.Exchanges = append(t.Exchanges, levels.Exchanges...)
		t.Queues = append(t.Queues, levels.Queues...)
		t.Bindings = append(t.Bindings, levels.Bindings...)
	}
	return t, nil
}

// forOptions returns a registration with the options that affect the topology.
func forOptions(source settle.Source, o settle.Options) settle.Registration {
	r := settle.Registration{Workers: 1, Prefetch: 1, MaxAttempts: o.MaxAttempts, MaxCrashes: o.MaxCrashes}
	r.DeadLetter, r.NoDeadLetter = o.DeadLetterFor(source)
	return r
}

// checkConsumer is check for a source that will consume. It rejects a missing destination before the
// queue is declared without one, because the arguments of a queue cannot change.
func (s *settings) checkConsumer() error {
	if _, err := s.check(); err != nil || !s.ownsQueue() {
		return err
	}
	return s.checkDestination()
}

// check validates the settings without the server. It returns the queue to declare, or nil without
// DeclareTopology.
func (s *settings) check() (*Queue, error) {
	if err := s.checkEach(); err != nil {
		return nil, err
	}
	if err := s.checkMaxCrashes(); err != nil {
		return nil, err
	}
	if s.retries != nil {
		if err := s.retries.init(); err != nil {
			return nil, err
		}
	}
	if err := s.delayedRetry.check(s); err != nil {
		return nil, err
	}
	if s.delay != nil {
		if err := s.delay.check(s); err != nil {
			return nil, err
		}
	}
	if !s.createsQueue() {
		return nil, nil
	}
	q, err := s.declaredQueue()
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

// checkEach returns the first invalid setting.
func (s *settings) checkEach() error {
	switch {
	case s.broker == nil:
		return s.configError("Broker", "it is nil", "set it to the result of rabbit.New")
	case s.queue == "":
		return s.configError("Queue", "it is empty", "set it to the name of the queue to consume")
	case len(s.queue) > maxName:
		return s.configError("Queue", fmt.Sprintf("a name of %d bytes is too long: wait queues add a suffix, and AMQP allows %d bytes", len(s.queue), maxShort),
			fmt.Sprintf("use at most %d bytes", maxName))
	case s.maxHeld < 0:
		return s.configError("MaxHeld", fmt.Sprintf("%d is negative", s.maxHeld), "use zero for the prefetch, or a positive value")
	case s.maxHeld > 0 && !s.inProcess():
		return s.configError("MaxHeld", "it has no effect with a Delay, which holds no messages in this process", "remove MaxHeld or Delay")
	case s.consumerTimeout < 0:
		return s.configError("ConsumerTimeout", fmt.Sprintf("%v is negative", s.consumerTimeout), "use zero for 30 min, or a positive value")
	case s.prefetch() > math.MaxUint16:
		return s.configError("Prefetch", fmt.Sprintf("Prefetch and MaxHeld add up to %d, and AMQP allows 65535", s.prefetch()), "lower one of them")
	case stale(s.countHeader):
		return s.configError("CountHeader", strconv.Quote(s.countHeader)+" is reserved by the server or removed from republished messages", "choose another name")
	case s.reg.DeadLetter == s.queue:
		return s.configError("DeadLetter", "it is the consumed queue, so dead letters would be redelivered indefinitely", "name another queue")
	case s.serverLimited() && !s.declare:
		return s.configError("MaxAttempts", "on a quorum queue it becomes the delivery limit, which only a declaration can set",
			"set UseExisting, so that the consumer counts the attempts; or set DeclareTopology for a new queue")
	case !s.createsQueue() && !reflect.DeepEqual(s.queueSettings, Queue{SingleActiveConsumer: s.queueSettings.SingleActiveConsumer}):
		return s.configError("Settings", "they apply only when the queue is declared", "set DeclareTopology, or remove them")
	case !s.createsQueue() && len(s.bindings) > 0:
		return s.configError("Bindings", "they apply only when the queue is declared", "set DeclareTopology, or remove them")
	}
	for _, b := range s.bindings {
		if b.ToExchange != "" || b.Queue != "" && b.Queue != s.queue {
			return s.configError("Bindings", fmt.Sprintf("the binding %v has another destination than this queue", &b), "leave its Queue and ToExchange empty")
		}
	}
	return nil
}

// maxName is the longest queue name that still fits the suffix of a wait queue.
const maxName = maxShort - len(".retry.4294967295")

// declaredQueue returns the queue as DeclareTopology declares it.
func (s *settings) declaredQueue() (*Queue, error) {
	taken := func(field, by string) (*Queue, error) {
		return nil, s.configError("Settings."+field, "it is derived from "+by, "leave it out")
	}
	q := s.queueSettings
	switch {
	case q.Name != "":
		return taken("Name", "Queue")
	case s.quorum && q.Kind != Quorum:
		return taken(hook.SettingKind, "the type of this source")
	case s.declaresLimit() && q.MaxDeliveries != 0:
		return taken("MaxDeliveries", "Options.MaxAttempts")
	case s.declaresLimit() && s.reg.DeadLetter != "" && q.DeadLetter != nil:
		return taken("DeadLetter", "Options.DeadLetter, which becomes the dead-letter route of the queue")
	}
	q.Name = s.queue
	q.Kind = Quorum
	if !s.quorum {
		q.Kind = Classic
	}
	if s.declaresLimit() {
		q.MaxDeliveries = s.reg.MaxAttempts
		q.existing = existingLimit
		if s.counted() {
			q.spare = spareDeliveries
			q.MaxDeliveries += q.spare
		}
		if s.reg.DeadLetter != "" {
			q.DeadLetter = new(s.safeRoute())
			q.Overflow = max(q.Overflow, RejectPublish)
		}
	}
	if s.useExisting {
		q.existing = existingAny
	}
	s.delayedRetry.put(&q)
	return &q, nil
}

// deadLetterQueue returns the dead-letter queue to declare. It has the consumed queue's type, and no
// delivery limit, which would drop dead letters that are listed often.
func (s *settings) deadLetterQueue() *Queue {
	q := &Queue{Name: s.reg.DeadLetter, Kind: Quorum, existing: existingAny}
	if !s.quorum {
		q.Kind = Classic
	}
	return q
}
