package pulsar_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/pulsar"
)

// Consume a topic until the process is interrupted, with retries and a dead-letter topic.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	orders := broker.Jobs("orders", "billing")
	rt := &settle.Runtime{}
	rt.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("order %s, attempt %d\n", d.Body, d.Attempt)
		return settle.Ack()
	}, settle.JobOptions(8, orders.DeadLetterName()))
	if err := rt.Run(ctx); err != nil {
		log.Print(err)
	}
}

// New validates the settings without connecting.
func ExampleNew() {
	_, err := pulsar.New(pulsar.Config{URL: "http://localhost:8080"})
	if config, ok := errors.AsType[*settle.ConfigError](err); ok {
		fmt.Println(config.Setting+":", config.Reason)
		fmt.Println(config.Fix)
	}
	// Output:
	// URL: it is an HTTP address, not the broker's binary protocol address
	// use "pulsar://host:6650", or "pulsar+ssl://host:6651" for TLS
}

// Authenticate with a client certificate, and trust a private certificate authority.
func ExampleNew_mutualTLS() {
	ca, err := os.ReadFile("ca.pem")
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	broker, err := pulsar.New(pulsar.Config{
		URL:            "pulsar+ssl://localhost:6651",
		TLS:            &tls.Config{RootCAs: roots},
		Authentication: client.NewAuthenticationTLS("client.pem", "client-key.pem"),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())
}

func ExamplePublisher_Send() {
	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	reminders := &pulsar.Publisher{Broker: broker, Topic: "reminders"}
	err = reminders.Send(ctx, pulsar.Message{
		Message:   settle.Message{Key: "customer-7", Body: []byte(`{"invoice":42}`)},
		DeliverAt: time.Now().Add(24 * time.Hour),
	})
	if err != nil {
		log.Print(err)
	}
}

// Redrive the dead letters whose cause contains "timeout".
func ExampleBroker_DeadLetters() {
	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close(context.Background())

	dead := broker.DeadLetters("orders-dead", "billing")
	result, err := deadletter.Redrive(context.Background(), dead, deadletter.Filter{Cause: "timeout"}, deadletter.Options{})
	fmt.Println(result.Done, "redriven:", err)
}
