package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
)

// pulsarPrefetch is the receiver queue of every contestant, and the client's default.
const pulsarPrefetch = 1000

// pulsarUnsettled is the number of messages, in addition to the receiver queue, that may wait for the
// response to their ack.
const pulsarUnsettled = 4000

// aboutPulsar reads the server's version from the admin API.
func aboutPulsar(ctx context.Context) (string, error) {
	s, err := findPulsar()
	if err != nil || s.admin == "" {
		return "", err
	}
	text, err := s.ask(ctx, http.MethodGet, "brokers/version")
	return "Pulsar " + strings.TrimSpace(string(text)) + ", standalone, journalSyncData false", err
}

type pulsarServer struct{ url, token, admin string }

// ask sends a request to the admin API.
func (s pulsarServer) ask(ctx context.Context, method, path string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, s.admin+"/admin/v2/"+path, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+s.token)
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	if answer.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s: %s", path, answer.Status)
	}
	return io.ReadAll(answer.Body)
}

var configuredPulsar = pulsarServer{url: os.Getenv("SETTLE_PULSAR_URL"), token: os.Getenv("SETTLE_PULSAR_TOKEN"), admin: os.Getenv("SETTLE_PULSAR_ADMIN_URL")}

func findPulsar() (pulsarServer, error) {
	s := configuredPulsar
	if s.url == "" {
		return s, noServiceError{"SETTLE_PULSAR_URL names no server"}
	}
	return s, nil
}

var quietPulsar = log.NewLoggerWithSlog(slog.New(slog.DiscardHandler))

func (s pulsarServer) client() (client.Client, error) {
	return client.NewClient(client.ClientOptions{URL: s.url, Authentication: client.NewAuthenticationToken(s.token), Logger: quietPulsar})
}

func (s pulsarServer) broker() (*pulsar.Broker, error) {
	return pulsar.New(pulsar.Config{URL: s.url, Token: s.token, Logger: slog.New(slog.DiscardHandler)})
}

const pulsarSubscription = "bench"

func pulsarSource(b *pulsar.Broker, topic string) settle.Source {
	return &pulsar.Subscription{Broker: b, Topic: topic, SubscriptionName: pulsarSubscription}
}

// drop deletes a topic, so that it does not load the broker during later measurements.
func (s pulsarServer) drop(topic string) {
	_, _ = s.ask(context.Background(), http.MethodDelete, "persistent/public/default/"+topic+"?force=true")
}

// emptyTopic creates a topic with a subscription.
func (s pulsarServer) emptyTopic(ctx context.Context) (string, error) {
	c, err := s.client()
	if err != nil {
		return "", err
	}
	defer c.Close()
	return s.topic(ctx, c, 0, false)
}

var pulsarTopics atomic.Int64

// topic creates a topic with a subscription that has n messages.
func (s pulsarServer) topic(ctx context.Context, c client.Client, n int, batched bool) (string, error) {
	name := fmt.Sprintf("bench-%d-%d", time.Now().UnixNano(), pulsarTopics.Add(1))
	sub, err := c.Subscribe(client.ConsumerOptions{Topic: name, SubscriptionName: pulsarSubscription, Type: client.Shared})
	if err != nil {
		return "", err
	}
	sub.Close()
	producer, err := c.CreateProducer(client.ProducerOptions{Topic: name, DisableBatching: !batched, MaxPendingMessages: 10000, SendTimeout: -1})
	if err != nil {
		return "", err
	}
	defer producer.Close()
	var failed atomic.Pointer[error]
	for range n {
		producer.SendAsync(ctx, &client.ProducerMessage{Payload: payload}, func(_ client.MessageID, _ *client.ProducerMessage, err error) {
			if err != nil {
				failed.Store(&err)
			}
		})
	}
	if err := producer.FlushWithCtx(ctx); err != nil {
		return "", err
	}
	if err := failed.Load(); err != nil {
		return "", *err
	}
	return name, nil
}

// consume prepares a full topic for a contestant that empties it.
func (s pulsarServer) consume(batched bool, contestant func(topic string, n int) (run, error)) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		c, err := s.client()
		if err != nil {
			return run{}, err
		}
		defer c.Close()
		topic, err := s.topic(ctx, c, n, batched)
		if err != nil {
			return run{}, err
		}
		r, err := contestant(topic, n)
		end := r.end
		r.end = func() {
			end()
			s.drop(topic)
		}
		return r, err
	}
}

func (s pulsarServer) settle(workers int) func(string, int) (run, error) {
	return func(topic string, n int) (run, error) {
		broker, err := s.broker()
		if err != nil {
			return run{}, err
		}
		source := pulsarSource(broker, topic)
		return plainRun(n, source, settle.Options{Workers: workers, Prefetch: pulsarUnsettled}, func() { broker.Close(context.Background()) }), nil
	}
}

func (s pulsarServer) raw(confirmed bool) func(string, int) (run, error) {
	return func(topic string, n int) (run, error) {
		c, err := s.client()
		if err != nil {
			return run{}, err
		}
		return receiveRaw(c, n, client.ConsumerOptions{
			Topic: topic, SubscriptionName: pulsarSubscription, Type: client.Shared, AckWithResponse: confirmed, ReceiverQueueSize: pulsarPrefetch,
		}), nil
	}
}

// receiveRaw returns a run in which the raw client receives and acks n messages. The run closes c.
func receiveRaw(c client.Client, n int, options client.ConsumerOptions) run {
	return run{end: c.Close, do: func(ctx context.Context) error {
		consumer, err := c.Subscribe(options)
		if err != nil {
			return err
		}
		defer consumer.Close()
		received := startClock(ctx)
		for range n {
			m, err := consumer.Receive(ctx)
			if err != nil {
				return err
			}
			received()
			if err := consumer.Ack(m); err != nil {
				return err
			}
		}
		return nil
	}}
}
