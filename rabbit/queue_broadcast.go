package rabbit

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/backend"
)

// BroadcastQueue is a source that gives every instance of a service its own copy of each message
// (publish/subscribe, fan-out). Pass a pointer to one to [settle.Runtime.Handle], and do not change
// or copy it afterwards.
//
// It consumes an exclusive classic queue with a generated name. The queue is deleted when the
// subscription or its connection ends, so a process that exits or crashes leaves nothing behind.
// After a reconnect the source declares and binds a new queue. Messages that were in the old queue
// or were published in between are lost for this instance, and [settle.NoticeOpened] reports the
// new session. Use it for cache invalidation and similar signals, not for work that must be done.
//
// Outcomes are applied as on a [ClassicQueue]. Delayed retries wait in the process. The queue keeps
// collecting messages while the subscription is paused.
type BroadcastQueue struct {
	// Broker is required.
	Broker *Broker
	// Bindings select the messages. At least one is required. Leave their Queue empty. Their
	// exchanges must exist; see [Broker.Declare].
	Bindings []Binding
	// Prefix names the source in logs and metrics. The queue name is the prefix, a dot and a random
	// suffix. It defaults to the exchange of the first binding, followed by ".broadcast".
	Prefix string
	// Settings are optional queue arguments, such as TTL and MaxLength. Leave Name empty.
	Settings Queue
	// MaxHeld is how many deliveries may wait in the process for a delayed retry. It defaults to
	// Options.Prefetch.
	MaxHeld int
	// ConsumerTimeout is the server's consumer_timeout. It defaults to 30 minutes.
	ConsumerTimeout time.Duration

	state sourceState

	mu      sync.Mutex // guards the fields below
	queue   string     // the current name; empty before the first Open
	owner   *conn      // the connection that the queue belongs to
	watched <-chan struct{}
}

var (
	_ settle.DepthSource             = (*BroadcastQueue)(nil)
	_ settle.DefaultDeadLetterSource = (*BroadcastQueue)(nil)
	_ deadletter.Source              = (*BroadcastQueue)(nil)
)

// Name implements [settle.Source]. It does not include the random suffix.
func (q *BroadcastQueue) Name() string { return "rabbit: broadcast queue " + strconv.Quote(q.prefix()) }

// Place implements [settle.Source]. Its Queue is the prefix.
func (q *BroadcastQueue) Place() settle.Place {
	return settle.Place{Broker: system, Queue: q.prefix(), Broadcast: true}
}

// DefaultDeadLetter implements [settle.DefaultDeadLetterSource]. It returns [settle.NoDeadLetter],
// because the queue cannot keep a message beyond its process.
func (q *BroadcastQueue) DefaultDeadLetter() string { return settle.NoDeadLetter }

// Check implements [settle.Source].
func (q *BroadcastQueue) Check(r settle.Registration) error {
	if len(q.Bindings) == 0 {
		return &settle.ConfigError{
			Source: q.Name(), Setting: "Bindings", Reason: "no bindings, so no message would arrive",
			Fix: `add one, such as rabbit.Binding{Exchange: "events", Key: "#"}`,
		}
	}
	s := q.settings(r, q.newName())
	return s.checkConsumer()
}

// Open implements [settle.Source].
func (q *BroadcastQueue) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if err := q.Check(r); err != nil {
		return nil, err
	}
	on, err := q.Broker.consuming.get(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", q.Name(), err)
	}
	name := q.nameOn(on, r)
	c, err := open(ctx, q.settings(r, name))
	if now, _ := q.Broker.consuming.conns.current(); now != on && now != nil {
		// The connection was replaced during open, so the queue may belong to the new one.
		q.mu.Lock()
		q.owner = now
		q.mu.Unlock()
	}
	if isCode(err, amqp.ResourceLocked) {
		q.mu.Lock()
		q.owner = nil
		q.mu.Unlock()
	}
	return c, err
}

// nameOn returns the name of the queue on a connection. Each connection gets a new name, because
// the server keeps the old queue locked until it notices that the old connection is gone.
func (q *BroadcastQueue) nameOn(on *conn, r settle.Registration) string {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.owner != on {
		if q.queue != "" && q.state.everOpened.Load() {
			r.Logger.Warn("rabbit: broadcast queue replaced after reconnect", "hint", "messages published since the connection was lost were missed")
		}
		q.queue = q.newName()
		q.owner = on
	}
	if r.Done != nil && r.Done != q.watched {
		q.watched = r.Done
		q.Broker.start(func() { q.deleteAfter(r.Done) })
	}
	return q.queue
}

// deleteAfter deletes the queue when the subscription ends. It would otherwise fill up for as long
// as the Broker's connection stays open.
func (q *BroadcastQueue) deleteAfter(done <-chan struct{}) {
	select {
	case <-done:
	case <-q.Broker.ctx.Done():
		return
	}
	q.mu.Lock()
	name := q.queue
	on := q.owner
	if q.watched != done { // another Runtime has taken over the source
		on = nil
	}
	if on != nil {
		q.queue = ""
		q.owner = nil
	}
	q.mu.Unlock()
	if on == nil || on.unusable() {
		return
	}
	ctx, cancel := context.WithTimeout(q.Broker.ctx, defaultDeclareWait)
	defer cancel()
	at := &declarer{broker: q.Broker, open: on.channel}
	defer at.close()
	_ = at.do(ctx, func(ch *amqp.Channel) error { // if this fails, the queue ends with the connection
		_, err := ch.QueueDelete(name, false, false, false)
		return err
	})
}

// Depth implements [settle.DepthSource] for this instance's queue. It fails while there is none.
func (q *BroadcastQueue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	d, _, err := q.DetailedDepth(ctx, deadLetter)
	return d, err
}

// DetailedDepth is like Depth, with the further figures that the settle command and the web UI show.
func (q *BroadcastQueue) DetailedDepth(ctx context.Context, deadLetter string) (settle.Depth, backend.DepthDetails, error) {
	q.mu.Lock()
	name := q.queue
	q.mu.Unlock()
	if name == "" {
		return settle.Depth{}, backend.DepthDetails{}, fmt.Errorf("%s: the queue exists only while its subscription runs", q.Name())
	}
	return depth(ctx, q.Broker, name, deadLetter, nil, nil)
}

// DeadLetters implements [deadletter.Source]. A dead letter can be redriven only while the queue
// that it came from exists, or to a queue that the caller names.
func (q *BroadcastQueue) DeadLetters(name string) deadletter.Queue {
	return q.Broker.DeadLetters(name)
}

func (q *BroadcastQueue) prefix() string {
	if len(q.Bindings) == 0 {
		return q.Prefix
	}
	return cmp.Or(q.Prefix, q.Bindings[0].Exchange+".broadcast")
}

// newName returns a name that the server does not reserve: it rejects those that begin with "amq.".
func (q *BroadcastQueue) newName() string {
	prefix := q.prefix()
	if q.Prefix == "" {
		prefix = strings.TrimPrefix(prefix, "amq.")
	}
	return prefix + "." + rand.Text()[:16]
}

func (q *BroadcastQueue) settings(r settle.Registration, name string) settings {
	with := q.Settings
	with.exclusive = true
	return settings{
		broker: q.Broker, queue: name, declare: true, queueSettings: with, bindings: q.Bindings,
		maxHeld: q.MaxHeld, consumerTimeout: q.ConsumerTimeout, state: &q.state, reg: r,
	}
}
