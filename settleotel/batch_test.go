package settleotel_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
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
			all := newTraced(t, settleotel.Config{})
			m := newMeasured(t)
			db, err := postgres.Open(createSchema(t, services.URL(t, services.Postgres)), postgres.Options{
				Middleware: slices.Concat(all.Publishing(), m.Publishing(), inner),
			})
			require.NoError(t, err)
			defer db.Close()
			queue := db.Queue(sqlq.Jobs("jobs", "main"))
			require.NoError(t, queue.CreateTable(t.Context()))
			batches := batch.New(queue, batch.Options{})
			require.NoError(t, batches.CreateTable(t.Context()))

			ctx, request := all.tracer.Start(context.WithValue(t.Context(), tenantKey{}, "eu"), "request")
			done := job.Define[int]("done")
			b, err := batches.Create(ctx, batch.OnSuccess(done, 1), batch.OnFailure(done, 2))
			require.NoError(t, err)
			require.NoError(t, b.Close(ctx))

			running, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			var handledIn trace.TraceID
			all.rt.Handle(queue, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
				handledIn = trace.SpanContextFromContext(ctx).TraceID()
				stop()
				return settle.Ack()
			}, settle.Options{})
			all.rt.Add(batches)
			require.NoError(t, all.rt.Run(running))
			assert.Equal(t, request.SpanContext().TraceID(), handledIn)

			sends := 0
			for _, span := range all.spans.GetSpans() {
				if span.SpanKind == trace.SpanKindProducer {
					sends++
					assert.Equal(t, request.SpanContext().SpanID(), span.Parent.SpanID())
					assert.Equal(t, codes.Unset, span.Status.Code)
				}
			}
			assert.Equal(t, 1, sends)
			sent := 0.0
			for series, n := range m.points(t) {
				if strings.HasPrefix(series, "messaging.client.sent.messages ") {
					sent += n
				}
			}
			assert.EqualValues(t, 1, sent)
		})
	}
}
