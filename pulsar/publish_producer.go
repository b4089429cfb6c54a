package pulsar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"
	"golang.org/x/sync/semaphore"

	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// maxChunk is the size of a message chunk, in bytes. The library would use the broker's limit, 5 MiB.
// By default a storage node rejects frames above that size, and the broker then retries the same chunk
// indefinitely.
const maxChunk = 4 << 20

// sender publishes to one topic. A Publisher or the Broker owns it until Broker.Close. It creates its
// producer on first use, and replaces it after a failure.
//
// The library's automatic reconnect is disabled, as for consumers. A producer that loses its
// connection or topic is closed, its pending sends fail with errUnsent, and the caller decides whether
// to resend. An abandoned send therefore cannot arrive hours later, and close can wait for all pending
// work.
//
// The library's send timeout is also disabled, because it leaks a goroutine. Each caller has a
// deadline instead.
type sender struct {
	broker        *Broker
	options       client.ProducerOptions
	created       time.Time
	nextPartition atomic.Uint32 // round-robin counter for messages without a key
	copying       bool          // it publishes copies
	seeding       bool          // it only registers a schema, and sends nothing
	needsTopic    bool          // it must not make the broker create the topic
	// jobs is the subscription that must exist before a producer sends. It may be nil.
	jobs *Subscription
	// enforced is true if the topic accepts only messages with a schema.
	enforced atomic.Bool
	limit    atomic.Int64                 // the largest message that the topic's broker accepts, with its properties
	large    atomic.Pointer[largeMessage] // the last size rejection; may be nil

	mu         sync.Mutex // guards the fields below
	closed     bool
	current    *producerState // nil if there is no producer
	connecting chan struct{}  // closed when the running connect ends; nil if none runs
	err        error          // why there is no producer
	connected  bool           // a producer has existed before
	// retainers are the subscriptions that retain the topic's messages. They are recreated with each
	// producer, because the topic may have been deleted in the meantime.
	retainers map[string]struct{}
	// retainersChanged means that a running connect may have missed a subscription that does not exist.
	retainersChanged bool
	isolated         *sender // see isolatedSender; nil until needed
	// isolatedSlot is full while a message is in flight. Only an isolated sender has one.
	isolatedSlot chan struct{}
}

// errUnsent is the error for messages whose producer closed before it confirmed them.
var errUnsent = errors.New("connection lost, or producer closed by the broker, before the confirmation")

// producerState is one library producer and its pending sends. Its sender owns it until the producer
// is discarded or closed.
type producerState struct {
	producer  client.Producer
	ownClient client.Client   // set only for an isolated sender
	ctx       context.Context // ends when the producer is closed
	cancel    context.CancelFunc
	sending   sync.WaitGroup      // running SendAsync calls, which must not overlap Close
	window    *semaphore.Weighted // the send window, in chunks; see sender.units

	// sender.mu guards the fields below.
	disconnected bool                     // its connection or topic was lost
	closed       bool                     // it is closed or closing
	pending      map[*sendResult]struct{} // sends that await a response
	load         int                      // the body bytes of pending
	abandoned    []*sendResult            // sends that their callers gave up on; some may be answered by now
	rejection    error                    // set if a rejection has stopped its confirmations
}

func newSender(b *Broker, options client.ProducerOptions) *sender {
	none := uint(0)
	options.SendTimeout = -1
	options.MaxReconnectToBroker = &none
	s := &sender{broker: b, options: options, created: time.Now()}
	s.limit.Store(defaultMaxMessageSize)
	if options.DisableBatching {
		s.options.MessageRouter = s.route
	}
	return s
}

// route picks the partition of an unbatched message with the library's algorithm. The library's own
// router has a data race when several goroutines send.
func (s *sender) route(m *client.ProducerMessage, topic client.TopicMetadata) int {
	key := cmp.Or(m.OrderingKey, m.Key)
	if key == "" {
		return int(s.nextPartition.Add(1) % topic.NumPartitions())
	}
	var hash uint32 // Java's String.hashCode, as in the library; the Java client clears the top bit
	for i := range len(key) {
		hash = 31*hash + uint32(key[i])
	}
	return int(hash % topic.NumPartitions())
}

func (s *sender) topic() string { return s.options.Topic }

// ready returns the producer, creating it if needed. It waits until ctx ends.
func (s *sender) ready(ctx context.Context) (*producerState, error) {
	s.mu.Lock()
	if now := s.current; now != nil {
		s.mu.Unlock()
		return now, nil
	}
	connecting := s.connecting
	if connecting == nil {
		connecting = make(chan struct{})
		if s.closed || !s.broker.startCall(func() { s.connect(connecting) }) {
			s.mu.Unlock()
			return nil, closedError()
		}
		s.connecting = connecting
		s.retainersChanged = false
	}
	s.mu.Unlock()
	select {
	case <-connecting:
	case <-ctx.Done():
		return nil, fmt.Errorf("pulsar: topic %q: create producer: %w", s.topic(), context.Cause(ctx))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil {
		return nil, s.err
	}
	return s.current, nil
}

// awaitFirstProducer is like ready, but retries while the broker cannot serve the topic yet. A
// misconfigured topic can cause the same errors, so the retries end one operation timeout after the
// sender's creation. They back off, because the library closes its shared connection on
// ServiceNotReady.
func (s *sender) awaitFirstProducer(ctx context.Context) error {
	for pause := readyPause; ; pause *= 2 {
		_, err := s.ready(ctx)
		left := s.broker.config.OperationTimeout - time.Since(s.created)
		if !isNotReady(err) || left <= 0 {
			return err
		}
		select {
		case <-time.After(min(pause, left)):
		case <-ctx.Done():
			return err
		case <-s.broker.ctx.Done():
			return closedError()
		}
	}
}

// connect creates the producer. It ignores the caller's deadline, so that the next caller can use the
// result.
func (s *sender) connect(done chan struct{}) {
	made := &producerState{pending: make(map[*sendResult]struct{}), window: semaphore.NewWeighted(s.window())}
	made.ctx, made.cancel = context.WithCancel(context.Background())
	options := s.options
	options.BackOffPolicyFunc = func() backoff.Policy { // called when the library wants to reconnect
		s.onDisconnect(made)
		return clientlib.NoBackoff{}
	}
	at, err := s.broker.reach(s.broker.ctx)
	if err == nil && s.copying {
		err = s.broker.checkServed(s.broker.ctx, s.topic())
	}
	if err == nil {
		began := time.Now()
		from := at.producing
		if s.isolatedSlot != nil {
			made.ownClient, err = s.broker.producerClient(at.host, func(answer error) { s.rejectIsolated(made, answer) })
			from = made.ownClient
		}
		if err == nil {
			made.producer, err = s.createIfTopicExists(from, options)
		}
		if err != nil && classify(err, permProduce).kind == kindUnavailable {
			err = s.broker.clientLog.Explain(err, began)
			s.broker.demote(at)
		}
	}
	if err == nil {
		// Subscribe only after the producer exists, which rules out a terminated topic. The broker
		// notifies the consumers of an empty terminated topic, and the library then closes the
		// connection with every producer on it.
		err = s.ensureRetainers(at)
		if err == nil && s.jobs != nil {
			err = s.jobs.resubscribe(s.broker.ctx, s.topic())
		}
		if err == nil && !s.seeding {
			err = s.learnLimit()
		}
		if err != nil {
			made.producer.Close()
		}
	}
	if err != nil && made.ownClient != nil {
		made.ownClient.Close()
	}
	s.mu.Lock()
	s.connecting = nil
	late := err == nil && (s.closed || made.disconnected || s.retainersChanged)
	switch {
	case err != nil:
		s.err = fmt.Errorf("pulsar: topic %q: create producer: %w", s.topic(), wrapBlocked(err))
	case late:
		s.err = fmt.Errorf("pulsar: topic %q: create producer: %w", s.topic(), errUnsent)
	default:
		s.current = made
		s.connected = true
	}
	s.mu.Unlock()
	close(done)
	if late {
		s.shut(made)
	}
}

// learnLimit asks the topic's broker for its message size limit. The host in the URL cannot answer
// this: it may be a proxy, which announces no limit or its own.
func (s *sender) learnLimit() error {
	ctx, cancel := context.WithTimeout(s.broker.ctx, s.broker.config.OperationTimeout)
	defer cancel()
	conn, err := s.broker.connectToOwner(ctx, s.topic())
	if err != nil {
		return err
	}
	conn.Close()
	s.limit.Store(cmp.Or(conn.Server.MaxMessageSize, defaultMaxMessageSize))
	return nil
}

// errNoTopic is the error for a topic that a Publisher may not create. It has the broker's code, so that it
// is treated as on a broker that creates no topics.
var errNoTopic = &wire.ServerError{Code: wire.TopicNotFound, Message: "the topic does not exist; call Prepare first, or set Publisher.CreateTopics"}

// createIfTopicExists is like create, but fails for a missing topic if s needs one. The library has no
// option that keeps the broker from creating it.
func (s *sender) createIfTopicExists(from client.Client, options client.ProducerOptions) (client.Producer, error) {
	if !s.needsTopic {
		return s.create(from, options)
	}
	exists, unchecked := s.broker.exists(s.broker.ctx, s.topic())
	switch {
	case unchecked == nil && !exists:
		return nil, errNoTopic
	case isPassing(unchecked):
		return nil, unchecked
	}
	producer, err := s.create(from, options)
	if err == nil && unchecked != nil {
		s.broker.logger.Warn("pulsar: cannot check whether the topic exists", "topic", s.topic(), "error", unchecked,
			"hint", `messages to a misspelled topic are lost; upgrade the broker, or grant the role "consume"`)
	}
	return producer, err
}

// create creates the library's producer. Each copy carries the schema of its original. If the topic
// requires the producer to have a schema (schemaValidationEnforced), it gets the topic's latest.
func (s *sender) create(from client.Client, options client.ProducerOptions) (client.Producer, error) {
	if s.copying {
		options.Encryption = &client.ProducerEncryptionInfo{MessageCrypto: new(clientlib.MetadataWriter)}
	}
	producer, err := from.CreateProducer(options)
	if err == nil || !s.copying || !hasServerError(err, wire.IncompatibleSchema, "") {
		return producer, err
	}
	schema, failed := s.broker.schema(s.broker.ctx, s.topic(), nil)
	if failed != nil || schema == nil {
		return nil, errors.Join(err, failed)
	}
	options.Schema = schema
	if producer, err = from.CreateProducer(options); err == nil {
		s.enforced.Store(true)
	}
	return producer, err
}

// addRetainer registers a subscription that must exist to retain the topic's messages.
func (s *sender) addRetainer(keeper string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retainers == nil {
		s.retainers = make(map[string]struct{})
	}
	s.retainers[keeper] = struct{}{}
}

// requireRetainer is like addRetainer for a subscription that may not exist. It replaces the producer,
// so that nothing is sent before the subscription is created.
func (s *sender) requireRetainer(keeper string) {
	s.addRetainer(keeper)
	s.mu.Lock()
	s.retainersChanged = true
	current := s.current
	s.mu.Unlock()
	s.discard(current)
}

// ensureRetainers creates the registered subscriptions that are missing. It uses the producers'
// connection, because the library may close it if the topic is moving.
func (s *sender) ensureRetainers(at *hostClients) error {
	s.mu.Lock()
	keepers := slices.Collect(maps.Keys(s.retainers))
	s.mu.Unlock()
	for _, keeper := range keepers {
		var native client.Consumer
		_, err := withAllowedType(deadLetterTypes, func(t Type) (err error) {
			native, err = at.producing.Subscribe(retainingOptions(s.topic(), keeper, t))
			return err
		})
		switch {
		case err == nil:
			native.Close()
		case !isConsumerBusy(err):
			return fmt.Errorf("create subscription %q: %w", keeper, &permissionError{permConsume, err})
		}
	}
	return nil
}

// onDisconnect closes a producer that has lost its connection or topic.
func (s *sender) onDisconnect(i *producerState) {
	s.mu.Lock()
	i.disconnected = true
	s.mu.Unlock()
	s.discard(i)
}

// discard closes a producer, so that the next send creates a new one. Its pending sends fail with
// errUnsent.
func (s *sender) discard(i *producerState) {
	s.mu.Lock()
	mine := i != nil && s.current == i
	if mine {
		s.current = nil
		s.err = s.sendError(errUnsent)
	}
	s.mu.Unlock()
	if mine && i.ownClient == nil {
		s.broker.schemas.forget(s.topic())
	}
	if mine && !s.broker.start(func() { s.shut(i) }) {
		s.shut(i) // the broker is closing, and no longer knows this producer
	}
}

// shut closes a producer. It fails the pending sends first, because a later response is unreliable and
// the library's Close may block on an unresponsive broker.
func (s *sender) shut(i *producerState) {
	s.mu.Lock()
	i.closed = true
	s.mu.Unlock()
	i.cancel()
	i.sending.Wait()
	s.mu.Lock()
	left := i.pending
	why := cmp.Or(i.rejection, errUnsent)
	i.pending = nil
	s.mu.Unlock()
	for c := range left {
		c.fail(s.sendError(why))
	}
	i.producer.Close()
	if i.ownClient != nil {
		i.ownClient.Close()
	}
}

// addPending registers c with producer i, which stays open until the caller calls i.sending.Done. It
// returns false if the producer is already closed.
func (s *sender) addPending(i *producerState, c *sendResult) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i.closed {
		return false
	}
	i.pending[c] = struct{}{}
	i.load += c.size
	c.load = i.load
	i.sending.Add(1)
	return true
}

// removePending unregisters c once all its messages have a response.
func (s *sender) removePending(i *producerState, c *sendResult) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(i.pending, c)
	i.load -= c.size
}

// close closes the sender and its producer permanently.
func (s *sender) close() {
	s.mu.Lock()
	s.closed = true
	now := s.current
	apart := s.isolated
	s.current = nil
	s.err = closedError()
	s.mu.Unlock()
	if apart != nil {
		apart.close()
	}
	if now != nil {
		s.shut(now)
	}
}

// hadProducer reports whether the sender has ever had a producer.
func (s *sender) hadProducer() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.connected
}

// abandon records that the caller has stopped waiting for c.
func (s *sender) abandon(c *sendResult) {
	if c.producer == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c.producer.abandoned = append(c.producer.abandoned, c)
}

// discardIfStalled discards the producer if an abandoned send has had no response for the operation
// timeout. That send would block all later ones.
func (s *sender) discardIfStalled() {
	s.mu.Lock()
	now := s.current
	silent := false
	for now != nil && len(now.abandoned) > 0 && !silent {
		if _, open := now.pending[now.abandoned[0]]; !open {
			now.abandoned = now.abandoned[1:]
			continue
		}
		if silent = now.abandoned[0].stalled(s.broker.config.OperationTimeout); !silent {
			break
		}
	}
	s.mu.Unlock()
	if silent {
		s.discard(now)
	}
}
