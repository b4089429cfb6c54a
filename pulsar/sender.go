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

// maxChunk is how large a chunk of a message is, in bytes. The library makes them as large as the broker's limit, 5 MiB;
// a storage node that takes no frame above that, its own default, then has the broker write the same chunk for ever.
const maxChunk = 4 << 20

// sender sends to one topic. Its producer is made when it is first needed, and
// another when that is of no use any more.
//
// The library would connect a producer again by itself. That is off, as it is
// for consumers: a producer whose connection or topic went is closed, which
// answers what it had not sent with errUnsent, and whoever wants that sent sends it again. So a
// send that was given up does not arrive hours later, and a close joins all that is under way.
//
// The library's own timeout of a send is off too, because it would leave a
// goroutine behind; each caller has a deadline instead.
type sender struct {
	broker  *Broker
	options client.ProducerOptions
	turn    atomic.Uint32 // of the partition that takes the next message without a key
	copying bool          // it is for copies
	seeding bool          // it is there to make a schema, and sends nothing
	// enforced is true if the topic takes messages with a schema alone.
	enforced atomic.Bool
	limit    atomic.Int64                 // the largest message that the topic's broker accepts, with its properties
	large    atomic.Pointer[largeMessage] // nil: none was refused for its size

	mu     sync.Mutex // guards what follows
	closed bool
	now    *incarnation  // nil: there is none
	making chan struct{} // closes when the attempt under way ends; nil: none
	err    error         // of the last attempt
	made   bool          // there was one before
	// keepers are the subscriptions that keep what the topic is sent: they are
	// made again with each producer, as the topic may have been deleted meanwhile.
	keepers map[string]struct{}
	apart   *sender // for one message at a time; nil: never needed
	// turnOfOne is full while a message has its turn: if this is a sender apart.
	turnOfOne chan struct{}
}

// errUnsent is the answer of what was handed to a producer that has gone.
var errUnsent = errors.New("connection lost, or producer closed by the broker, before the confirmation")

// incarnation is one producer of the library.
type incarnation struct {
	producer client.Producer
	alone    client.Client   // its own; nil: it has none
	ctx      context.Context // ends when it is closed
	cancel   context.CancelFunc
	sending  sync.WaitGroup      // calls of its SendAsync: the library does not bear a Close beside them
	room     *semaphore.Weighted // its window, in chunks: see sender.units

	// The sender's lock guards what follows.
	cut     bool                // its connection or topic went
	gone    bool                // it is closed, or about to be
	open    map[*sends]struct{} // what was sent by it and has no answer yet
	load    int                 // of open: its bodies, in bytes
	given   []*sends            // those of them that a caller has given up on, and perhaps some that have answers now
	refused error               // why it hears nothing any more, if the broker has refused a message; else nil
}

func newSender(b *Broker, options client.ProducerOptions) *sender {
	none := uint(0)
	options.SendTimeout, options.MaxReconnectToBroker = -1, &none
	s := &sender{broker: b, options: options}
	s.limit.Store(defaultMostMessage)
	if options.DisableBatching {
		s.options.MessageRouter = s.route
	}
	return s
}

// route picks the partition of a message that is published alone, as the library
// does: its own way races if several goroutines send.
func (s *sender) route(m *client.ProducerMessage, topic client.TopicMetadata) int {
	key := cmp.Or(m.OrderingKey, m.Key)
	if key == "" {
		return int(s.turn.Add(1) % topic.NumPartitions())
	}
	var hash uint32 // that of Java's String.hashCode, as the library takes it; the Java client clears its highest bit
	for i := range len(key) {
		hash = 31*hash + uint32(key[i])
	}
	return int(hash % topic.NumPartitions())
}

func (s *sender) topic() string { return s.options.Topic }

// ready returns the producer, made if need be. It waits until ctx ends.
func (s *sender) ready(ctx context.Context) (*incarnation, error) {
	s.mu.Lock()
	if now := s.now; now != nil {
		s.mu.Unlock()
		return now, nil
	}
	making := s.making
	if making == nil {
		making = make(chan struct{})
		if s.closed || !s.broker.call(func() { s.make(making) }) {
			s.mu.Unlock()
			return nil, closedError()
		}
		s.making = making
	}
	s.mu.Unlock()
	select {
	case <-making:
	case <-ctx.Done():
		return nil, fmt.Errorf("pulsar: topic %q: create producer: %w", s.topic(), context.Cause(ctx))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.now == nil {
		return nil, s.err
	}
	return s.now, nil
}

// make makes the producer. It is not bound to one caller's deadline: the next
// finds what it made.
func (s *sender) make(done chan struct{}) {
	made := &incarnation{open: make(map[*sends]struct{}), room: semaphore.NewWeighted(s.window())}
	made.ctx, made.cancel = context.WithCancel(context.Background())
	options := s.options
	options.BackOffPolicyFunc = func() backoff.Policy { // if the library would connect again
		s.cutOff(made)
		return clientlib.NoBackoff{}
	}
	at, err := s.broker.reach(s.broker.ctx)
	if err == nil {
		began := time.Now()
		from := at.producing
		if s.turnOfOne != nil {
			made.alone, err = s.broker.sending(at.host, func(answer error) { s.convict(made, answer) })
			from = made.alone
		}
		if err == nil {
			made.producer, err = s.create(from, options)
		}
		if err != nil && classify(err, toProduce).kind == isAway {
			err = s.broker.clientLog.Explain(err, began)
			s.broker.doubt(at)
		}
	}
	if err == nil {
		// After the producer: if a topic is terminated, and empty, the broker tells its consumers so, and the library
		// closes the connection at that, with every session on it.
		if err = s.keep(at); err == nil && !s.seeding {
			err = s.learnLimit()
		}
		if err != nil {
			made.producer.Close()
		}
	}
	if err != nil && made.alone != nil {
		made.alone.Close()
	}
	s.mu.Lock()
	s.making = nil
	late := err == nil && (s.closed || made.cut)
	switch {
	case err != nil:
		s.err = fmt.Errorf("pulsar: topic %q: create producer: %w", s.topic(), blockedOr(err))
	case late:
		s.err = fmt.Errorf("pulsar: topic %q: create producer: %w", s.topic(), errUnsent)
	default:
		s.now, s.made = made, true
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
	s.limit.Store(cmp.Or(conn.Server.MaxMessageSize, defaultMostMessage))
	return nil
}

// create has the library make a producer. Copies have their originals' schemas, one by one; a
// topic that wants one of the producer itself (schemaValidationEnforced) gets its own latest.
func (s *sender) create(from client.Client, options client.ProducerOptions) (client.Producer, error) {
	writer := new(clientlib.MetadataWriter)
	if !s.seeding && (s.copying || options.Schema != nil) {
		options.Encryption = &client.ProducerEncryptionInfo{MessageCrypto: writer}
		if options.Schema != nil {
			var err error
			if writer.DefaultVersion, err = s.broker.label(s.broker.ctx, s.topic(), options.Schema); err != nil {
				return nil, err
			}
		}
	}
	producer, err := from.CreateProducer(options)
	if err == nil || !s.copying || !said(err, wire.IncompatibleSchema, "") {
		return producer, err
	}
	schema, failed := s.broker.schema(s.broker.ctx, s.topic(), nil)
	if failed != nil || schema == nil {
		return nil, errors.Join(err, failed)
	}
	options.Schema, writer.DefaultVersion = schema, schema.version
	if producer, err = from.CreateProducer(options); err == nil {
		s.enforced.Store(true)
	}
	return producer, err
}

// keptBy notes a subscription that keeps what the topic is sent.
func (s *sender) keptBy(keeper string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.keepers == nil {
		s.keepers = make(map[string]struct{})
	}
	s.keepers[keeper] = struct{}{}
}

// keep makes the subscriptions that keep what the topic is sent.
func (s *sender) keep(at *link) error {
	s.mu.Lock()
	keepers := slices.Collect(maps.Keys(s.keepers))
	s.mu.Unlock()
	for _, keeper := range keepers {
		var native client.Consumer
		_, err := withAllowedType(deadLetterTypes, func(t Type) (err error) {
			native, err = at.consuming.Subscribe(keeping(s.topic(), keeper, t))
			return err
		})
		switch {
		case err == nil:
			native.Close()
		case !busy(err):
			return fmt.Errorf("create subscription %q: %w", keeper, &needs{toConsume, err})
		}
	}
	return nil
}

// cutOff closes a producer whose connection or topic went.
func (s *sender) cutOff(i *incarnation) {
	s.mu.Lock()
	i.cut = true
	s.mu.Unlock()
	s.discard(i)
}

// discard has the next send make another producer, and closes this one: what it has
// not sent is answered with errUnsent.
func (s *sender) discard(i *incarnation) {
	s.mu.Lock()
	mine := i != nil && s.now == i
	if mine {
		s.now, s.err = nil, s.sendError(errUnsent)
	}
	s.mu.Unlock()
	if mine && i.alone == nil {
		s.broker.schemas.forget(s.topic())
	}
	if mine && !s.broker.start(func() { s.shut(i) }) {
		s.shut(i) // the broker is closing, and does not know of it any more
	}
}

// shut closes a producer. What has no answer by then will have none that can be
// relied on: it is told so before the library's Close, which may wait for a
// broker that does not answer.
func (s *sender) shut(i *incarnation) {
	s.mu.Lock()
	i.gone = true
	s.mu.Unlock()
	i.cancel()
	i.sending.Wait()
	s.mu.Lock()
	left, why := i.open, cmp.Or(i.refused, errUnsent)
	i.open = nil
	s.mu.Unlock()
	for c := range left {
		c.fail(s.sendError(why))
	}
	i.producer.Close()
	if i.alone != nil {
		i.alone.Close()
	}
}

// enter notes that sends go to i, which is not closed before exit is called. It
// reports false if it is closed already.
func (s *sender) enter(i *incarnation, c *sends) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i.gone {
		return false
	}
	i.open[c] = struct{}{}
	i.load += c.size
	c.load = i.load
	i.sending.Add(1)
	return true
}

// leave says that all of the sends have an answer.
func (s *sender) leave(i *incarnation, c *sends) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(i.open, c)
	i.load -= c.size
}

// close closes the producer; the broker is closing.
func (s *sender) close() {
	s.mu.Lock()
	s.closed = true
	now, apart := s.now, s.apart
	s.now, s.err = nil, closedError()
	s.mu.Unlock()
	if apart != nil {
		apart.close()
	}
	if now != nil {
		s.shut(now)
	}
}

// began reports whether there was a producer before.
func (s *sender) began() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.made
}

// unanswered says that a caller has given up on answers.
func (s *sender) unanswered(c *sends) {
	if c.by == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c.by.given = append(c.by.given, c)
}

// dropSilent discards a producer that has not answered for the operation
// timeout what a caller gave up on: what waits in it holds up all that follows.
func (s *sender) dropSilent() {
	s.mu.Lock()
	now, silent := s.now, false
	for now != nil && len(now.given) > 0 && !silent {
		if _, open := now.open[now.given[0]]; !open {
			now.given = now.given[1:]
			continue
		}
		if silent = now.given[0].silent(s.broker.config.OperationTimeout); !silent {
			break
		}
	}
	s.mu.Unlock()
	if silent {
		s.discard(now)
	}
}
