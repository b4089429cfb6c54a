//go:build !basic

// Package telemetry_test tests settleotel with exporters and servers. In that module, these tests
// would add their requirements to every application.
package telemetry_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

var errFlaky = errors.New("the mail server is busy")

// One HTTP request passes through an outbox, RabbitMQ, a retry, a PostgreSQL job and a redriven
// dead letter. A collector must receive a single trace in which each span has the expected parent.
func TestTrace_OneRequestAcrossBackends(t *testing.T) {
	rabbitURL := services.URL(t, services.Rabbit)
	dsn := createSchema(t, services.URL(t, services.Postgres))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	received := newReceiver(t)
	exporter, err := otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(received.URL+"/v1/traces"))
	require.NoError(t, err)
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter))
	w3c := propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})
	tel, err := settleotel.New(settleotel.Config{TracerProvider: provider, Propagator: w3c})
	require.NoError(t, err)

	queue := fmt.Sprintf("settleotel.%d.%d", os.Getpid(), time.Now().UnixNano())
	broker, err := rabbit.New(rabbit.Config{URLs: []string{rabbitURL}, Middleware: tel.Publishing()})
	require.NoError(t, err)
	defer func() { assert.NoError(t, broker.Close(context.Background())) }()
	db, err := postgres.Open(dsn, postgres.Options{Middleware: tel.Publishing()})
	require.NoError(t, err)
	defer db.Close()
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
	require.NoError(t, box.CreateTable(ctx))
	jobs := db.Queue(sqlq.Standard("jobs", "mails"))
	require.NoError(t, jobs.CreateTable(ctx))

	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	tel.Observe(rt)
	orders := &rabbit.ClassicQueue{Broker: broker, Queue: queue, DeclareTopology: true, Settings: rabbit.Queue{Expires: time.Minute}}
	rt.Handle(orders, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 {
			return settle.Retry(errFlaky)
		}
		if err := jobs.Publish(ctx, settle.Message{Body: []byte("job")}); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 3, DeadLetter: settle.NoDeadLetter})
	var deadLettered atomic.Bool
	mails := rt.Handle(jobs, func(context.Context, *settle.Delivery) settle.Outcome {
		if deadLettered.CompareAndSwap(false, true) {
			return settle.DeadLetter(errFlaky)
		}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 3, DeadLetter: "mails.dead"})
	running, stop := context.WithCancel(ctx)
	var ended sync.WaitGroup
	ended.Go(func() { assert.NoError(t, rt.Run(running)) })
	relay := &outbox.Relay{Box: box, Publisher: &rabbit.Publisher{Broker: broker}, Done: outbox.OnConfirm}
	require.Eventually(t, func() bool { return rt.Ready() == nil }, time.Minute, 10*time.Millisecond)
	ended.Go(func() { assert.NoError(t, relay.Run(running)) })

	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, span := provider.Tracer("http").Start(r.Context(), "POST /orders", trace.WithSpanKind(trace.SpanKindServer))
		defer span.End()
		tx, err := db.Pool().Begin(ctx)
		if err == nil {
			err = errors.Join(box.Record(ctx, postgres.Tx(tx), settle.Message{To: queue, Body: []byte("order")}), tx.Commit(ctx))
			box.Wake()
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}))
	defer service.Close()
	response, err := service.Client().Post(service.URL, "", nil)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, http.StatusOK, response.StatusCode)

	dead, err := deadletter.Of(mails)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return mails.Status().Counts.DeadLetter == 1 }, time.Minute, 10*time.Millisecond)
	back, err := deadletter.Redrive(ctx, dead, deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 1, back.Done)
	require.Eventually(t, func() bool { return mails.Status().Counts.Ack == 1 }, time.Minute, 10*time.Millisecond)
	stop()
	ended.Wait()
	require.NoError(t, provider.Shutdown(ctx))

	assert.Equal(t, strings.TrimSpace(`
POST /orders (SERVER)
  send outbox (PRODUCER)
    send orders (PRODUCER)
      process orders (CONSUMER) attempt 1: `+errFlaky.Error()+`
        retry orders (CLIENT)
      process orders (CONSUMER) attempt 2
        send jobs/mails (PRODUCER)
          process jobs/mails (CONSUMER) attempt 1: `+errFlaky.Error()+`
            dead-letter jobs/mails (CLIENT)
          process jobs/mails (CONSUMER) attempt 1
            ack jobs/mails (CLIENT)
        ack orders (CLIENT)`), strings.ReplaceAll(received.tree(t), queue, "orders"))
}

// createSchema creates a schema for one test, and returns a DSN that uses it.
func createSchema(t *testing.T, dsn string) string {
	admin, err := pgxpool.New(context.Background(), dsn)
	require.NoError(t, err)
	t.Cleanup(admin.Close)
	schema := fmt.Sprintf("settleotel_%d_%d", os.Getpid(), time.Now().UnixNano())
	_, err = admin.Exec(context.Background(), "CREATE SCHEMA "+schema)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := admin.Exec(context.Background(), "SET client_min_messages = error; DROP SCHEMA "+schema+" CASCADE")
		assert.NoError(t, err)
	})
	if strings.Contains(dsn, "?") {
		return dsn + "&search_path=" + schema
	}
	return dsn + "?search_path=" + schema
}

// receiver accepts spans over OTLP, like a collector.
type receiver struct {
	*httptest.Server
	mu    sync.Mutex // guards spans
	spans []*otlp.Span
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{}
	r.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		body, err := io.ReadAll(request.Body)
		assert.NoError(t, err)
		var export collector.ExportTraceServiceRequest
		assert.NoError(t, proto.Unmarshal(body, &export))
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, resource := range export.ResourceSpans {
			for _, scope := range resource.ScopeSpans {
				r.spans = append(r.spans, scope.Spans...)
			}
		}
		w.Header().Set("Content-Type", "application/x-protobuf")
	}))
	t.Cleanup(r.Close)
	return r
}

// tree formats all spans as a tree, with siblings in start order. They must belong to one trace.
func (r *receiver) tree(t *testing.T) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	slices.SortFunc(r.spans, func(a, b *otlp.Span) int { return int(a.StartTimeUnixNano) - int(b.StartTimeUnixNano) })
	var lines []string
	var below func(parent, indent string)
	below = func(parent, indent string) {
		for _, s := range r.spans {
			if string(s.ParentSpanId) != parent {
				continue
			}
			assert.Equal(t, r.spans[0].TraceId, s.TraceId, "%s is of another trace", s.Name)
			line := fmt.Sprintf("%s%s (%s)", indent, s.Name, strings.TrimPrefix(s.Kind.String(), "SPAN_KIND_"))
			for _, a := range s.Attributes {
				if a.Key == "settle.attempt" && s.Kind == otlp.Span_SPAN_KIND_CONSUMER {
					line += fmt.Sprint(" attempt ", a.Value.GetIntValue())
				}
			}
			if s.Status.GetCode() == otlp.Status_STATUS_CODE_ERROR {
				line += ": " + s.Status.Message
			}
			lines = append(lines, line)
			below(string(s.SpanId), indent+"  ")
		}
	}
	below("", "")
	assert.Len(t, lines, len(r.spans), "spans without a parent that was received")
	return strings.Join(lines, "\n")
}
