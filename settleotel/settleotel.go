// Package settleotel instruments settle with OpenTelemetry. It produces metrics, and one trace from
// the request that published a message to its last retry.
//
//	tel, err := settleotel.New(settleotel.Config{}) // uses the global providers
//	a := app.New(db, app.Config{Telemetry: tel})   // covers its handlers, queues and enqueues
//
// To cover the publishes of a broker, set its Config.Middleware to [Telemetry.Publishing]. [LogHandler]
// adds the trace to logs. Without the app, call [Telemetry.Observe].
//
// Names follow version 1.45 of the semantic conventions for messaging. Additional names start with
// "settle.". docs/telemetry.md lists the metrics.
//
// Set up the SDK before calling Run. A runtime that starts without an SDK is not observed and has
// no overhead.
//
// # Writing queries
//
//   - Outcome counters start at 0, except that of snooze.
//   - settle.job.duration covers only the types that the program declares with job.Define.
//   - settle.lag samples one message per publish timestamp: per millisecond, or per second on RabbitMQ.
//   - settle.symptoms omits the severity info. The queue of settle.problems is empty for background
//     work.
//   - The first 1,000 publishing destinations have their own series. Message.To is never a label.
//   - A settlement span starts when the handler returns, so it includes a delay that is held in memory.
//
// # Span attributes
//
//   - messaging.system.name: rabbitmq, kafka, pulsar, postgres, mysql, sqlite or memory
//   - messaging.destination.name: the queue, topic, table/group, or exchange:key when publishing
//   - messaging.destination.subscription.name: the Pulsar subscription
//   - messaging.consumer.group.name: the Kafka consumer group
//   - server.address, server.port: the first configured host, if the backend knows one
//   - messaging.operation.name, .type: send, process, or a settlement: ack, drop, retry, snooze,
//     dead-letter, release
//   - messaging.message.id, messaging.message.body.size: the id and the size in bytes
//   - messaging.batch.message_count: the size of a batch
//   - rabbitmq.destination.routing_key, rabbitmq.message.delivery_tag: on RabbitMQ
//   - settle.type: Message.Type, the job type
//   - settle.attempt: the attempt number, starting at 1
//   - settle.step.name, settle.step.iteration: a step's name, and a loop's iteration, starting at 1
//   - settle.signal: the signal or mailbox, on the link from the run that receives it to its sender
//   - settle.outcome: the handler's outcome or, on a settlement span, the verdict; snooze on a step that waits
//   - settle.cause, settle.delay: the cause, and the retry delay in seconds
//   - error.type: panic, refused, config, no_outcome, no_event, too_many_attempts, crashed,
//     interrupted, expired, timeout, unroutable, blocked, unconfirmed, lease_lost, cancelled,
//     session_lost, draining, canceled or _OTHER
package settleotel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"
	nometrics "go.opentelemetry.io/otel/metric/noop"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"
	notraces "go.opentelemetry.io/otel/trace/noop"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/util/panics"
)

// scope is the instrumentation scope of all spans and metrics.
const scope = "github.com/settlemq/settle/settleotel"

// Config configures a [Telemetry]. The zero value of each field selects its default.
type Config struct {
	// TracerProvider creates the spans. The default is the global provider.
	TracerProvider trace.TracerProvider
	// MeterProvider creates the metrics. The default is the global provider.
	MeterProvider metric.MeterProvider
	// Propagator carries the trace context in message headers. The default is the global propagator
	// or, if none is set, W3C trace context and baggage.
	Propagator propagation.TextMapPropagator
	// Links starts a new trace for each delivery, linked to the trace of the message. By default, a
	// delivery continues the trace of the message.
	Links bool
	// MaxQueues is how many consumed queues have their own metric series. Further queues share the
	// destination name _OTHER and report no depth. The default of 300 fits the SDK's default
	// cardinality limit of 2,000 series. To raise it, also raise that limit to 7 times MaxQueues.
	MaxQueues int
	// Logger receives warnings about limits on metric series and failing depth queries. The default is
	// slog.Default().
	Logger *slog.Logger
}

// Telemetry creates spans and metrics for any number of brokers, databases and runtimes. It is safe
// for concurrent use.
type Telemetry struct {
	tracer     trace.Tracer
	propagator propagation.TextMapPropagator
	links      bool

	// tracing and measuring report whether traces and metrics have a consumer: a provider or
	// propagator of Config, or a global one once it has been set.
	tracing, measuring                                      atomic.Bool
	usesGlobalTracer, usesGlobalPropagator, usesGlobalMeter bool // Config leaves it nil

	instruments
	queues, destinations places // consumed from; published to

	mu       sync.Mutex                    // guards the fields below, and place.removed
	tracked  map[*settle.Subscription]bool // the subscriptions at the last call of track
	runtimes []*settle.Runtime
	monitors []*triage.Monitor // one for each runtime
	depths   []depthQuery
}

// New returns a Telemetry. It fails if MaxQueues is negative or the MeterProvider rejects an
// instrument.
func New(c Config) (*Telemetry, error) {
	t := &Telemetry{links: c.Links, usesGlobalTracer: c.TracerProvider == nil, usesGlobalMeter: c.MeterProvider == nil, usesGlobalPropagator: c.Propagator == nil}
	if c.MaxQueues < 0 {
		return nil, &settle.ConfigError{
			Source: "settleotel", Setting: "MaxQueues", Reason: fmt.Sprintf("%d is negative", c.MaxQueues),
			Fix: "use zero for the default, or a positive value",
		}
	}
	logger := panics.Logger(cmp.Or(c.Logger, slog.Default()))
	t.queues = places{
		max: cmp.Or(c.MaxQueues, defaultMaxQueues), logger: logger, keepAll: true,
		hint: "raise settleotel.Config.MaxQueues, and the SDK's cardinality limit to 7 times that",
	}
	t.destinations = places{max: maxDestinations, logger: logger, hint: "use one publisher and set Message.To"}
	if t.usesGlobalTracer {
		c.TracerProvider = otel.GetTracerProvider()
	} else {
		_, none := c.TracerProvider.(notraces.TracerProvider)
		t.tracing.Store(!none)
	}
	if t.usesGlobalMeter {
		c.MeterProvider = otel.GetMeterProvider()
	} else {
		_, none := c.MeterProvider.(nometrics.MeterProvider)
		t.measuring.Store(!none)
	}
	if t.usesGlobalPropagator {
		c.Propagator = globalPropagator{}
	} else {
		t.tracing.Store(true) // propagate traces even if this service records no spans
	}
	t.tracer = c.TracerProvider.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL))
	t.propagator = c.Propagator
	if err := t.instruments.create(c.MeterProvider.Meter(scope, metric.WithSchemaURL(semconv.SchemaURL))); err != nil {
		return nil, errors.Join(errors.New("settleotel: the MeterProvider rejected an instrument"), err)
	}
	return t, t.registerCallback()
}

// Observe instruments the handlers and subscriptions of rt. Call it before Run.
func (t *Telemetry) Observe(rt *settle.Runtime) {
	rt.Observe(observer{t, rt})
	rt.Middleware = append([]settle.Middleware{t.handler}, rt.Middleware...)
	rt.BatchMiddleware = append([]settle.BatchMiddleware{t.batchHandler}, rt.BatchMiddleware...)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.runtimes = append(t.runtimes, rt)
	t.monitors = append(t.monitors, &triage.Monitor{Runtime: rt})
}

// The placeholders that the global functions return until a provider is set. Each is nil if its
// provider was set before this package was initialized.
var (
	unsetTracers    = unset(otel.GetTracerProvider())
	unsetMeters     = unset(otel.GetMeterProvider())
	unsetPropagator = unset(otel.GetTextMapPropagator())
)

func unset[T any](global T) any {
	if t := reflect.TypeOf(global); t.Kind() == reflect.Pointer && strings.HasSuffix(t.Elem().PkgPath(), "otel/internal/global") {
		return global
	}
	return nil
}

// globalPropagator delegates to the global propagator, or to the W3C propagators until one is set.
type globalPropagator struct{}

var w3c = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})

func (globalPropagator) current() propagation.TextMapPropagator {
	if p := otel.GetTextMapPropagator(); any(p) != unsetPropagator {
		return p
	}
	return w3c
}

func (g globalPropagator) Inject(ctx context.Context, c propagation.TextMapCarrier) {
	g.current().Inject(ctx, c)
}

func (g globalPropagator) Extract(ctx context.Context, c propagation.TextMapCarrier) context.Context {
	return g.current().Extract(ctx, c)
}

func (g globalPropagator) Fields() []string { return g.current().Fields() }

// enabled reports whether traces and metrics are recorded, and detects newly set global providers.
// Call it when an operation starts. The end of an operation reads tracing and measuring, which is
// faster.
func (t *Telemetry) enabled() (tracing, measuring bool) {
	if tracing = t.tracing.Load(); !tracing {
		tracing = t.usesGlobalTracer && any(otel.GetTracerProvider()) != unsetTracers || t.usesGlobalPropagator && any(otel.GetTextMapPropagator()) != unsetPropagator
		if tracing {
			t.tracing.Store(true)
		}
	}
	if measuring = t.measuring.Load(); !measuring {
		if measuring = t.usesGlobalMeter && any(otel.GetMeterProvider()) != unsetMeters; measuring {
			t.measuring.Store(true)
		}
	}
	return tracing, measuring
}
