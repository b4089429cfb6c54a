// Command kafka-orders charges orders from a topic with two partitions, on eight workers. The orders
// of one customer stay in order, also while one of them waits for a retry. Other customers do not
// wait. An order that cannot be charged moves to a dead-letter topic, with the cause.
//
//	go run ./examples/kafka-orders
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/kafka"
)

type order struct {
	ID       int
	Customer string
	Card     string
}

var orders = []order{{1, "ada", "slow"}, {2, "ada", "good"}, {3, "bob", "good"}, {4, "cyd", "stolen"}, {5, "dan", "broken"}, {6, "dan", "good"}}

func main() {
	brokers := flag.String("brokers", cmp.Or(os.Getenv("SETTLE_KAFKA_ADDR"), "localhost:9092"), "bootstrap servers, separated by commas")
	const absent = "cannot connect to Kafka at %v; start one with `docker run -d -p 9092:9092 apache/kafka:4.4.0`, or set -brokers"
	program.Main("kafka-orders", absent, func(ctx context.Context, out io.Writer) error {
		return run(ctx, strings.Split(*brokers, ","), out)
	})
}

func run(ctx context.Context, brokers []string, out io.Writer) error {
	broker, err := kafka.New(kafka.Config{Brokers: brokers})
	if err != nil {
		return err
	}
	defer broker.Close(context.WithoutCancel(ctx))
	topic, remove, err := createTopic(ctx, brokers)
	if err != nil {
		return err
	}
	defer remove()

	publisher := &kafka.Publisher{Broker: broker, Topic: topic}
	for _, o := range orders {
		if err := settle.PublishJSON(ctx, publisher, o, settle.Message{ID: fmt.Sprint("order-", o.ID), Key: o.Customer}); err != nil {
			return err
		}
	}

	billing := broker.Jobs(topic, topic+"-billing")
	billing.OrderByKey = true
	billing.RetryTopic = "" // an ordered record waits in its partition
	a := app.NewWithoutDB(app.Config{})
	a.Consume(billing, 8, settle.JSON(func(_ context.Context, o order, d *settle.Delivery) settle.Outcome {
		outcome := charge(o, d.Attempt)
		fmt.Fprintf(out, "order %d of %s, attempt %d: %v\n", o.ID, o.Customer, d.Attempt, cmp.Or[any](outcome.Cause(), "charged"))
		return outcome
	}), app.With(settle.Options{MaxAttempts: 3})) // the default retries for about a day
	if err := program.RunUntilFinished(ctx, a, len(orders)); err != nil {
		return err
	}

	letters, _, err := deadletter.List(ctx, broker.DeadLetters(billing.DeadLetterName()), deadletter.Query{})
	for _, l := range letters {
		fmt.Fprintf(out, "dead letter of %s after attempt %d: %s\n", l.Message.Key, l.Attempts, l.Cause)
	}
	return err
}

// charge stands in for the business logic.
func charge(o order, attempt int) settle.Outcome {
	switch {
	case o.Card == "stolen":
		return settle.DeadLetter(errors.New("the card is stolen")) // another attempt cannot help
	case o.Card == "broken", o.Card == "slow" && attempt < 3:
		return settle.RetryAfter(300*time.Millisecond, errors.New("the bank does not answer"))
	}
	return settle.Ack()
}

// createTopic creates a temporary topic. remove deletes it, and the topics that settle derives from it.
func createTopic(ctx context.Context, brokers []string) (topic string, remove func(), err error) {
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(brokers...), kgo.MetadataMinAge(100*time.Millisecond))
	if err != nil {
		return "", nil, err
	}
	topic = "settle-example-orders-" + rand.Text()[:6]
	remove = func() {
		defer admin.Close()
		ctx := context.WithoutCancel(ctx)
		all, _ := admin.ListTopics(ctx) // a leftover topic does no harm
		own := slices.DeleteFunc(all.Names(), func(name string) bool { return !strings.HasPrefix(name, topic) })
		_, _ = admin.DeleteTopics(ctx, own...)
	}
	created, err := admin.CreateTopics(ctx, 2, -1, nil, topic)
	for err = cmp.Or(err, created.Error()); err == nil; err = ctx.Err() { // brokers learn of a new topic with a delay
		if ends, err := admin.ListEndOffsets(ctx, topic); err == nil && ends.Error() == nil {
			return topic, remove, nil
		}
		time.Sleep(100 * time.Millisecond)
	}
	remove()
	return "", nil, err
}
