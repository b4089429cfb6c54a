// Command pulsar-retries charges payments from a Shared subscription. A failed payment is retried
// with exponential backoff, and waits in a retry topic, so a restart keeps its delay and its attempt
// count. A payment that cannot be charged moves to a dead-letter topic, with the cause.
//
//	go run ./examples/pulsar-retries
package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/examples/internal/pulsarserver"
	"github.com/settlemq/settle/pulsar"
)

const (
	payments = "settle-example-payments"
	attempts = 3
)

type payment struct {
	ID   int
	Card string
}

func main() { pulsarserver.Main("pulsar-retries", run) }

func run(ctx context.Context, broker *pulsar.Broker, out io.Writer) error {
	a := app.NewWithoutDB(app.Config{})
	source := broker.Jobs(payments, "charging")
	if err := a.Prepare(ctx, source); err != nil { // creates the topic and the subscription
		return err
	}

	publisher := &pulsar.Publisher{Broker: broker, Topic: payments}
	var msgs []settle.Message
	for _, body := range []string{
		`{"ID":1,"Card":"good"}`, `{"ID":2,"Card":"slow"}`, `{"ID":3,"Card":"broken"}`, `{"ID":4,"Card":"stolen"}`, `not json`,
	} {
		id := fmt.Sprint("order ", len(msgs)+1)
		msgs = append(msgs, settle.Message{ID: id, Body: []byte(body)})
	}
	if err := publisher.Publish(ctx, msgs...); err != nil {
		return err
	}

	charging := a.Consume(source, 4, settle.JSON(func(_ context.Context, p payment, d *settle.Delivery) settle.Outcome {
		outcome := charge(p, d.Attempt)
		fmt.Fprintf(out, "payment %d (%s), attempt %d: %s\n", p.ID, p.Card, d.Attempt, said(outcome))
		return outcome
	}), app.With(settle.Options{MaxAttempts: attempts})) // the default retries for about a day
	if err := program.RunUntilFinished(ctx, a, len(msgs)); err != nil {
		return err
	}
	return program.PrintDeadLetters(ctx, charging, out)
}

var (
	errNoAnswer = errors.New("the bank does not answer")
	errStolen   = errors.New("the card is stolen")
)

// charge stands in for the business logic.
func charge(p payment, attempt int) settle.Outcome {
	switch {
	case p.Card == "stolen":
		return settle.DeadLetter(errStolen) // another attempt cannot help
	case p.Card == "broken", p.Card == "slow" && attempt < attempts:
		return settle.Retry(errNoAnswer) // after the app's backoff
	default:
		return settle.Ack()
	}
}

// said describes an outcome.
func said(o settle.Outcome) string {
	if o.Cause() == nil {
		return "charged"
	}
	return o.Cause().Error()
}
