package settleotel

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/job"
)

// Attributes of spans and metrics that the semantic conventions do not define.
const (
	attemptKey = attribute.Key("settle.attempt") // the number of the delivery, 1 for the first
	outcomeKey = attribute.Key("settle.outcome") // ack, drop, retry, snooze, dead-letter, release or a custom event
	typeKey    = attribute.Key("settle.type")    // Message.Type; in metrics, only the names of job.Define
	causeKey   = attribute.Key("settle.cause")   // the text of the outcome's cause; only on spans
	delayKey   = attribute.Key("settle.delay")   // seconds until the message is redelivered
)

var opProcess = semconv.MessagingOperationName("process")

// observer implements settle.Observer for one runtime.
type observer struct {
	*Telemetry
	rt *settle.Runtime
}

// processSpan is the span of one handler call. The delivery's context carries it until settlement.
type processSpan struct {
	tracer trace.Tracer // for the steps of the handler
	span   trace.Span
	began  time.Time
	took   atomic.Int64 // the span's duration; 0 until it has ended
}

type processSpanKey struct{}

func processSpanOf(ctx context.Context) *processSpan {
	h, _ := ctx.Value(processSpanKey{}).(*processSpan)
	return h
}

// Idle implements settle.IdleObserver. Without an SDK, there is nothing to record.
func (t observer) Idle() bool {
	// Run is starting. Registering the queues in Handle order gives the same queues their own
	// series in every process.
	for _, s := range t.rt.Subscriptions() {
		t.queues.of(s.Status().Place, s.Server())
	}
	traces, measures := t.enabled()
	return !traces && !measures
}

// Received implements settle.Observer. It starts the process span.
func (t observer) Received(ctx context.Context, d *settle.Delivery) context.Context {
	traces, measures := t.enabled()
	if !traces && !measures {
		return ctx
	}
	p := t.queues.of(d.Place(), d.Server())
	if traces {
		ctx = t.startProcessSpan(ctx, p, d)
	}
	if measures {
		p = p.series
		p.received.Add(1)
		if d.Attempt <= 1 && d.Snoozes == 0 && d.Crashes == 0 && !d.Published.IsZero() && p.samplesLag(d.Published) {
			// The lag of later attempts would include a retry delay.
			t.lag.Record(ctx, max(time.Since(d.Published), 0).Seconds(), p.waited...)
		}
	}
	return ctx
}

// startProcessSpan starts the process span of a delivery and returns a context that carries it.
func (t observer) startProcessSpan(ctx context.Context, p *place, d *settle.Delivery) context.Context {
	h := &processSpan{tracer: t.tracer, began: time.Now()}
	ctx = t.propagator.Extract(ctx, headerCarrier(d.Headers))
	options := []trace.SpanStartOption{
		trace.WithSpanKind(trace.SpanKindConsumer), trace.WithTimestamp(h.began),
		trace.WithAttributes(p.describe(d, opProcess, semconv.MessagingOperationTypeProcess)...),
	}
	if t.links {
		options = append(options, trace.WithNewRoot(), trace.WithLinks(trace.LinkFromContext(ctx)))
	}
	ctx, h.span = t.tracer.Start(ctx, spanName("process", p.name), options...)
	return hook.WithStepTracer(context.WithValue(ctx, processSpanKey{}, h), h)
}

// rabbitDelivery is the Native of a delivery from package rabbit, which this package does not link.
type rabbitDelivery interface {
	RabbitMQRouting() (routingKey string, deliveryTag uint64)
}

// describe returns the attributes of a span about one delivery.
func (p *place) describe(d *settle.Delivery, more ...attribute.KeyValue) []attribute.KeyValue {
	attrs := append(make([]attribute.KeyValue, 0, len(p.labels)+len(more)+7), p.labels...)
	attrs = append(append(attrs, more...), semconv.MessagingMessageBodySize(len(d.Body)))
	if d.ID != "" {
		attrs = append(attrs, semconv.MessagingMessageID(d.ID))
	}
	if d.Attempt > 0 {
		attrs = append(attrs, attemptKey.Int(d.Attempt))
	}
	if d.Type != "" {
		attrs = append(attrs, typeKey.String(panics.Truncate(d.Type)))
	}
	if r, ok := d.Native.(rabbitDelivery); ok {
		key, tag := r.RabbitMQRouting()
		attrs = append(attrs, semconv.RabbitMQMessageDeliveryTag(int(tag)))
		if key != "" {
			attrs = append(attrs, semconv.RabbitMQDestinationRoutingKey(key))
		}
	}
	return attrs
}

// handler is middleware that ends the process span when the handler returns, because the settlement
// may come much later.
func (t *Telemetry) handler(next settle.Handler) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		o := next(ctx, d)
		if t.tracing.Load() {
			processSpanOf(ctx).endWithOutcome(o, d)
		}
		return o
	}
}

// batchHandler is middleware that gives a batch its own span, with links to and from the spans of its
// deliveries.
func (t *Telemetry) batchHandler(next settle.BatchHandler) settle.BatchHandler {
	return func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		if !t.tracing.Load() {
			return next(ctx, batch)
		}
		links := make([]trace.Link, 0, len(batch))
		all := make([]*processSpan, len(batch))
		for i, d := range batch {
			if all[i] = processSpanOf(d.Context()); all[i] != nil {
				links = append(links, trace.Link{SpanContext: all[i].span.SpanContext()})
			}
		}
		own := slices.Clone(batch) // the handler may modify its slice
		p := t.queues.of(batch[0].Place(), batch[0].Server())
		attrs := append(p.labels[:len(p.labels):len(p.labels)], opProcess, semconv.MessagingOperationTypeProcess, semconv.MessagingBatchMessageCount(len(batch)))
		ctx, span := t.tracer.Start(ctx, spanName("process", p.name), trace.WithSpanKind(trace.SpanKindConsumer), trace.WithLinks(links...), trace.WithAttributes(attrs...))
		defer span.End()
		for _, h := range all {
			if h != nil {
				h.span.AddLink(trace.Link{SpanContext: span.SpanContext()})
			}
		}
		outcomes := next(ctx, batch)
		if len(outcomes) == len(own) {
			for i, o := range outcomes {
				all[i].endWithOutcome(o, own[i])
			}
		}
		return outcomes
	}
}

// endWithOutcome ends the span with the handler's outcome, before the attempt limit is applied. If
// the outcome panics, as a nil pointer in its cause may, the span stays open and the runtime reports
// the panic at settlement.
func (h *processSpan) endWithOutcome(o settle.Outcome, d *settle.Delivery) {
	defer func() { _ = recover() }()
	o = o.At(d)
	if cause := o.Cause(); cause != nil {
		_ = cause.Error()
	}
	h.end(settle.Verdict{Action: o.Action(), Cause: o.Cause(), Event: o.Event()}, 0)
}

// end ends the span with a verdict, after the duration took, or now if took is 0. Only the first call
// has an effect. h may be nil.
func (h *processSpan) end(v settle.Verdict, took time.Duration) {
	if took == 0 && h != nil {
		took = time.Since(h.began)
	}
	if h == nil || !h.took.CompareAndSwap(0, int64(max(took, 1))) {
		return
	}
	h.span.SetAttributes(outcomeKey.String(v.String()))
	failed := v.Action == settle.ActionRetry || v.Action == settle.ActionDeadLetter
	cause := v.Cause
	switch {
	case failed && cause == nil:
		cause = errNoCause
	case !failed && cause != nil:
		h.span.SetAttributes(causeKey.String(panics.Truncate(cause.Error())))
		cause = nil
	}
	endSpan(h.span, cause, trace.WithTimestamp(h.ended()))
}

// errNoCause stands in for the cause of a failure whose handler gave none.
var errNoCause = errors.New("the handler gave no cause")

func (h *processSpan) ended() time.Time { return h.began.Add(time.Duration(h.took.Load())) }

// Settled implements settle.Observer.
func (t observer) Settled(ctx context.Context, s settle.Settled) {
	traces := t.tracing.Load()
	measures := t.measuring.Load()
	if !traces && !measures {
		return
	}
	p := t.queues.of(s.Delivery.Place(), s.Delivery.Server())
	if !traces {
		ctx = context.Background() // an exemplar would make the runtime build its lazy context
	}
	if s.Delivery.Crashes > 0 && s.Err == nil && errors.Is(s.Verdict.Cause, settle.ErrCrashed) {
		t.crashed.Add(ctx, 1, p.series.with())
	}
	if measures && s.Duration > 0 {
		options := p.series.processed
		v := s.Verdict
		if v.Action == settle.ActionRetry || v.Action == settle.ActionDeadLetter {
			options = []metric.RecordOption{p.series.with(opProcess, semconv.ErrorTypeKey.String(errorType(v.Cause)))}
		}
		t.processed.Record(ctx, s.Duration.Seconds(), options...)
		if name := s.Delivery.Type; name != "" && job.Defined(name) {
			t.jobs.Record(ctx, s.Duration.Seconds(), p.series.jobOptions(name, v.Action)...)
		}
	}
	if traces {
		t.recordSettleSpan(ctx, p, s)
	}
}

// jobSeries identifies one series of settle.job.duration within a queue.
type jobSeries struct {
	name   string
	action settle.Action
}

// jobOptions returns the cached attributes of a job type and an outcome.
func (p *place) jobOptions(name string, action settle.Action) []metric.RecordOption {
	key := jobSeries{name, action}
	p.mu.Lock()
	defer p.mu.Unlock()
	options, ok := p.jobs[key]
	if !ok {
		if p.jobs == nil {
			p.jobs = make(map[jobSeries][]metric.RecordOption)
		}
		options = []metric.RecordOption{p.with(typeKey.String(name), outcomeKey.String(action.String()))}
		p.jobs[key] = options
	}
	return options
}

// recordSettleSpan records the span of a settlement as a child of the process span. It starts where
// that span ended, so that it includes any wait in this process.
func (t observer) recordSettleSpan(ctx context.Context, p *place, s settle.Settled) {
	d := s.Delivery
	v := s.Verdict
	began := time.Now()
	if h := processSpanOf(ctx); h != nil {
		h.end(v, s.Duration) // if the handler panicked, or has not returned yet
		began = h.ended()
	} else { // no handler ran
		ctx = t.propagator.Extract(ctx, headerCarrier(d.Headers))
	}
	action := v.String()
	attrs := p.describe(d, semconv.MessagingOperationName(action), semconv.MessagingOperationTypeSettle, outcomeKey.String(action))
	if v.Cause != nil {
		attrs = append(attrs, causeKey.String(panics.Truncate(v.Cause.Error())))
	}
	if v.Delay > 0 {
		attrs = append(attrs, delayKey.Float64(v.Delay.Seconds()))
	}
	_, span := t.tracer.Start(ctx, spanName(action, p.name), trace.WithSpanKind(trace.SpanKindClient), trace.WithTimestamp(began), trace.WithAttributes(attrs...))
	endSpan(span, s.Err)
}

// Noticed implements settle.Observer.
func (t observer) Noticed(n settle.Notice) {
	switch n.Kind {
	case settle.NoticeLost:
		t.queues.of(n.Place, n.Server).series.lost.Add(1)
	case settle.NoticeSettleFailed:
		t.queues.of(n.Place, n.Server).series.settleFailures.Add(1)
	case settle.NoticeSuspect:
		t.suspects.Add(context.Background(), 1, t.queues.of(n.Place, n.Server).series.with())
	case settle.NoticeRemoved: // no collection may have seen the subscription yet
		t.mu.Lock()
		defer t.mu.Unlock()
		t.track()
	}
}
