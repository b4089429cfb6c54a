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
	"github.com/settlemq/settle/internal/panics"
	"github.com/settlemq/settle/job"
)

// The attributes of spans and metrics that the conventions have no name for.
const (
	attemptKey = attribute.Key("settle.attempt") // the number of the delivery, 1 for the first
	outcomeKey = attribute.Key("settle.outcome") // ack, drop, retry, snooze, dead-letter, release, or the name of an event of one's own
	typeKey    = attribute.Key("settle.type")    // Message.Type; in metrics, only the names of job.Define
	causeKey   = attribute.Key("settle.cause")   // the text of the outcome's cause; of spans alone
	delayKey   = attribute.Key("settle.delay")   // seconds that the message waits before it comes again
)

var opProcess = semconv.MessagingOperationName("process")

// observer is what a runtime tells.
type observer struct {
	*Telemetry
	rt *settle.Runtime
}

// handling is one delivery at its handler. Its context carries it.
type handling struct {
	span  trace.Span
	began time.Time
	took  atomic.Int64 // until its span ended
}

type handlingKey struct{}

func handlingOf(ctx context.Context) *handling {
	h, _ := ctx.Value(handlingKey{}).(*handling)
	return h
}

// Idle implements settle.IdleObserver: without an SDK nobody looks.
func (t observer) Idle() bool {
	// Run is starting. Registering the queues in Handle order gives the same queues their own
	// series in every process.
	for _, s := range t.rt.Subscriptions() {
		t.queues.of(s.Status().Place, s.Server())
	}
	traces, measures := t.awake()
	return !traces && !measures
}

// Received implements settle.Observer: it begins the span of the handling.
func (t observer) Received(ctx context.Context, d *settle.Delivery) context.Context {
	traces, measures := t.awake()
	if !traces && !measures {
		return ctx
	}
	p := t.queues.of(d.Place(), d.Server())
	if traces {
		ctx = t.process(ctx, p, d)
	}
	if measures {
		p = p.series
		p.received.Add(1)
		if d.Attempt <= 1 && d.Snoozes == 0 && !d.Published.IsZero() && p.measures(d.Published) { // later ones have waited for their retry
			t.lag.Record(ctx, max(time.Since(d.Published), 0).Seconds(), p.waited...)
		}
	}
	return ctx
}

// process begins the span of a handling.
func (t observer) process(ctx context.Context, p *place, d *settle.Delivery) context.Context {
	h := &handling{began: time.Now()}
	ctx = t.propagator.Extract(ctx, headers(d.Headers))
	options := []trace.SpanStartOption{
		trace.WithSpanKind(trace.SpanKindConsumer), trace.WithTimestamp(h.began),
		trace.WithAttributes(p.describe(d, opProcess, semconv.MessagingOperationTypeProcess)...),
	}
	if t.links {
		options = append(options, trace.WithNewRoot(), trace.WithLinks(trace.LinkFromContext(ctx)))
	}
	ctx, h.span = t.tracer.Start(ctx, spanName("process", p.name), options...)
	return context.WithValue(ctx, handlingKey{}, h)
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

// handler ends the span of a handling when its handler returns: its message may wait long for its settlement.
func (t *Telemetry) handler(next settle.Handler) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		o := next(ctx, d)
		if t.tracing.Load() {
			handlingOf(ctx).decided(o, d)
		}
		return o
	}
}

// batchHandler gives the handler of a batch a span of its own, which links to those of its deliveries, as they do to it.
func (t *Telemetry) batchHandler(next settle.BatchHandler) settle.BatchHandler {
	return func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		if !t.tracing.Load() {
			return next(ctx, batch)
		}
		links := make([]trace.Link, 0, len(batch))
		all := make([]*handling, len(batch))
		for i, d := range batch {
			if all[i] = handlingOf(d.Context()); all[i] != nil {
				links = append(links, trace.Link{SpanContext: all[i].span.SpanContext()})
			}
		}
		own := slices.Clone(batch) // the handler may do with its list as it likes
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
				all[i].decided(o, own[i])
			}
		}
		return outcomes
	}
}

// decided ends the span of a handling with what its handler asks for below the cap. An outcome that panics, as a nil pointer in its cause may, is left
// to the runtime: it tells of it when it is settled.
func (h *handling) decided(o settle.Outcome, d *settle.Delivery) {
	defer func() { _ = recover() }()
	o = o.At(d)
	if cause := o.Cause(); cause != nil {
		_ = cause.Error()
	}
	h.end(settle.Verdict{Action: o.Action(), Cause: o.Cause(), Event: o.Event()}, 0)
}

// end ends the span of a handling with what its handler decided, after the time that it took; 0: now. Only the first call does anything; h may be nil.
func (h *handling) end(v settle.Verdict, took time.Duration) {
	if took == 0 && h != nil {
		took = time.Since(h.began)
	}
	if h == nil || !h.took.CompareAndSwap(0, int64(max(took, 1))) {
		return
	}
	h.span.SetAttributes(outcomeKey.String(v.String()))
	failed, cause := v.Action == settle.ActionRetry || v.Action == settle.ActionDeadLetter, v.Cause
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

func (h *handling) ended() time.Time { return h.began.Add(time.Duration(h.took.Load())) }

// Settled implements settle.Observer.
func (t observer) Settled(ctx context.Context, s settle.Settled) {
	traces, measures := t.tracing.Load(), t.measuring.Load()
	if !traces && !measures {
		return
	}
	p := t.queues.of(s.Delivery.Place(), s.Delivery.Server())
	if !traces {
		ctx = context.Background() // the runtime makes its context when somebody looks into it, and an exemplar would
	}
	if measures && s.Duration > 0 {
		options, v := p.series.processed, s.Verdict
		if v.Action == settle.ActionRetry || v.Action == settle.ActionDeadLetter {
			options = []metric.RecordOption{p.series.with(opProcess, semconv.ErrorTypeKey.String(errorType(v.Cause)))}
		}
		t.processed.Record(ctx, s.Duration.Seconds(), options...)
		if name := s.Delivery.Type; name != "" && job.Defined(name) {
			t.jobs.Record(ctx, s.Duration.Seconds(), p.series.ofJob(name, v.Action)...)
		}
	}
	if traces {
		t.settled(ctx, p, s)
	}
}

// jobSeries identifies one series of settle.job.duration within a queue.
type jobSeries struct {
	name   string
	action settle.Action
}

// ofJob returns the attributes of a job type and an outcome, which it caches.
func (p *place) ofJob(name string, action settle.Action) []metric.RecordOption {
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

// settled makes the span of a settlement, below that of the handling. It begins where that ended, so that a wait in this process is seen.
func (t observer) settled(ctx context.Context, p *place, s settle.Settled) {
	d, v := s.Delivery, s.Verdict
	began := time.Now()
	if h := handlingOf(ctx); h != nil {
		h.end(v, s.Duration) // if the handler panicked, or has not returned yet
		began = h.ended()
	} else { // no handler saw it
		ctx = t.propagator.Extract(ctx, headers(d.Headers))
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
		t.queues.of(n.Place, n.Server).series.unsettled.Add(1)
	}
}
