//go:build !basic

package guides_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	wamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settlewatermill"
)

type tolerantMarshaler struct{ wamqp.DefaultMarshaler }

func (m tolerantMarshaler) Unmarshal(d amqp.Delivery) (*message.Message, error) {
	maps.DeleteFunc(d.Headers, func(_ string, value any) bool {
		_, isString := value.(string)
		return !isString
	})
	return m.DefaultMarshaler.Unmarshal(d)
}

func TestWatermill_GuideShowsTheTestedMarshaler(t *testing.T) {
	source, err := os.ReadFile("watermill_move_test.go")
	require.NoError(t, err)
	guide, err := os.ReadFile("../../../docs/from-watermill.md")
	require.NoError(t, err)
	marshaler := regexp.MustCompile(`(?s)type tolerantMarshaler.*?\n}\n`).Find(source)
	require.NotEmpty(t, marshaler)
	assert.Contains(t, string(guide), string(marshaler))
}

// A shipping service moves to settle and back. The producer of its orders and the reader of its
// shipments stay on Watermill's default marshaler. One order fails on settle, so Watermill inherits
// its retry copy.
func TestWatermill_ServiceMovesOverAndBack(t *testing.T) {
	s := newShippingService(t)
	window := make(chan struct{}, 4) // one token per order that is not shipped yet
	var shipped sync.Map
	s.runRouter(s.shipments, wamqp.DefaultMarshaler{}, func(msg *message.Message) ([]*message.Message, error) {
		assert.Equal(t, "for "+msg.UUID, middleware.MessageCorrelationID(msg))
		if _, again := shipped.LoadOrStore(msg.UUID, true); !again {
			<-window
		}
		return nil, nil
	})
	order := func(id string) {
		msg := message.NewMessage(id, nil)
		middleware.SetCorrelationID("for "+id, msg)
		assert.NoError(t, s.publisher.Publish(s.orders, msg))
	}

	stopWatermill := s.runRouter(s.orders, tolerantMarshaler{}, s.ship)
	window <- struct{}{} // for the failing order
	stopOrders := s.background(func(ctx context.Context) error {
		pace := time.Tick(50 * time.Millisecond) // saves CPU while the consumers change
		for i := 0; ; i++ {
			<-pace
			select {
			case window <- struct{}{}:
				order(fmt.Sprint("order-", i))
			case <-ctx.Done():
				return nil
			}
		}
	})
	s.awaitMore(&s.onWatermill, 5, "Watermill alone")

	stopSettle := s.runSettle()
	s.awaitMore(&s.onSettle, 5, "settle alongside Watermill")
	stopWatermill()
	order("failing")
	s.awaitMore(&s.retries, 1, "a retry on settle")
	s.awaitMore(&s.onSettle, 5, "settle alone")

	s.runRouter(s.orders, tolerantMarshaler{}, s.ship)
	s.awaitMore(&s.onWatermill, 5, "Watermill alongside settle")
	stopSettle()
	s.awaitMore(&s.onWatermill, 5, "Watermill alone again")

	stopOrders()
	s.await(func() bool { return len(window) == 0 }, "every order is shipped")
	_, ok := shipped.Load("failing")
	assert.True(t, ok, "Watermill handles the retry copy")
}

// shippingService consumes orders and publishes shipments. Each topic is a fanout exchange with a
// queue of the same name, which Watermill declares.
type shippingService struct {
	t                              *testing.T
	url, orders, shipments         string
	config                         wamqp.Config
	publisher                      message.Publisher
	source                         *rabbit.QuorumQueue
	options                        settle.Options
	middleware                     []message.HandlerMiddleware
	onWatermill, onSettle, retries atomic.Int64
}

func newShippingService(t *testing.T) *shippingService {
	s := &shippingService{t: t, url: services.URL(t, services.Rabbit), orders: "orders." + rand.Text(), shipments: "shipments." + rand.Text()}
	s.middleware = []message.HandlerMiddleware{middleware.CorrelationID, middleware.Timeout(time.Hour)}
	s.source = openRabbit(t, s.url).Jobs(s.orders)
	s.source.Delay = rabbit.DelayLevels{Max: time.Second} // declares fewer wait queues
	// Topology needs these defaults of the app to list all queues.
	s.options = settle.Options{DeadLetter: s.orders + ".dead", MaxCrashes: 3}
	s.options.Backoff = settle.Backoff{Base: time.Second, Max: time.Second}
	s.options.MaxAttempts = 10_000 // the failing order must outlast a slow move
	topology, err := s.source.Topology(s.options)
	require.NoError(t, err)
	topology.Queues = append(topology.Queues, rabbit.Queue{Name: s.shipments})
	topology.Exchanges = append(topology.Exchanges, rabbit.Exchange{Name: s.orders}, rabbit.Exchange{Name: s.shipments})
	removeTopology(t, s.url, topology)

	s.config = wamqp.NewDurablePubSubConfig(s.url, wamqp.GenerateQueueNameTopicName)
	s.config.Publish.ConfirmDelivery = true
	s.publisher, err = wamqp.NewPublisher(s.config, watermill.NopLogger{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.publisher.Close()) })
	return s
}

// ship is the handler on both libraries.
func (s *shippingService) ship(order *message.Message) ([]*message.Message, error) {
	switch d := settlewatermill.Delivery(order); {
	case d == nil:
		s.onWatermill.Add(1)
	case order.UUID == "failing":
		if d.Attempt > 1 {
			s.retries.Add(1)
		}
		return nil, errors.New("warehouse unavailable")
	default:
		s.onSettle.Add(1)
	}
	return []*message.Message{message.NewMessage(order.UUID, nil)}, nil
}

func (s *shippingService) runSettle() (stop func()) {
	publisher := &settlewatermill.Publisher{ForTopic: func(topic string) settle.Publisher {
		return &rabbit.Publisher{Broker: s.source.Broker, Exchange: topic, DropUnroutable: true}
	}}
	a := app.NewWithoutDB(app.Config{})
	a.Consume(s.source, 2, settlewatermill.PublishingHandler(s.shipments, publisher, s.ship, s.middleware...), app.With(s.options))
	return s.background(a.Run)
}

func (s *shippingService) runRouter(topic string, marshaler wamqp.Marshaler, handle message.HandlerFunc) (stop func()) {
	config := s.config
	config.Marshaler = marshaler
	subscriber, err := wamqp.NewSubscriber(config, watermill.NopLogger{})
	require.NoError(s.t, err)
	require.NoError(s.t, subscriber.SubscribeInitialize(topic))
	router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
	require.NoError(s.t, err)
	router.AddMiddleware(s.middleware...)
	router.AddHandler(topic, topic, subscriber, s.shipments, sharedPublisher{s.publisher}, handle)
	return s.background(func(ctx context.Context) error {
		err := router.Run(ctx)
		return errors.Join(err, subscriber.Close())
	})
}

// sharedPublisher stays open when a router stops.
type sharedPublisher struct{ message.Publisher }

func (sharedPublisher) Close() error { return nil }

// background calls run in a goroutine. stop cancels its context and waits for it.
func (s *shippingService) background(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, run(ctx)) })
	stop = func() {
		cancel()
		running.Wait()
	}
	s.t.Cleanup(stop)
	return stop
}

func (s *shippingService) awaitMore(counter *atomic.Int64, more int64, what string) {
	want := counter.Load() + more
	s.await(func() bool { return counter.Load() >= want }, what)
}

func (s *shippingService) await(condition func() bool, what string) {
	require.Eventually(s.t, condition, services.Patience(time.Minute), 10*time.Millisecond, what)
}
