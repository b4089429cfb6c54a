package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
)

// This file creates and deletes broker queues that store their retry delays.

func aboutBrokers(ctx context.Context) (string, error) {
	first, err := aboutRabbit(ctx)
	if err != nil {
		return "", err
	}
	second, err := aboutPulsar(ctx)
	return first + "; " + second, err
}

func (s rabbitServer) waitingQueue(ctx context.Context) (*waitingQueue, error) {
	return s.jobQueue(ctx, waitingOptions, func(b *rabbit.Broker, name string) *rabbit.QuorumQueue {
		return &rabbit.QuorumQueue{Broker: b, Queue: name, DeclareTopology: true, Delay: rabbit.DelayLevels{}}
	})
}

// jobQueue declares everything that a source needs for the given options.
func (s rabbitServer) jobQueue(ctx context.Context, options func(deadLetter string) settle.Options,
	newSource func(b *rabbit.Broker, name string) *rabbit.QuorumQueue,
) (*waitingQueue, error) {
	b, err := rabbit.New(rabbit.Config{URLs: []string{s.url}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	name := fmt.Sprint("bench-waiting-", time.Now().UnixNano())
	source := newSource(b, name)
	q := &waitingQueue{source: source, options: options(name + "-dead"), publisher: &rabbit.Publisher{Broker: b, RoutingKey: name}}
	topology, err := source.Topology(q.options)
	q.end = func() {
		if err := errors.Join(b.Close(context.Background()), s.deleteTopology(topology)); err != nil {
			log.Printf("deleting %s: %v", name, err)
		}
	}
	if err == nil {
		err = b.Declare(ctx, topology)
	}
	if err != nil {
		q.end()
		return nil, err
	}
	return q, nil
}

// deleteTopology deletes the queues and exchanges of t.
func (s rabbitServer) deleteTopology(t rabbit.Topology) error {
	time.Sleep(time.Second) // deleting a quorum queue right after its declaration can break a 4.3 node
	conn, err := amqp.Dial(s.url)
	if err != nil {
		return err
	}
	defer conn.Close()
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	for _, queue := range t.Queues {
		if _, err := ch.QueueDelete(queue.Name, false, false, false); err != nil {
			return err
		}
	}
	for _, exchange := range t.Exchanges {
		if err := ch.ExchangeDelete(exchange.Name, false, false); err != nil {
			return err
		}
	}
	return nil
}

func pulsarWaitingQueue(ctx context.Context) (*waitingQueue, error) {
	s := configuredPulsar
	b, err := s.broker()
	if err != nil {
		return nil, err
	}
	topic, err := s.emptyTopic(ctx)
	if err != nil {
		return nil, errors.Join(err, b.Close(ctx))
	}
	dead := topic + "-dead"
	return &waitingQueue{
		source:    &pulsar.Subscription{Broker: b, Topic: topic, SubscriptionName: pulsarSubscription, DurableDelays: true},
		options:   waitingOptions(dead),
		publisher: &pulsar.Publisher{Broker: b, Topic: topic},
		end: func() {
			b.Close(context.Background())
			s.drop(topic)
			s.drop(dead)
		},
	}, nil
}
