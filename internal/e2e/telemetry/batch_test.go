//go:build !basic

package telemetry_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/codes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/postgres"
)

type tenantKey struct{}

func requireTenant(next settle.PublishFunc) settle.PublishFunc {
	return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
		if ctx.Value(tenantKey{}) == nil {
			return errors.New("no tenant")
		}
		return next(ctx, to, msgs)
	}
}

func TestCompletionJob_IsSentOnceInItsCreatorsTrace(t *testing.T) {
	for name, inner := range map[string][]settle.PublishMiddleware{"alone": nil, "with a required tenant": {requireTenant}} {
		t.Run(name, func(t *testing.T) {
			spans := tracetest.NewInMemoryExporter()
			provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(spans))
			traced, err := settleotel.New(settleotel.Config{TracerProvider: provider})
			require.NoError(t, err)
			metrics := sdkmetric.NewManualReader()
			measured, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(metrics))})
			require.NoError(t, err)
			rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
			traced.Observe(rt)

			db, err := postgres.Open(createSchema(t, services.URL(t, services.Postgres)), postgres.Options{
				Middleware: slices.Concat(traced.Publishing(), measured.Publishing(), inner),
			})
			require.NoError(t, err)
			defer db.Close()
			queue := db.Queue(sqlq.Jobs("jobs", "main"))
			require.NoError(t, queue.CreateTable(t.Context()))
			batches := batch.New(queue, batch.Options{})
			require.NoError(t, batches.CreateTable(t.Context()))

			ctx, request := provider.Tracer("test").Start(context.WithValue(t.Context(), tenantKey{}, "eu"), "request")
			done := job.Define[int]("done")
			b, err := batches.Create(ctx, batch.OnSuccess(done, 1), batch.OnFailure(done, 2))
			require.NoError(t, err)
			require.NoError(t, b.Close(ctx))

			running, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			var handledIn trace.TraceID
			rt.Handle(queue, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
				handledIn = trace.SpanContextFromContext(ctx).TraceID()
				stop()
				return settle.Ack()
			}, settle.Options{})
			rt.Add(batches)
			require.NoError(t, rt.Run(running))
			assert.Equal(t, request.SpanContext().TraceID(), handledIn)

			sends := 0
			for _, span := range spans.GetSpans() {
				if span.SpanKind == trace.SpanKindProducer {
					sends++
					assert.Equal(t, request.SpanContext().SpanID(), span.Parent.SpanID())
					assert.Equal(t, codes.Unset, span.Status.Code)
				}
			}
			assert.Equal(t, 1, sends)
			assert.EqualValues(t, 1, total(t, metrics, "messaging.client.sent.messages"))
		})
	}
}

// total adds up the series of a counter.
func total(t *testing.T, reader sdkmetric.Reader, name string) (sum int64) {
	var collected metricdata.ResourceMetrics
	require.NoError(t, reader.Collect(t.Context(), &collected))
	for _, scope := range collected.ScopeMetrics {
		for _, m := range scope.Metrics {
			if m.Name != name {
				continue
			}
			for _, point := range m.Data.(metricdata.Sum[int64]).DataPoints {
				sum += point.Value
			}
		}
	}
	return sum
}
