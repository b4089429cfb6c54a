package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"

	"github.com/ThreeDotsLabs/watermill"
	wmamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	client "github.com/apache/pulsar-client-go/pulsar"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
)

// quorumSink declares a quorum queue and returns the raw client's sink for it.
func quorumSink() (queue string, s sink, err error) {
	queue, ch, end, err := configuredRabbit.declare()
	if err != nil {
		return "", sink{}, err
	}
	if err := ch.Confirm(false); err != nil {
		end()
		return "", sink{}, err
	}
	m := amqp.Publishing{DeliveryMode: amqp.Persistent, Type: messageType, Body: payload}
	return queue, sink{
		end: end,
		count: func(context.Context) (int, error) {
			q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
			return q.Messages, err
		},
		send: func(ctx context.Context, n int) (err error) {
			confirms := make([]*amqp.DeferredConfirmation, n)
			for i := range confirms {
				if confirms[i], err = ch.PublishWithDeferredConfirmWithContext(ctx, "", queue, true, false, m); err != nil {
					return err
				}
			}
			for _, c := range confirms {
				if ok, err := c.WaitContext(ctx); !ok {
					return errors.Join(errors.New("a message was not confirmed"), err)
				}
			}
			return nil
		},
	}, nil
}

// replace returns a sink for the same queue with another client, which closeClient closes.
func (s sink) replace(send func(context.Context, int) error, closeClient func()) sink {
	return sink{send: send, count: s.count, end: func() {
		closeClient()
		s.end()
	}}
}

func rawRabbitSink(context.Context) (sink, error) {
	_, s, err := quorumSink()
	return s, err
}

func settleRabbitSink(context.Context) (sink, error) {
	queue, s, err := quorumSink()
	if err != nil {
		return sink{}, err
	}
	b, err := rabbit.New(rabbit.Config{URLs: []string{configuredRabbit.url}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		s.end()
		return sink{}, err
	}
	return s.replace(sendTo(&rabbit.Publisher{Broker: b, RoutingKey: queue}), func() { b.Close(context.Background()) }), nil
}

func watermillRabbitSink(context.Context) (sink, error) {
	const channels = 64
	queue, s, err := quorumSink()
	if err != nil {
		return sink{}, err
	}
	config := wmamqp.NewDurableQueueConfig(configuredRabbit.url)
	config.Publish.ConfirmDelivery = true
	config.Publish.Mandatory = true
	config.Publish.ChannelPoolSize = channels
	p, err := wmamqp.NewPublisher(config, watermill.NopLogger{})
	if err != nil {
		s.end()
		return sink{}, err
	}
	channel := sink{send: func(_ context.Context, n int) error { return p.Publish(queue, watermillMessages(n)...) }}
	return s.replace(func(ctx context.Context, n int) error { return channel.publish(ctx, n, channels, 1) }, func() { p.Close() }), nil
}

// topicStats is the part of a topic's statistics that the checks read.
type topicStats struct {
	MsgInCounter  int
	Subscriptions map[string]struct{ MsgBacklog int }
}

// stat returns a counter that reads a topic's statistics.
func (s pulsarServer) stat(topic string, pick func(topicStats) int) counter {
	return func(ctx context.Context) (int, error) {
		var stats topicStats
		text, err := s.ask(ctx, http.MethodGet, "persistent/public/default/"+topic+"/stats?getPreciseBacklog=true")
		if err == nil {
			err = json.Unmarshal(text, &stats)
		}
		return pick(stats), err
	}
}

// topicSink creates a topic with a subscription, and returns a sink that lacks a client.
func topicSink(ctx context.Context) (topic string, s sink, err error) {
	server := configuredPulsar
	topic, err = server.emptyTopic(ctx)
	return topic, sink{count: server.stat(topic, func(s topicStats) int { return s.MsgInCounter }), end: func() { server.drop(topic) }}, err
}

func settlePulsarSink(ctx context.Context) (sink, error) { return settlePulsarBatches(ctx, 1000) }

// settlePulsarBatches returns the sink of a publisher with the given Batch.
func settlePulsarBatches(ctx context.Context, batch int) (sink, error) {
	topic, s, err := topicSink(ctx)
	if err != nil {
		return sink{}, err
	}
	b, err := configuredPulsar.broker()
	if err != nil {
		return sink{}, err
	}
	return s.replace(sendTo(&pulsar.Publisher{Broker: b, Topic: topic, Batch: batch}), func() { b.Close(context.Background()) }), nil
}

func rawPulsarSink(ctx context.Context) (sink, error) {
	_, s, err := rawPulsarTopic(ctx, client.ProducerOptions{})
	return s, err
}

// rawPulsarTopic creates a topic, and returns the raw client's sink for it.
func rawPulsarTopic(ctx context.Context, options client.ProducerOptions) (string, sink, error) {
	topic, s, err := topicSink(ctx)
	if err != nil {
		return "", sink{}, err
	}
	c, err := configuredPulsar.client()
	if err != nil {
		return "", sink{}, err
	}
	options.Topic = topic
	producer, err := c.CreateProducer(options)
	if err != nil {
		c.Close()
		return "", sink{}, err
	}
	properties := map[string]string{settle.HeaderType: messageType}
	return topic, s.replace(func(ctx context.Context, n int) error {
		if n == 1 {
			_, err := producer.Send(ctx, &client.ProducerMessage{Payload: payload, Properties: properties})
			return err
		}
		results := make(chan error, n)
		for range n {
			producer.SendAsync(ctx, &client.ProducerMessage{Payload: payload, Properties: properties},
				func(_ client.MessageID, _ *client.ProducerMessage, err error) { results <- err })
		}
		err := producer.FlushWithCtx(ctx)
		for i := 0; i < n && err == nil; i++ {
			err = <-results
		}
		return err
	}, func() {
		producer.Close()
		c.Close()
	}), nil
}
