package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"

	client "github.com/apache/pulsar-client-go/pulsar"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
)

var bodiesPart = part{name: "bodies", extras: []extra{{"large bodies", largeBodies}}}

const (
	bodyWorkers = 4
	bodyRounds  = 5
	bodyBytes   = 256 << 20 // of one run
	bodyBar     = 3         // peak heap over workers × body
)

// warehouse is a place that has large bodies: the contestants there empty a new queue of n of them.
type warehouse struct {
	name     string
	sizes    []int
	raw, our func(ctx context.Context, n, size int) (run, error)
}

func warehouses() []warehouse {
	r, p := rabbitServer{}, pulsarServer{}
	return []warehouse{
		{"RabbitMQ, classic", []int{64 << 10, 1 << 20, 16 << 20}, r.rawBodies, r.ourBodies},
		{"PostgreSQL", []int{64 << 10, 1 << 20, 16 << 20}, rawRowBodies, ourRowBodies},
		{"Pulsar", []int{64 << 10, 1 << 20, 4 << 20}, p.rawBodies, p.ourBodies}, // it takes 5 MiB
	}
}

func largeBodies(ctx context.Context, w io.Writer, scale int) error {
	fmt.Fprintf(w, "Take bodies, do nothing with them, acknowledge them: %d workers, and as many unsettled at once; %d MiB a run, %d rounds, raw and settle alternating, medians (lowest to highest). "+
		"The bar for memory is %d times what the workers have in hand.\n\n", bodyWorkers, bodyBytes>>20, bodyRounds, bodyBar)
	rows := [][]string{{"place", "body", "", "MiB/s", "to raw", "peak heap", "over workers × body", ""}}
	for _, h := range warehouses() {
		for _, size := range h.sizes {
			more, err := h.compare(ctx, size, max(bodyBytes/scale/size, bodyWorkers))
			var none noServiceError
			if errors.As(err, &none) {
				rows = append(rows, []string{h.name, none.what, "", "", "", "", "", ""})
				break
			}
			if err != nil {
				return fmt.Errorf("%s: %w", h.name, err)
			}
			rows = append(rows, more...)
		}
	}
	table(w, rows)
	return nil
}

func (h warehouse) compare(ctx context.Context, size, n int) (rows [][]string, err error) {
	var samples [2][]sample
	for range bodyRounds {
		for i, take := range []func(context.Context, int, int) (run, error){h.raw, h.our} {
			s, err := contestant{prepare: func(ctx context.Context, n int) (run, error) { return take(ctx, n, size) }}.measure(ctx, n)
			if err != nil {
				return nil, err
			}
			samples[i] = append(samples[i], s)
		}
	}
	mib := float64(size) / (1 << 20)
	base, _, _ := of(samples[0], func(s sample) float64 { return s.perSecond })
	for i, name := range []string{"raw", "settle"} {
		speed, low, high := of(samples[i], func(s sample) float64 { return s.perSecond })
		peak, _, _ := of(samples[i], func(s sample) float64 { return float64(s.peak) })
		over, bar := peak/float64(bodyWorkers*size), ""
		if name == "settle" {
			bar = verdict(over <= bodyBar)
		}
		rows = append(rows, []string{
			h.name, fmt.Sprintf("%d KiB", size>>10), name, fmt.Sprintf("%.0f (%.0f–%.0f)", speed*mib, low*mib, high*mib), fmt.Sprintf("%.2f", speed/base),
			fmt.Sprintf("%.0f MiB", peak/(1<<20)), fmt.Sprintf("%.1f", over), bar,
		})
	}
	return rows, nil
}

// bodies makes a queue with n large bodies.
func (rabbitServer) bodies(ctx context.Context, n, size int) (s rabbitServer, queue string, end func(), err error) {
	if s, err = findRabbit(); err != nil {
		return s, "", nil, err
	}
	queue, ch, end, err := s.declare("classic")
	if err == nil {
		err = ch.Confirm(false)
	}
	body := make([]byte, size)
	for range n {
		var c *amqp.DeferredConfirmation
		if err == nil {
			c, err = ch.PublishWithDeferredConfirmWithContext(ctx, "", queue, false, false, amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body})
		}
		if err == nil {
			_, err = c.WaitContext(ctx)
		}
	}
	return s, queue, end, err
}

func (s rabbitServer) rawBodies(ctx context.Context, n, size int) (run, error) {
	s, queue, end, err := s.bodies(ctx, n, size)
	return run{end: end, do: func(ctx context.Context) error {
		return s.receive(ctx, queue, bodyWorkers, func(_ *amqp.Channel, in <-chan amqp.Delivery) error {
			for range n {
				d, ok := <-in
				if !ok {
					return errors.New("the channel closed")
				}
				if err := d.Ack(false); err != nil {
					return err
				}
			}
			return nil
		})
	}}, err
}

var inHand = settle.Options{Workers: bodyWorkers, Prefetch: bodyWorkers}

func (s rabbitServer) ourBodies(ctx context.Context, n, size int) (run, error) {
	s, queue, end, err := s.bodies(ctx, n, size)
	r := s.withBroker(func(b *rabbit.Broker) run {
		return plainRun(n, &rabbit.ClassicQueue{Broker: b, Queue: queue}, inHand, nil)
	})
	r.end = end
	return r, err
}

func rawRowBodies(ctx context.Context, n, size int) (run, error) {
	db, queue, pool, count, err := postgresQueue(ctx, 0, sqlq.RowLock{})
	if err != nil {
		return run{}, err
	}
	defer db.Close()
	return takeRows(pool, count, n, bodyWorkers, 1), recordBodies(ctx, queue, n, size)
}

func ourRowBodies(ctx context.Context, n, size int) (run, error) {
	db, queue, pool, _, err := postgresQueue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return run{}, err
	}
	pool.Close()
	return plainRun(n, queue, inHand, func() { db.Close() }), recordBodies(ctx, queue, n, size)
}

func recordBodies(ctx context.Context, to settle.Publisher, n, size int) error {
	body := make([]byte, size)
	for range n {
		if err := to.Publish(ctx, settle.Message{Body: body}); err != nil {
			return err
		}
	}
	return nil
}

// bodies makes a topic with n large bodies.
func (pulsarServer) bodies(ctx context.Context, n, size int) (s pulsarServer, c client.Client, topic string, err error) {
	if s, err = findPulsar(); err != nil {
		return s, nil, "", err
	}
	if c, err = s.client(); err != nil {
		return s, nil, "", err
	}
	if topic, err = s.topic(ctx, c, 0, false); err != nil {
		return s, c, "", err
	}
	producer, err := c.CreateProducer(client.ProducerOptions{Topic: topic, DisableBatching: true})
	if err != nil {
		return s, c, "", err
	}
	defer producer.Close()
	body := make([]byte, size)
	for range n {
		if _, err := producer.Send(ctx, &client.ProducerMessage{Payload: body}); err != nil {
			return s, c, "", err
		}
	}
	return s, c, topic, nil
}

func (s pulsarServer) rawBodies(ctx context.Context, n, size int) (run, error) {
	_, c, topic, err := s.bodies(ctx, n, size)
	if err != nil {
		return run{}, err
	}
	return receiveRaw(c, n, client.ConsumerOptions{
		Topic: topic, SubscriptionName: pulsarSubscription, Type: client.Shared, ReceiverQueueSize: bodyWorkers,
	}), nil
}

func (s pulsarServer) ourBodies(ctx context.Context, n, size int) (run, error) {
	s, c, topic, err := s.bodies(ctx, n, size)
	if err != nil {
		return run{}, err
	}
	c.Close()
	broker, err := pulsar.New(pulsar.Config{URL: s.url, Token: s.token, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return run{}, err
	}
	source := &pulsar.Subscription{Broker: broker, Topic: topic, SubscriptionName: pulsarSubscription}
	return plainRun(n, source, inHand, func() { broker.Close(context.Background()) }), nil
}
