package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	wmamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

// json512 is the body of every message: 512 bytes of JSON.
var json512 = []byte(`{"order":1000,"amount":"12.50","note":"` + strings.Repeat("x", 512-41) + `"}`)

const rabbitPrefetch = 256

var rabbitPart = part{name: "rabbit", about: aboutRabbit, comparisons: rabbitComparisons}

// aboutRabbit describes the server from the properties that it sends to clients.
func aboutRabbit(context.Context) (string, error) {
	s, err := findRabbit()
	if err != nil {
		return "", err
	}
	conn, err := amqp.Dial(s.url)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return fmt.Sprintf("RabbitMQ %v, %v", conn.Properties["version"], conn.Properties["platform"]), nil
}

func rabbitComparisons() []comparison {
	s := configuredRabbit
	const kind = "classic"
	return []comparison{
		{
			name: "consume, " + kind, messages: 100000, base: "raw, ack each",
			work: fmt.Sprintf("One worker consumes 512-byte messages from a classic queue, with a prefetch count of %d.", rabbitPrefetch),
			contestants: []contestant{
				{name: "settle", settings: "grouped acks, the default", done: "the ack frame is written", prepare: s.consume(kind, s.settle(kind, false))},
				{name: "settle, ack each", settings: "AckEach", done: "the ack frame is written", prepare: s.consume(kind, s.settle(kind, true))},
				{name: "raw, ack each", settings: "amqp091-go, one loop", done: "the ack frame is written", prepare: s.consume(kind, s.raw(1))},
				{name: "raw, ack every 32", settings: "amqp091-go, one loop, ack with multiple", done: "the ack frame is written", prepare: s.consume(kind, s.raw(32))},
				{name: "watermill-amqp", settings: "NewDurableQueueConfig, the same prefetch count", done: "the ack frame is written", prepare: s.consume(kind, s.watermill)},
			},
		},
		{
			name: "publish", messages: 40000, base: "raw, pipelined confirms",
			work: "Publish persistent 512-byte messages to a classic queue, with confirms.",
			contestants: []contestant{
				{name: "settle", settings: "1,000 messages per call, mandatory, window 512", done: "the server has confirmed and not returned it", prepare: s.publish(s.settlePublisher(1000))},
				{name: "raw, pipelined confirms", settings: "amqp091-go, deferred confirmations, 512 in flight", done: "the server has confirmed it", prepare: s.publish(rawPipelined)},
				{name: "settle, one at a time", settings: "one message per call", done: "the server has confirmed and not returned it", prepare: slower(s.publish(s.settlePublisher(1)), 20)},
				{name: "raw, wait for each", settings: "amqp091-go, waiting for each confirm", done: "the server has confirmed it", prepare: slower(s.publish(rawWaiting), 20)},
			},
		},
		{
			name: "counted retries", messages: 20000, base: "raw",
			work: "Retry each message of a classic queue once: publish a confirmed copy with the attempt count, ack the original, then ack the copy.",
			contestants: []contestant{
				{name: "settle", settings: "MaxAttempts 3, Retry then Ack, 1 worker", done: "the copy is confirmed and not returned, and the ack frame is written", prepare: s.consume("classic", s.settleRetries)},
				{name: "raw", settings: "amqp091-go, deferred confirmations, one loop, up to the prefetch count in flight", done: "the copy is confirmed and the ack frame is written", prepare: s.consume("classic", s.rawRetries)},
			},
		},
	}
}

// rabbitServer is the RabbitMQ server. Each contestant uses a separate queue.
type rabbitServer struct{ url string }

var configuredRabbit = rabbitServer{url: os.Getenv("SETTLE_RABBIT_URL")}

func findRabbit() (rabbitServer, error) {
	s := configuredRabbit
	if s.url == "" {
		return s, noServiceError{"SETTLE_RABBIT_URL names no server"}
	}
	return s, nil
}

var rabbitQueues atomic.Int64

// declare creates a queue, and returns a channel and a function that removes both.
func (s rabbitServer) declare(kind string) (queue string, ch *amqp.Channel, end func(), err error) {
	conn, err := amqp.Dial(s.url)
	if err != nil {
		return "", nil, nil, err
	}
	if ch, err = conn.Channel(); err != nil {
		conn.Close()
		return "", nil, nil, err
	}
	queue = fmt.Sprintf("bench-%d-%d", time.Now().UnixNano(), rabbitQueues.Add(1))
	arguments := amqp.Table{amqp.QueueTypeArg: kind}
	if kind == "quorum" {
		arguments["x-delivery-limit"] = -1
	}
	if _, err = ch.QueueDeclare(queue, true, false, false, false, arguments); err != nil {
		conn.Close()
		return "", nil, nil, err
	}
	declared := time.Now()
	return queue, ch, func() {
		if kind == "quorum" { // deleting it right after its declaration can break a 4.3 node
			time.Sleep(time.Until(declared.Add(time.Second)))
		}
		_, _ = ch.QueueDelete(queue, false, false, false)
		conn.Close()
	}, nil
}

// rabbitSource returns the source for a queue that declare created.
func rabbitSource(b *rabbit.Broker, kind, queue string, ackEach bool) settle.Source {
	if kind == "quorum" {
		return &rabbit.QuorumQueue{Broker: b, Queue: queue, AckEach: ackEach}
	}
	return &rabbit.ClassicQueue{Broker: b, Queue: queue, AckEach: ackEach}
}

// consume prepares a full queue for a contestant that empties it.
func (s rabbitServer) consume(kind string, contestant func(queue string, n int) run) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		queue, ch, end, err := s.declare(kind)
		if err != nil {
			return run{}, err
		}
		if err := rawPipelined(ctx, ch, queue, n); err != nil {
			end()
			return run{}, err
		}
		r := contestant(queue, n)
		r.end = end
		return r, nil
	}
}

// settle consumes with the same server-side prefetch as the other contestants. That is Prefetch, plus
// the same number for held messages.
func (s rabbitServer) settle(kind string, ackEach bool) func(queue string, n int) run {
	return func(queue string, n int) run {
		return s.withBroker(func(b *rabbit.Broker) run {
			return plainRun(n, rabbitSource(b, kind, queue, ackEach), settle.Options{Workers: 1, Prefetch: rabbitPrefetch / 2}, nil)
		})
	}
}

// withBroker returns a run with a new broker, which is closed at the end of the run.
func (s rabbitServer) withBroker(make func(*rabbit.Broker) run) run {
	return run{do: func(ctx context.Context) error {
		b, err := rabbit.New(rabbit.Config{URLs: []string{s.url}, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		err = make(b).do(ctx)
		return errors.Join(err, b.Close(context.WithoutCancel(ctx)))
	}}
}

// raw is a hand-written consumer loop. Each ack covers the given multiple of messages.
func (s rabbitServer) raw(multiple int) func(queue string, n int) run {
	return func(queue string, n int) run {
		return run{do: func(ctx context.Context) error {
			return s.receive(ctx, queue, rabbitPrefetch, func(_ *amqp.Channel, in <-chan amqp.Delivery) error {
				received := startClock(ctx)
				for i := 1; i <= n; i++ {
					d, ok := <-in
					if !ok {
						return errors.New("the channel closed")
					}
					received()
					if i%multiple == 0 || i == n {
						if err := d.Ack(multiple > 1); err != nil {
							return err
						}
					}
				}
				return nil
			})
		}}
	}
}

// receive consumes a queue on a connection of its own.
func (s rabbitServer) receive(_ context.Context, queue string, prefetch int, loop func(*amqp.Channel, <-chan amqp.Delivery) error) error {
	conn, err := amqp.Dial(s.url)
	if err != nil {
		return err
	}
	defer conn.Close()
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	if err := ch.Qos(prefetch, 0, false); err != nil {
		return err
	}
	in, err := ch.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	return loop(ch, in)
}

func (s rabbitServer) watermill(queue string, n int) run {
	return run{do: func(ctx context.Context) error {
		config := wmamqp.NewDurableQueueConfig(s.url)
		config.Consume.Qos.PrefetchCount = rabbitPrefetch
		config.Queue.Arguments = amqp.Table{amqp.QueueTypeArg: "classic"}
		config.TopologyBuilder = &existing{}
		sub, err := wmamqp.NewSubscriber(config, watermill.NopLogger{})
		if err != nil {
			return err
		}
		defer sub.Close()
		in, err := sub.Subscribe(ctx, queue)
		if err != nil {
			return err
		}
		received := startClock(ctx)
		for range n {
			m, ok := <-in
			if !ok {
				return errors.New("the subscription closed")
			}
			received()
			m.Ack()
		}
		return nil
	}}
}

// existing makes Watermill use the queue without declaring it.
type existing struct{ wmamqp.DefaultTopologyBuilder }

func (existing) BuildTopology(*amqp.Channel, wmamqp.BuildTopologyParams, wmamqp.Config, watermill.LoggerAdapter) error {
	return nil
}

// publish prepares an empty queue for a contestant that fills it.
func (s rabbitServer) publish(fill func(ctx context.Context, ch *amqp.Channel, queue string, n int) error) func(context.Context, int) (run, error) {
	return func(_ context.Context, n int) (run, error) {
		queue, ch, end, err := s.declare("classic")
		if err != nil {
			return run{}, err
		}
		return run{do: func(ctx context.Context) error { return fill(ctx, ch, queue, n) }, end: end}, nil
	}
}

func (s rabbitServer) settlePublisher(at int) func(ctx context.Context, ch *amqp.Channel, queue string, n int) error {
	return func(ctx context.Context, _ *amqp.Channel, queue string, n int) error {
		return s.withBroker(func(b *rabbit.Broker) run {
			return run{do: func(ctx context.Context) error {
				p := &rabbit.Publisher{Broker: b, RoutingKey: queue, ContentType: "application/json"}
				batch := make([]settle.Message, at)
				for i := range batch {
					batch[i].Body = json512
				}
				for left := n; left > 0; left -= at {
					if err := p.Publish(ctx, batch[:min(at, left)]...); err != nil {
						return err
					}
				}
				return nil
			}}
		}).do(ctx)
	}
}

var persistent = amqp.Publishing{DeliveryMode: amqp.Persistent, ContentType: "application/json", Body: json512}

const window = 512

func rawPipelined(ctx context.Context, ch *amqp.Channel, queue string, n int) error {
	if err := ch.Confirm(false); err != nil {
		return err
	}
	pending := make(chan *amqp.DeferredConfirmation, window)
	failed := make(chan error, 1)
	go func() {
		defer close(failed)
		for c := range pending {
			ok, err := c.WaitContext(ctx)
			if err == nil && !ok {
				err = errors.New("the server refused a message")
			}
			if err != nil {
				failed <- err
				for range pending {
				}
				return
			}
		}
	}()
	for range n {
		c, err := ch.PublishWithDeferredConfirmWithContext(ctx, "", queue, false, false, persistent)
		if err != nil {
			close(pending)
			return err
		}
		pending <- c
	}
	close(pending)
	return <-failed
}

func rawWaiting(ctx context.Context, ch *amqp.Channel, queue string, n int) error {
	if err := ch.Confirm(false); err != nil {
		return err
	}
	for range n {
		c, err := ch.PublishWithDeferredConfirmWithContext(ctx, "", queue, false, false, persistent)
		if err != nil {
			return err
		}
		if ok, err := c.WaitContext(ctx); err != nil || !ok {
			return errors.Join(err, errors.New("a message was not confirmed"))
		}
	}
	return nil
}

func (s rabbitServer) settleRetries(queue string, n int) run {
	return s.withBroker(func(b *rabbit.Broker) run {
		q := &rabbit.ClassicQueue{Broker: b, Queue: queue}
		o := settle.Options{Workers: 1, Prefetch: rabbitPrefetch, MaxAttempts: 3}
		return handlerRun(n, q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				return settle.Retry(nil)
			}
			return settle.Ack()
		}, o, nil)
	})
}

func (s rabbitServer) rawRetries(queue string, n int) run {
	const header = "x-count"
	type copied struct {
		original amqp.Delivery
		confirm  *amqp.DeferredConfirmation
	}
	return run{do: func(ctx context.Context) error {
		return s.receive(ctx, queue, rabbitPrefetch, func(ch *amqp.Channel, in <-chan amqp.Delivery) error {
			if err := ch.Confirm(false); err != nil {
				return err
			}
			pending := make(chan copied, rabbitPrefetch)
			failed := make(chan error, 1)
			go func() {
				defer close(failed)
				for c := range pending {
					ok, err := c.confirm.WaitContext(ctx)
					if err == nil && ok {
						err = c.original.Ack(false)
					}
					if err != nil || !ok {
						failed <- errors.Join(err, errors.New("a copy was not confirmed"))
						for range pending {
						}
						return
					}
				}
			}()
			for done := 0; done < n; {
				d, ok := <-in
				if !ok {
					return errors.New("the channel closed")
				}
				if d.Headers[header] != nil {
					if err := d.Ack(false); err != nil {
						return err
					}
					done++
					continue
				}
				c, err := ch.PublishWithDeferredConfirmWithContext(ctx, "", queue, true, false, amqp.Publishing{
					DeliveryMode: d.DeliveryMode, ContentType: d.ContentType, Body: d.Body, Headers: amqp.Table{header: int32(1)},
				})
				if err != nil {
					return err
				}
				pending <- copied{d, c}
			}
			close(pending)
			return <-failed
		})
	}}
}
