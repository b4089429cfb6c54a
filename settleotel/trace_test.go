package settleotel_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
)

var errFlaky = errors.New("the mail server is busy")

// traced is a Telemetry that records its spans, together with a broker and a runtime that use it.
type traced struct {
	*settleotel.Telemetry
	broker settlemem.Broker
	rt     settle.Runtime
	tracer trace.Tracer
	spans  *tracetest.InMemoryExporter
}

var w3c = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})

func newTraced(t *testing.T, c settleotel.Config) *traced {
	all := &traced{spans: tracetest.NewInMemoryExporter()}
	provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(all.spans))
	c.TracerProvider = provider // the propagator is unset, so W3C is the default
	var err error
	all.Telemetry, err = settleotel.New(c)
	require.NoError(t, err)
	all.tracer = provider.Tracer("test")
	all.broker.Middleware = all.Publishing()
	all.rt.Logger = slog.New(slog.DiscardHandler)
	all.Observe(&all.rt)
	return all
}

// run runs the runtime until the queues are empty.
func (all *traced) run(t *testing.T, queues ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- all.rt.Run(ctx) }()
	for _, name := range queues {
		require.NoError(t, all.broker.Queue(name).WaitEmpty(ctx))
	}
	cancel()
	require.NoError(t, <-ended)
}

// tree returns the names of the spans below root, one per line and indented by depth.
func (all *traced) tree(root trace.SpanContext) string {
	var lines []string
	var below func(parent trace.SpanID, indent string)
	spans := all.spans.GetSpans()
	below = func(parent trace.SpanID, indent string) {
		for _, s := range spans {
			if s.SpanContext.TraceID() == root.TraceID() && s.Parent.SpanID() == parent {
				lines = append(lines, indent+s.Name)
				below(s.SpanContext.SpanID(), indent+"  ")
			}
		}
	}
	below(root.SpanID(), "")
	return strings.Join(lines, "\n")
}

func (all *traced) named(t *testing.T, name string) (found []tracetest.SpanStub) {
	for _, s := range all.spans.GetSpans() {
		if s.Name == name {
			found = append(found, s)
		}
	}
	require.NotEmpty(t, found, "no span is named %q", name)
	return found
}

func attributes(s tracetest.SpanStub) map[string]string {
	all := make(map[string]string)
	for _, a := range s.Attributes {
		all[string(a.Key)] = a.Value.String()
	}
	return all
}

// Retries, and messages that the handler publishes, belong to the trace of the original publish.
func TestTraceOfAMessage(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	orders := all.broker.Queue("orders")
	mails := all.broker.Queue("mails")
	all.rt.Handle(orders, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		assert.Equal(t, "gold", baggage.FromContext(ctx).Member("customer").Value())
		if d.Attempt == 1 {
			return settle.Retry(errFlaky)
		}
		assert.NoError(t, mails.Publish(ctx, settle.Message{Body: []byte("mail")}))
		return settle.Ack()
	}, settle.Options{MaxAttempts: 3, DeadLetter: "dead"})
	all.rt.Handle(mails, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFlaky) }, settle.Options{DeadLetter: "dead"})

	member, err := baggage.NewMember("customer", "gold")
	require.NoError(t, err)
	bag, err := baggage.New(member)
	require.NoError(t, err)
	ctx, request := all.tracer.Start(baggage.ContextWithBaggage(t.Context(), bag), "POST /orders")
	own := settle.Headers{"tenant": "7"}
	require.NoError(t, orders.Publish(ctx, settle.Message{ID: "o-1", Body: []byte("order"), Headers: own}))
	request.End()
	assert.Equal(t, settle.Headers{"tenant": "7"}, own, "the caller's headers stay as they are")
	all.run(t, "orders", "mails")

	assert.Equal(t, strings.TrimSpace(`
send orders
  process orders
    retry orders
  process orders
    send mails
      process mails
        dead-letter mails
    ack orders`), all.tree(request.SpanContext()))

	sent := all.named(t, "send orders")[0]
	assert.Equal(t, trace.SpanKindProducer, sent.SpanKind)
	assert.Equal(t, map[string]string{
		"messaging.system.name": "memory", "messaging.operation.name": "send", "messaging.operation.type": "send",
		"messaging.destination.name": "orders", "messaging.message.id": "o-1", "messaging.message.body.size": "5",
	}, attributes(sent))
	first := all.named(t, "process orders")[0]
	second := all.named(t, "process orders")[1]
	assert.Equal(t, trace.SpanKindConsumer, first.SpanKind)
	assert.Equal(t, map[string]string{
		"messaging.system.name": "memory", "messaging.operation.name": "process", "messaging.operation.type": "process",
		"messaging.destination.name": "orders", "messaging.message.id": "o-1", "messaging.message.body.size": "5",
		"settle.attempt": "1", "settle.outcome": "retry", "error.type": "_OTHER",
	}, attributes(first))
	assert.Equal(t, sdktrace.Status{Code: codes.Error, Description: errFlaky.Error()}, first.Status)
	assert.Equal(t, codes.Unset, second.Status.Code)
	assert.Equal(t, "2", attributes(second)["settle.attempt"])
	settled := all.named(t, "dead-letter mails")[0]
	assert.Equal(t, trace.SpanKindClient, settled.SpanKind)
	assert.Equal(t, codes.Unset, settled.Status.Code, "the settlement itself went well")
	assert.Equal(t, errFlaky.Error(), attributes(settled)["settle.cause"])
	assert.False(t, settled.StartTime.Before(all.named(t, "process mails")[0].EndTime))
}

func TestTrace_RedriveContinuesOriginalTrace(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	jobs := all.broker.Queue("jobs")
	var deadLettered atomic.Bool
	sub := all.rt.Handle(jobs, func(context.Context, *settle.Delivery) settle.Outcome {
		if deadLettered.CompareAndSwap(false, true) {
			return settle.DeadLetter(errFlaky)
		}
		return settle.Ack()
	}, settle.Options{DeadLetter: "dead"})
	ctx, root := all.tracer.Start(t.Context(), "root")
	require.NoError(t, jobs.Publish(ctx, settle.Message{}))
	redrive(t, all, sub)
	assert.Equal(t, strings.TrimSpace(`
send jobs
  process jobs
    dead-letter jobs
  process jobs
    ack jobs`), all.tree(root.SpanContext()))
}

// With Config.Links, each attempt starts a new trace that links to the publish span.
func TestLinks(t *testing.T) {
	all := newTraced(t, settleotel.Config{Links: true})
	queue := all.broker.Queue("q")
	all.rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
	all.run(t, "q")
	sent := all.named(t, "send q")[0]
	processed := all.named(t, "process q")[0]
	settled := all.named(t, "ack q")[0]
	assert.NotEqual(t, sent.SpanContext.TraceID(), processed.SpanContext.TraceID())
	require.Len(t, processed.Links, 1)
	assert.Equal(t, sent.SpanContext.SpanID(), processed.Links[0].SpanContext.SpanID())
	assert.Equal(t, processed.SpanContext.SpanID(), settled.Parent.SpanID())
}

// A batch has one span, which is in its handler's context. That span and the span of each delivery
// link to each other, and each delivery's span stays in the trace of its message.
func TestTraceOfABatch(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	queue := all.broker.Queue("q")
	next := all.broker.Queue("next")
	all.rt.HandleBatch(queue, func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		assert.NoError(t, next.Publish(ctx, settle.Message{}))
		return []settle.Outcome{settle.Ack(), settle.Drop(errFlaky)}
	}, settle.Options{BatchSize: 2, BatchWait: time.Minute})
	for range 2 {
		require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
	}
	all.run(t, "q")
	var batch tracetest.SpanStub
	parts := make(map[trace.SpanID]tracetest.SpanStub)
	for _, s := range all.named(t, "process q") {
		if s.Parent.IsValid() {
			parts[s.SpanContext.SpanID()] = s
		} else {
			batch = s
		}
	}
	require.Len(t, parts, 2)
	require.Len(t, batch.Links, 2)
	assert.Contains(t, batch.Attributes, attribute.Int("messaging.batch.message_count", 2))
	var outcomes []string
	for _, l := range batch.Links {
		part := parts[l.SpanContext.SpanID()]
		outcomes = append(outcomes, attributes(part)["settle.outcome"])
		require.Len(t, part.Links, 1)
		assert.Equal(t, batch.SpanContext.SpanID(), part.Links[0].SpanContext.SpanID())
	}
	assert.Equal(t, []string{"ack", "drop"}, outcomes)
	assert.Equal(t, batch.SpanContext.SpanID(), all.named(t, "send next")[0].Parent.SpanID())
}

// nilError panics in Error if its receiver is nil.
type nilError struct{ text string }

func (e *nilError) Error() string { return e.text }

// A cause whose Error method panics fails only its own delivery, even if the handler has cleared
// the batch slice.
func TestBatch_PanickingCauseFailsOnlyItsDelivery(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	queue := all.broker.Queue("q")
	all.rt.HandleBatch(queue, func(_ context.Context, batch []*settle.Delivery) []settle.Outcome {
		clear(batch)
		var none *nilError
		return []settle.Outcome{settle.Event("archived", nil).Or(settle.Ack()), settle.DeadLetter(none)}
	}, settle.Options{BatchSize: 2, BatchWait: time.Minute, MaxAttempts: 1, DeadLetter: "dead"})
	for range 2 {
		require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
	}
	all.run(t, "q")
	assert.Equal(t, 1, all.broker.Queue("dead").Len())
}

// If the context has no span, as in the outbox relay, each message continues the trace in its
// headers.
func TestPublishingWithoutASpan(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	queue := all.broker.Queue("q")
	var msgs []settle.Message
	var roots []trace.Span
	for range 2 {
		ctx, root := all.tracer.Start(t.Context(), "root")
		m := settle.Message{Headers: settle.Headers{}}
		for key, value := range carried(ctx) {
			m.Headers[key] = value
		}
		msgs = append(msgs, m)
		roots = append(roots, root)
	}
	all.broker.FailPublish = func(_ string, m settle.Message) error {
		if m.ID == "refused" {
			return settle.Permanent(errFlaky)
		}
		return nil
	}
	msgs[1].ID = "refused"
	msgs = append(msgs, settle.Message{}, settle.Message{})
	assert.Error(t, queue.Publish(t.Context(), msgs...))
	for i, root := range roots {
		assert.Equal(t, "send q", all.tree(root.SpanContext()))
		for _, s := range all.named(t, "send q") {
			if s.Parent.SpanID() == root.SpanContext().SpanID() {
				assert.Equal(t, i == 1, s.Status.Code == codes.Error, "each span has the error of its own message")
			}
		}
	}
	assert.Len(t, all.named(t, "send q"), 3, "messages without a trace share one span")
	seen := make(map[string]int)
	for _, m := range queue.Messages() {
		seen[m.Headers.Get("traceparent")]++
	}
	assert.Len(t, seen, 2)
}

func carried(ctx context.Context) propagation.MapCarrier {
	c := propagation.MapCarrier{}
	w3c.Inject(ctx, c)
	return c
}

// Spans are also recorded for a handler that panics, and for a delivery past MaxAttempts.
func TestTrace_CoversPanicAndSkippedHandler(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	queue := all.broker.Queue("q")
	all.rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { panic("oh") }, settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
	ctx, root := all.tracer.Start(t.Context(), "root")
	queue.PublishAttempt(2, settle.Message{ID: "panics", Headers: settle.Headers{"traceparent": carried(ctx).Get("traceparent")}})
	queue.PublishAttempt(3, settle.Message{ID: "past", Headers: settle.Headers{"traceparent": carried(ctx).Get("traceparent")}})
	all.run(t, "q")
	panicked := all.named(t, "process q")
	require.Len(t, panicked, 1)
	assert.Contains(t, panicked[0].Status.Description, "oh")
	assert.Equal(t, "panic", attributes(panicked[0])["error.type"])
	assert.Len(t, all.named(t, "dead-letter q"), 2)
	for _, s := range all.named(t, "dead-letter q") {
		assert.Equal(t, root.SpanContext().TraceID(), s.SpanContext.TraceID())
	}
}

// A log record whose context has a span gets the trace and span IDs.
func TestLogHandler(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	var text strings.Builder
	all.rt.Logger = slog.New(settleotel.LogHandler(slog.NewTextHandler(&text, nil)))
	queue := all.broker.Queue("q")
	all.rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFlaky) }, settle.Options{DeadLetter: "dead"})
	require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
	all.run(t, "q")
	span := all.named(t, "process q")[0].SpanContext
	want := "trace_id=" + span.TraceID().String() + " span_id=" + span.SpanID().String()
	for line := range strings.Lines(text.String()) {
		assert.Equal(t, strings.Contains(line, "dead-lettered"), strings.Contains(line, want), line)
	}
	assert.Contains(t, text.String(), want)
}

// redrive runs the runtime until a message is dead-lettered, redrives it, and waits for its ack.
func redrive(t *testing.T, all *traced, sub *settle.Subscription) {
	dead := all.broker.Queue("dead")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- all.rt.Run(ctx) }()
	require.Eventually(t, func() bool { return dead.Len() == 1 }, time.Minute, time.Millisecond)
	queue, err := deadletter.Of(sub)
	require.NoError(t, err)
	_, err = deadletter.Redrive(ctx, queue, deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return dead.Len() == 0 && sub.Status().Counts.Ack == 1 }, time.Minute, time.Millisecond)
	cancel()
	require.NoError(t, <-ended)
}
