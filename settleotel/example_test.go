package settleotel_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
)

func Example() {
	spans := tracetest.NewInMemoryExporter() // a service would export by OTLP
	tel, err := settleotel.New(settleotel.Config{
		TracerProvider: sdktrace.NewTracerProvider(sdktrace.WithSyncer(spans)),
	})
	if err != nil {
		log.Fatal(err)
	}
	broker := settlemem.Broker{Middleware: tel.Publishing()}
	orders := broker.Queue("orders")

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	tel.Observe(rt) // in an app, set Config.Telemetry instead
	rt.Handle(orders, func(context.Context, *settle.Delivery) settle.Outcome {
		stop()
		return settle.Ack()
	}, settle.Options{})

	if err := orders.Publish(ctx, settle.Message{Body: []byte("42")}); err != nil {
		log.Fatal(err)
	}
	if err := rt.Run(ctx); err != nil {
		log.Fatal(err)
	}
	for _, span := range spans.GetSpans() {
		fmt.Println(span.Name)
	}
	// Output:
	// send orders
	// process orders
	// ack orders
}
