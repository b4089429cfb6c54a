package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	wmamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

const (
	rabbitPrefetch  = 256
	defaultPrefetch = 32 // of settle, with presetWorkers
)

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

// rabbitServer is the RabbitMQ server. Each contestant uses a separate queue.
type rabbitServer struct {
	url      string
	prefetch int // of its consumers
}

var configuredRabbit = rabbitServer{url: os.Getenv("SETTLE_RABBIT_URL"), prefetch: rabbitPrefetch}

func findRabbit() (rabbitServer, error) {
	s := configuredRabbit
	if s.url == "" {
		return s, noServiceError{"SETTLE_RABBIT_URL names no server"}
	}
	return s, nil
}

var rabbitQueues atomic.Int64

// declare creates a quorum queue, and returns a channel and a function that removes both.
func (s rabbitServer) declare() (queue string, ch *amqp.Channel, end func(), err error) {
	conn, err := amqp.Dial(s.url)
	if err != nil {
		return "", nil, nil, err
	}
	if ch, err = conn.Channel(); err != nil {
		conn.Close()
		return "", nil, nil, err
	}
	queue = fmt.Sprintf("bench-%d-%d", time.Now().UnixNano(), rabbitQueues.Add(1))
	arguments := amqp.Table{amqp.QueueTypeArg: "quorum", "x-delivery-limit": -1}
	if _, err = ch.QueueDeclare(queue, true, false, false, false, arguments); err != nil {
		conn.Close()
		return "", nil, nil, err
	}
	declared := time.Now()
	return queue, ch, func() {
		time.Sleep(time.Until(declared.Add(time.Second))) // deleting it right after its declaration can break a 4.3 node
		_, _ = ch.QueueDelete(queue, false, false, false)
		conn.Close()
	}, nil
}

// settle consumes with the same server-side prefetch as the other contestants. That is Prefetch, plus
// the same number for held messages.
func (s rabbitServer) settle(queue string, n int) run {
	return s.withBroker(func(b *rabbit.Broker) run {
		return plainRun(n, &rabbit.QuorumQueue{Broker: b, Queue: queue}, settle.Options{Workers: 1, Prefetch: s.prefetch / 2}, nil)
	})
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
			return s.receive(ctx, queue, s.prefetch, func(_ *amqp.Channel, in <-chan amqp.Delivery) error {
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
		config.Consume.Qos.PrefetchCount = s.prefetch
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
