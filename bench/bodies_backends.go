package main

import (
	"context"
	"errors"
	"sync/atomic"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
)

var bodyBackends = []bodyBackend{
	{"RabbitMQ, classic", rawRabbitBodies, ourRabbitBodies},
	{"PostgreSQL", rawRowBodies, ourRowBodies},
	{"Pulsar", rawPulsarBodies, ourPulsarBodies},
}

// ourBodies returns a run in which a settle.Runtime consumes n bodies.
func ourBodies(n int, source settle.Source, handle func([]byte), end func()) run {
	return handlerRun(n, source, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		handle(d.Body)
		return settle.Ack()
	}, settle.Options{Workers: bodyWorkers, Prefetch: bodyWorkers}, end)
}

// rawBodies calls take n times, in as many loops as there are workers.
func rawBodies(n int, take func() error) error {
	var begun atomic.Int64
	return loop(bodyWorkers, func() (bool, error) {
		if begun.Add(1) > int64(n) {
			return false, nil
		}
		return true, take()
	})
}

func publishBodies(ctx context.Context, to settle.Publisher, n int, body []byte) error {
	for range n {
		if err := to.Publish(ctx, settle.Message{Body: body}); err != nil {
			return err
		}
	}
	return nil
}

// rabbitBodies creates a queue with n bodies.
func rabbitBodies(ctx context.Context, n int, body []byte) (s rabbitServer, queue string, end func(), err error) {
	if s, err = findRabbit(); err != nil {
		return s, "", nil, err
	}
	if queue, _, end, err = s.declare("classic"); err != nil {
		return s, "", nil, err
	}
	return s, queue, end, s.withBroker(func(b *rabbit.Broker) run {
		return run{do: func(ctx context.Context) error {
			return publishBodies(ctx, &rabbit.Publisher{Broker: b, RoutingKey: queue}, n, body)
		}}
	}).do(ctx)
}

func rawRabbitBodies(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error) {
	s, queue, end, err := rabbitBodies(ctx, n, body)
	return run{end: end, do: func(ctx context.Context) error {
		return s.receive(ctx, queue, bodyWorkers, func(_ *amqp.Channel, in <-chan amqp.Delivery) error {
			return rawBodies(n, func() error {
				d, ok := <-in
				if !ok {
					return errors.New("the channel closed")
				}
				handle(d.Body)
				return d.Ack(false)
			})
		})
	}}, err
}

func ourRabbitBodies(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error) {
	s, queue, end, err := rabbitBodies(ctx, n, body)
	r := s.withBroker(func(b *rabbit.Broker) run { return ourBodies(n, rabbitSource(b, "classic", queue, false), handle, nil) })
	r.end = end
	return r, err
}

func rawRowBodies(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error) {
	db, queue, pool, _, err := postgresQueue(ctx, 0, sqlq.RowLock{})
	if err != nil {
		return run{}, err
	}
	defer db.Close()
	take := func(ctx context.Context, tx pgx.Tx) error {
		var id int64
		var got []byte
		err := tx.QueryRow(ctx, "SELECT id, payload FROM bench_jobs WHERE queue = 'bench' AND retry_after <= now() ORDER BY retry_after, id LIMIT 1 FOR UPDATE SKIP LOCKED").Scan(&id, &got)
		if err == nil {
			handle(got)
			_, err = tx.Exec(ctx, "DELETE FROM bench_jobs WHERE id = $1", id)
		}
		return err
	}
	return run{end: pool.Close, do: func(ctx context.Context) error {
		return rawBodies(n, func() error { return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return take(ctx, tx) }) })
	}}, publishBodies(ctx, queue, n, body)
}

func ourRowBodies(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error) {
	filling, queue, pool, _, err := postgresQueue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return run{}, err
	}
	pool.Close()
	defer filling.Close() // its connections keep buffers
	if err := publishBodies(ctx, queue, n, body); err != nil {
		return run{}, err
	}
	db, queue, err := openQueue(sqlq.Lease{}, pool.Config().ConnString())
	return ourBodies(n, queue, handle, func() { db.Close() }), err
}

// pulsarBodies creates a topic with n bodies. It uses chunking if they exceed the broker's size
// limit.
func pulsarBodies(ctx context.Context, n int, body []byte) (s pulsarServer, topic string, err error) {
	if s, err = findPulsar(); err != nil {
		return s, "", err
	}
	if topic, err = s.emptyTopic(ctx); err != nil {
		return s, "", err
	}
	broker, err := s.broker()
	if err != nil {
		return s, "", err
	}
	return s, topic, errors.Join(publishBodies(ctx, &pulsar.Publisher{Broker: broker, Topic: topic, Chunks: true}, n, body), broker.Close(ctx))
}

func rawPulsarBodies(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error) {
	s, topic, err := pulsarBodies(ctx, n, body)
	if err != nil {
		return run{}, err
	}
	c, err := s.client()
	if err != nil {
		return run{}, err
	}
	return run{end: func() {
		c.Close()
		s.drop(topic)
	}, do: func(ctx context.Context) error {
		consumer, err := c.Subscribe(client.ConsumerOptions{
			Topic: topic, SubscriptionName: pulsarSubscription, Type: client.Shared, ReceiverQueueSize: 1, MessageChannel: make(chan client.ConsumerMessage),
		})
		if err != nil {
			return err
		}
		defer consumer.Close()
		return rawBodies(n, func() error {
			m, err := consumer.Receive(ctx)
			if err != nil {
				return err
			}
			handle(m.Payload())
			return consumer.Ack(m)
		})
	}}, nil
}

func ourPulsarBodies(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error) {
	s, topic, err := pulsarBodies(ctx, n, body)
	if err != nil {
		return run{}, err
	}
	broker, err := s.broker()
	if err != nil {
		return run{}, err
	}
	source := &pulsar.Subscription{Broker: broker, Topic: topic, SubscriptionName: pulsarSubscription, ReceiverQueue: 1}
	return ourBodies(n, source, handle, func() {
		broker.Close(context.Background())
		s.drop(topic)
	}), nil
}
