package rabbit_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

// Consume a quorum queue with bounded retries and a dead-letter queue, until SIGTERM.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	type order struct{ ID int }
	orders := &rabbit.QuorumQueue{Broker: broker, Queue: "orders", DeclareTopology: true, Delay: rabbit.DelayLevels{}}
	rt := &settle.Runtime{}
	rt.Handle(orders, settle.JSON(func(_ context.Context, o order, _ *settle.Delivery) settle.Outcome {
		fmt.Println("order", o.ID)
		return settle.Ack()
	}), settle.JobOptions(8, "orders.dead"))
	if err := rt.Run(ctx); err != nil {
		log.Print(err)
	}
}

// New rejects a URL in which the password's end is ambiguous, and does not quote it.
func ExampleNew() {
	_, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://app:se#cret@localhost/"}})
	if config, ok := errors.AsType[*settle.ConfigError](err); ok {
		fmt.Println(config.Setting+":", config.Reason)
	}
	// Output: URLs[0]: the URL contains an unescaped #
}

// Log in with an OAuth 2 token, which the Broker refreshes on its open connections.
func ExampleCredentials() {
	var fetchToken func(context.Context) (token string, expires time.Time, err error) // your identity provider
	broker, err := rabbit.New(rabbit.Config{
		URLs: []string{"amqps://rabbit.example.com/shop"},
		Credentials: func(ctx context.Context) (rabbit.Credentials, error) {
			token, expires, err := fetchToken(ctx)
			return rabbit.Credentials{Password: token, Expires: expires}, err
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())
}

// Declare rejects a topology that would lose messages, before it connects.
func ExampleBroker_Declare() {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	err = broker.Declare(context.Background(), rabbit.Topology{
		Exchanges: []rabbit.Exchange{{Name: "shop", Kind: rabbit.Topic}, {Name: "shop.dlx", Kind: rabbit.Fanout}},
		Queues:    []rabbit.Queue{{Name: "orders", DeadLetter: &rabbit.DeadLetterRoute{Exchange: "shop.dlx"}}},
		Bindings:  []rabbit.Binding{{Exchange: "shop", Queue: "orders", Key: "order.#"}},
	})
	if config, ok := errors.AsType[*settle.ConfigError](err); ok {
		fmt.Println(config.Reason)
	}
	// Output: exchange "shop.dlx" has no binding that matches its dead letters, so they would be dropped silently
}

// Every instance of the service receives each price change.
func ExampleBroadcastQueue() {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	prices := &rabbit.BroadcastQueue{Broker: broker, Bindings: []rabbit.Binding{{Exchange: "amq.topic", Key: "price.*"}}}
	rt := &settle.Runtime{}
	rt.Handle(prices, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("evict %s from the cache\n", d.Body)
		return settle.Ack()
	}, settle.Options{})
	if err := rt.Run(context.Background()); err != nil {
		log.Print(err)
	}
}

func ExamplePublisher() {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	shop := &rabbit.Publisher{Broker: broker, Exchange: "shop", ContentType: "application/json"}
	msgs := []settle.Message{
		{To: "order.placed", Body: []byte(`{"id": 1}`)},
		{To: "order.placed", Body: []byte(`{"id": 2}`)},
	}
	for i, err := range settle.PublishErrors(shop.Publish(ctx, msgs...), len(msgs)) {
		if err != nil {
			log.Printf("message %d was not published: %v", i, err)
		}
	}
}

// The reminder reaches its queue in an hour.
func ExamplePublisher_delay() {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	reminders := &rabbit.Publisher{Broker: broker, RoutingKey: "reminders", Delay: rabbit.WaitQueue{PerDelay: true}}
	if err := reminders.Publish(ctx, settle.Message{Body: []byte("order 7 is not paid"), Delay: time.Hour}); err != nil {
		log.Print(err)
	}
}

func ExampleRequester() {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	prices := &rabbit.Requester{Broker: broker, RoutingKey: "prices"}
	response, err := prices.Request(ctx, settle.Message{Body: []byte("apples")})
	fmt.Println(string(response.Body), err)
}

// Answer the requests of a Requester.
func ExampleBroker_Reply() {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	prices := &rabbit.ClassicQueue{Broker: broker, Queue: "prices", DeclareTopology: true}
	rt := &settle.Runtime{}
	rt.Handle(prices, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if err := broker.Reply(ctx, d, settle.Message{Body: []byte("42")}); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 3, DeadLetter: settle.NoDeadLetter}) // the caller times out
	if err := rt.Run(context.Background()); err != nil {
		log.Print(err)
	}
}
