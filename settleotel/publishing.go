package settleotel

import (
	"context"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/panics"
)

var opSend = semconv.MessagingOperationName("send")

// Publishing returns middleware that traces and counts published messages. Pass it as Middleware in
// rabbit.Config, pulsar.Config or the Options of a database.
//
// Each Publish call is one span, a child of the span in its context. If the context has no span, as
// in the outbox relay, each message with a trace in its headers gets a span in that trace.
func (t *Telemetry) Publishing() []settle.PublishMiddleware {
	return []settle.PublishMiddleware{t.publish}
}

func (t *Telemetry) publish(next settle.PublishFunc) settle.PublishFunc {
	traces, measures := t.enabled()
	if !traces && !measures {
		return next
	}
	return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
		if len(msgs) == 0 {
			return next(ctx, to, msgs)
		}
		if hook.IsDryRun(ctx) { // a batch stores the trace for its completion jobs
			if traces {
				for i := range msgs {
					t.inject(ctx, &msgs[i])
				}
				// The batch would also store the headers of later middleware that reads the span from ctx.
				ctx = trace.ContextWithSpan(ctx, trace.SpanFromContext(ctx))
			}
			return next(ctx, to, msgs)
		}
		p := t.destinations.of(to, settle.ServerFrom(ctx))
		var all sendSpans
		if traces {
			ctx, all = t.startSendSpans(ctx, p, msgs)
		}
		began := time.Now()
		err := next(ctx, to, msgs)
		var errs []error
		if err != nil {
			errs = settle.PublishErrors(err, len(msgs))
		}
		if measures {
			t.recordPublish(ctx, p, len(msgs), time.Since(began), err, errs)
		}
		all.end(err, errs)
		return err
	}
}

// recordPublish records the metrics of one Publish call.
func (t *Telemetry) recordPublish(ctx context.Context, p *place, n int, took time.Duration, err error, errs []error) {
	options := p.sent
	if err != nil {
		options = []metric.RecordOption{p.with(opSend, semconv.MessagingOperationTypeSend, semconv.ErrorTypeKey.String(errorType(err)))}
		for _, err := range errs {
			if err != nil {
				n--
				p.countFailure(err)
			}
		}
	}
	p.published.Add(int64(n))
	t.sendDuration.Record(ctx, took.Seconds(), options...)
}

// sendSpans holds the spans of one Publish call.
type sendSpans struct {
	shared trace.Span   // for the messages without their own span; may be nil
	own    []trace.Span // by message index; the slice and its elements may be nil
}

// startSendSpans starts the spans of the messages and injects them into their headers.
func (t *Telemetry) startSendSpans(ctx context.Context, p *place, msgs []settle.Message) (context.Context, sendSpans) {
	var s sendSpans
	below := ctx
	shared := 0
	if !trace.SpanContextFromContext(ctx).IsValid() {
		for i := range msgs {
			m := &msgs[i]
			parent := t.propagator.Extract(ctx, headerCarrier(m.Headers))
			if !trace.SpanContextFromContext(parent).IsValid() {
				continue
			}
			if s.own == nil {
				s.own = make([]trace.Span, len(msgs))
			}
			parent, s.own[i] = t.sendSpan(parent, p, msgs[i:i+1])
			t.inject(parent, m)
		}
	}
	for i := range msgs {
		if s.own == nil || s.own[i] == nil {
			shared++
		}
	}
	if shared == 0 {
		return ctx, s
	}
	below, s.shared = t.sendSpan(ctx, p, msgs)
	for i := range msgs {
		if s.own == nil || s.own[i] == nil {
			t.inject(below, &msgs[i])
		}
	}
	return below, s
}

func (t *Telemetry) sendSpan(ctx context.Context, p *place, msgs []settle.Message) (context.Context, trace.Span) {
	attrs := append(make([]attribute.KeyValue, 0, 8), semconv.MessagingSystemNameKey.String(p.Broker), opSend, semconv.MessagingOperationTypeSend)
	attrs = p.appendServer(attrs)
	name := p.name
	if len(msgs) == 1 {
		m := &msgs[0]
		to := destination(p.Place, m.To)
		if name == "" && !strings.HasPrefix(to, "amq.") { // the server generates amq.* names
			name = to
		}
		if to != "" {
			attrs = append(attrs, semconv.MessagingDestinationName(to))
		}
		if m.To != "" && p.Exchange != "" {
			attrs = append(attrs, semconv.RabbitMQDestinationRoutingKey(m.To))
		}
		if m.ID != "" {
			attrs = append(attrs, semconv.MessagingMessageID(m.ID))
		}
		if m.Type != "" {
			attrs = append(attrs, typeKey.String(panics.Truncate(m.Type)))
		}
		attrs = append(attrs, semconv.MessagingMessageBodySize(len(m.Body)))
	} else {
		if name != "" {
			attrs = append(attrs, semconv.MessagingDestinationName(name))
		}
		attrs = append(attrs, semconv.MessagingBatchMessageCount(len(msgs)))
	}
	return t.tracer.Start(ctx, spanName("send", name), trace.WithSpanKind(trace.SpanKindProducer), trace.WithAttributes(attrs...))
}

// inject writes the trace context into a copy of the message's headers, which belong to the
// publisher.
func (t *Telemetry) inject(ctx context.Context, m *settle.Message) {
	h := m.Headers.Clone()
	if h == nil {
		h = make(settle.Headers, 2)
	}
	delete(h, "tracestate") // an empty state would not overwrite an older span's
	t.propagator.Inject(ctx, headerCarrier(h))
	if len(h) > 0 {
		m.Headers = h
	}
}

// end ends the spans. errs has the error of each message, or is nil.
func (s *sendSpans) end(err error, errs []error) {
	for i, span := range s.own {
		if span != nil {
			var own error
			if errs != nil {
				own = errs[i]
			}
			endSpan(span, own)
		}
	}
	if s.shared != nil {
		endSpan(s.shared, err)
	}
}

func endSpan(span trace.Span, err error, options ...trace.SpanEndOption) {
	if err != nil {
		span.SetStatus(codes.Error, panics.Truncate(err.Error()))
		span.SetAttributes(semconv.ErrorTypeKey.String(errorType(err)))
	}
	span.End(options...)
}

func spanName(operation, destination string) string {
	if destination == "" {
		return operation
	}
	return operation + " " + destination
}

// headerCarrier adapts message headers to a propagator.
type headerCarrier settle.Headers

// Get implements propagation.TextMapCarrier, as do Set and Keys.
func (h headerCarrier) Get(key string) string { return settle.Headers(h).Get(key) }

func (h headerCarrier) Set(key, value string) { h[key] = value }

func (h headerCarrier) Keys() []string {
	keys := make([]string, 0, len(h))
	for k := range h {
		keys = append(keys, k)
	}
	return keys
}
