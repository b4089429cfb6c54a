//go:build !basic

package main

import (
	"context"
	"io"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/exampletest"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/settleotel"
)

func TestRun(t *testing.T) {
	brokers := services.URLs(t, services.Kafka)
	out := exampletest.Run(t, func(ctx context.Context, out io.Writer) error { return run(ctx, brokers, out) })
	assert.Regexp(t, `(?s)order 1 of ada, attempt 3: charged.*order 2 of ada, attempt 1: charged`, out)
	assert.Regexp(t, `(?s)order 5 of dan, attempt 3: the bank does not answer.*order 6 of dan, attempt 1: charged`, out)
	assert.Contains(t, out, "order 3 of bob, attempt 1: charged")
	assert.Contains(t, out, "dead letter of cyd after attempt 1: the card is stolen")
	assert.Contains(t, out, "dead letter of dan after attempt 3: the bank does not answer")
}

// This test is here because neither kafka nor settleotel may depend on the other.
func TestTelemetry_TraceCrossesKafka(t *testing.T) {
	brokers := services.URLs(t, services.Kafka)
	topic, remove, err := createTopic(t.Context(), brokers)
	require.NoError(t, err)
	defer remove()
	spans := tracetest.NewInMemoryExporter()
	telemetry, err := settleotel.New(settleotel.Config{TracerProvider: sdktrace.NewTracerProvider(sdktrace.WithSyncer(spans))})
	require.NoError(t, err)
	broker, err := kafka.New(kafka.Config{Brokers: brokers, Middleware: telemetry.Publishing()})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	require.NoError(t, (&kafka.Publisher{Broker: broker, Topic: topic}).Publish(t.Context(), settle.Message{}))

	a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler), Telemetry: telemetry})
	a.Consume(broker.Jobs(topic, topic+"-billing"), 1, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
	require.NoError(t, program.RunUntilFinished(t.Context(), a, 1))

	all := spans.GetSpans()
	require.Len(t, all, 3)
	assert.Equal(t, []string{"send " + topic, "process " + topic, "ack " + topic}, []string{all[0].Name, all[1].Name, all[2].Name})
	assert.Equal(t, all[0].SpanContext.TraceID(), all[1].SpanContext.TraceID())
	assert.Contains(t, all[1].Attributes, attribute.String("messaging.system.name", "kafka"))
	assert.Contains(t, all[1].Attributes, attribute.String("messaging.consumer.group.name", topic+"-billing"))
}
