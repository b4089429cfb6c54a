package settle_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
)

type email struct{ To string }

var errBad = errors.New("no such mailbox")

func deliver(_ context.Context, e email) error {
	if e.To == "nobody" {
		return errBad
	}
	return nil
}

// The app gives a queue retries for about a day, a dead-letter queue, a timeout and a crash limit. The
// in-memory broker replaces a real one; for a database, see the example of package app.
func Example() {
	ctx, stop := context.WithCancel(context.Background()) // in a service: signal.NotifyContext
	defer stop()
	var broker settlemem.Broker
	emails := broker.Queue("emails") // on RabbitMQ: broker.Jobs("emails")
	welcome := job.Define[email]("email.welcome")

	a := app.NewWithoutDB(app.Config{})
	a.Consume(emails, 8, a.Router.Handler()) // 8 workers
	welcome.Handle(a.Router, func(ctx context.Context, e email, _ *settle.Delivery) settle.Outcome {
		switch err := deliver(ctx, e); {
		case err == nil:
			fmt.Println("welcome,", e.To)
			return settle.Ack()
		case errors.Is(err, errBad):
			return settle.DeadLetter(err)
		default:
			return settle.Retry(err) // with exponential backoff
		}
	})
	if _, err := welcome.EnqueueMany(ctx, emails, []email{{To: "ann"}, {To: "nobody"}}); err != nil {
		log.Fatal(err)
	}
	go func() {
		_ = emails.WaitEmpty(ctx)
		stop() // ends the example
	}()
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	for _, m := range broker.Queue("emails.dead").Messages() {
		fmt.Printf("dead: %s, because: %s\n", m.Body, m.Headers.Get(settle.HeaderDeadCause))
	}
	// Output:
	// welcome, ann
	// dead: {"To":"nobody"}, because: no such mailbox
}

// A bare Runtime has no attempt limit, dead-letter queue, timeout or crash limit. These options set them
// as the app does.
func Example_withoutTheApp() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	emails := new(settlemem.Broker).Queue("emails")

	options := settle.JobOptions(8, "emails.dead") // 8 workers; 25 attempts in about a day
	options.Timeout = time.Minute
	options.MaxCrashes = 3
	rt := new(settle.Runtime)
	rt.Handle(emails, settle.JSON(func(_ context.Context, e email, _ *settle.Delivery) settle.Outcome {
		fmt.Println("welcome,", e.To)
		stop() // ends the example
		return settle.Ack()
	}), options)
	if err := settle.PublishJSON(ctx, emails, email{To: "ann"}, settle.Message{}); err != nil {
		log.Fatal(err)
	}
	if err := rt.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: welcome, ann
}

// FromError suits handlers that return an error.
func ExampleFromError() {
	handler := settle.FromError(func(context.Context, *settle.Delivery) error {
		return settle.Permanent(errBad)
	}, settle.Backoff{})
	fmt.Println(handler(context.Background(), &settle.Delivery{Attempt: 1}))
	// Output: dead-letter: no such mailbox
}

// A batch handler returns an outcome for each delivery.
func ExampleRuntime_HandleBatch() {
	var broker settlemem.Broker
	queue := broker.Queue("events")
	ctx, stop := context.WithCancel(context.Background())
	_ = queue.Publish(ctx, settle.Message{Body: []byte("a")}, settle.Message{Body: []byte("b")})

	options := settle.JobOptions(1, "events.dead") // HandleBatch does not apply the app's defaults
	options.Timeout = time.Minute
	options.MaxCrashes = 3
	options.BatchSize = 100
	a := app.NewWithoutDB(app.Config{})
	a.Runtime.HandleBatch(queue, func(_ context.Context, batch []*settle.Delivery) []settle.Outcome {
		outcomes := make([]settle.Outcome, len(batch))
		for i, d := range batch {
			fmt.Printf("%s\n", d.Body)
			outcomes[i] = settle.Ack()
		}
		return outcomes
	}, options)
	go func() {
		_ = queue.WaitEmpty(ctx)
		stop()
	}()
	fmt.Println(a.Run(ctx))
	// Output:
	// a
	// b
	// <nil>
}

// Middleware wraps a handler.
func ExampleMiddleware() {
	timed := func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			start := time.Now()
			o := next(ctx, d)
			slog.DebugContext(ctx, "handled", "id", d.ID, "outcome", o.String(), "took", time.Since(start))
			return o
		}
	}
	_ = settle.Options{Middleware: []settle.Middleware{timed}}
}

// This middleware adds a digest header to every message that the broker publishes.
func ExamplePublishMiddleware() {
	sign := func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			for i, m := range msgs {
				h := m.Headers.Clone()
				if h == nil {
					h = make(settle.Headers, 1)
				}
				h["digest"] = fmt.Sprintf("%x", sha256.Sum256(m.Body))[:8]
				msgs[i].Headers = h
			}
			return next(ctx, to, msgs)
		}
	}
	broker := &settlemem.Broker{Middleware: []settle.PublishMiddleware{sign}} // every backend has this setting
	orders := broker.Queue("orders")
	if err := orders.Publish(context.Background(), settle.Message{Body: []byte("order 1")}); err != nil {
		panic(err)
	}
	fmt.Println(orders.Messages()[0].Headers.Get("digest"))
	// Output: f3d6f0d5
}

// Message.Type distinguishes several kinds of messages in one queue.
func ExampleMessage() {
	var broker settlemem.Broker
	queue := broker.Queue("orders")
	a := app.NewWithoutDB(app.Config{})
	a.Consume(queue, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		switch d.Type {
		case "order.created", "order.paid":
			fmt.Println(d.Type, "for", d.CorrelationID)
			return settle.Ack()
		}
		return settle.DeadLetter(fmt.Errorf("no handler for type %q", d.Type))
	})

	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- a.Run(ctx) }()
	_ = settle.PublishJSON(ctx, queue, email{To: "ann"}, settle.Message{Type: "order.created", CorrelationID: "request 7"})
	_ = queue.WaitEmpty(ctx)
	stop()
	<-done
	// Output: order.created for request 7
}

// Prices go stale quickly. With Expires, a consumer that was down skips the old ones.
func ExampleMessage_expires() {
	ctx, stop := context.WithCancel(context.Background())
	var broker settlemem.Broker
	prices := broker.Queue("prices")
	_ = prices.Publish(ctx, settle.Message{Body: []byte("7.10"), Expires: time.Millisecond}, settle.Message{Body: []byte("7.20"), Expires: time.Hour})
	time.Sleep(10 * time.Millisecond) // the consumer is down

	a := app.NewWithoutDB(app.Config{})
	a.Consume(prices, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("%s\n", d.Body)
		return settle.Ack()
	})
	done := make(chan error)
	go func() { done <- a.Run(ctx) }()
	_ = prices.WaitEmpty(ctx)
	stop()
	<-done
	// Output: 7.20
}

// A unique key keeps one pending report per customer, however often it is requested.
func ExampleUnique() {
	ctx := context.Background()
	var broker settlemem.Broker // queue tables and the outbox do the same
	reports := broker.Queue("reports")
	report := settle.Message{Body: []byte("customer 7"), Unique: settle.Unique{Key: "customer-7"}}
	fmt.Println(reports.Publish(ctx, report))
	fmt.Println(reports.Publish(ctx, report), reports.Len())

	report.Unique.Tell = true // report duplicates as ErrDuplicate
	fmt.Println(errors.Is(reports.Publish(ctx, report), settle.ErrDuplicate))
	// Output:
	// <nil>
	// <nil> 1
	// true
}

// This middleware limits the rate per customer. A message over the limit is retried later, so it
// does not block other customers.
func ExampleMiddleware_rateOfAKey() {
	var limits sync.Map
	limited := func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			found, _ := limits.LoadOrStore(d.Key, rate.NewLimiter(5, 1)) // 5 per second, in bursts of 1
			turn := found.(*rate.Limiter).Reserve()
			if wait := turn.Delay(); wait > 0 {
				turn.Cancel() // the redelivery makes a new reservation
				return settle.RetryAfter(wait, errBusy)
			}
			return next(ctx, d)
		}
	}
	_ = settle.Options{Middleware: []settle.Middleware{limited}}
}

var errBusy = errors.New("the customer has had enough for this second")
