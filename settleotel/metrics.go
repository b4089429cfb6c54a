package settleotel

import (
	"errors"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/semconv/v1.45.0/messagingconv"
)

// stateKey labels the messages of a queue by state.
const stateKey = attribute.Key("settle.state") // ready, delayed, in_work, unsettled, dead

// instruments holds the metrics of a Telemetry. Counters and gauges are read at collection, so only
// the histograms call the SDK per message.
type instruments struct {
	meter metric.Meter

	sendDuration, processed, lag, jobs metric.Float64Histogram
	suspects, crashed                  metric.Int64Counter // rare, so they are not read at collection

	sent, consumed, handled, lost, failed metric.Int64ObservableCounter
	open, inFlight, held, parked, queued  metric.Int64ObservableGauge
	symptoms, problems, exempt            metric.Int64ObservableGauge
	age, staleness                        metric.Float64ObservableGauge
}

// shortBuckets are the boundaries that the conventions advise. longBuckets are for lag and jobs.
var (
	shortBuckets = metric.WithExplicitBucketBoundaries(0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)
	longBuckets  = metric.WithExplicitBucketBoundaries(0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300, 900, 3600, 4*3600, 24*3600)
)

func (i *instruments) create(m metric.Meter) error {
	i.meter = m
	var errs []error
	counter := func(name, unit, text string) metric.Int64ObservableCounter {
		c, err := m.Int64ObservableCounter(name, metric.WithUnit(unit), metric.WithDescription(text))
		errs = append(errs, err)
		return c
	}
	gauge := func(name, unit, text string) metric.Int64ObservableGauge {
		g, err := m.Int64ObservableGauge(name, metric.WithUnit(unit), metric.WithDescription(text))
		errs = append(errs, err)
		return g
	}
	took, err := messagingconv.NewClientOperationDuration(m, shortBuckets)
	errs = append(errs, err)
	processed, err := messagingconv.NewProcessDuration(m, shortBuckets)
	errs = append(errs, err)
	i.lag, err = m.Float64Histogram("settle.lag", longBuckets, metric.WithUnit("s"), metric.WithDescription("Time from publishing to the first handler."))
	errs = append(errs, err)
	i.jobs, err = m.Float64Histogram("settle.job.duration", longBuckets, metric.WithUnit("s"), metric.WithDescription("Run time of typed jobs by type and outcome."))
	errs = append(errs, err)
	i.suspects, err = m.Int64Counter("settle.suspect.messages", metric.WithUnit("{message}"), metric.WithDescription("Handler starts of messages that several crashes have interrupted."))
	errs = append(errs, err)
	i.crashed, err = m.Int64Counter("settle.crashed.messages", metric.WithUnit("{message}"), metric.WithDescription("Messages that were dead-lettered for crashing their process."))
	errs = append(errs, err)
	sent, err := messagingconv.NewClientSentMessagesObservable(m)
	errs = append(errs, err)
	consumed, err := messagingconv.NewClientConsumedMessagesObservable(m)
	errs = append(errs, err)
	i.sendDuration = took.Inst()
	i.processed = processed.Inst()
	i.sent = sent.Inst()
	i.consumed = consumed.Inst()

	i.handled = counter("settle.handled.messages", "{message}", "Settled deliveries by outcome.")
	i.lost = counter("settle.lost.sessions", "{session}", "Sessions with a broker or database that ended unexpectedly.")
	i.failed = counter("settle.failed.settlements", "{settlement}", "Settlements that failed and were retried.")
	i.open = gauge("settle.open.sessions", "{session}", "Sessions that are open.")
	i.inFlight = gauge("settle.in_work.messages", "{message}", "Deliveries in flight in this process.")
	i.held = gauge("settle.held.messages", "{message}", "Deliveries waiting in memory for a retry delay or a settlement retry.")
	i.parked = gauge("settle.parked.messages", "{message}", "Deliveries whose settlement the server rejects.")
	i.queued = gauge("settle.depth", "{message}", "Messages in a queue by state.")
	i.symptoms = gauge("settle.symptoms", "{symptom}", "Work that is due and does not complete, or keeps failing.")
	i.problems = gauge("settle.problems", "{problem}", "The items that settle status and the web UI list, by kind, queue and severity.")
	i.exempt = gauge("settle.exempt", "{queue}", "1 for a queue that is exempt from alerts, or whose backlog a limit causes.")
	i.staleness, err = m.Float64ObservableGauge("settle.depth.staleness", metric.WithUnit("s"), metric.WithDescription("Age of the cached counts of a large queue table."))
	errs = append(errs, err)
	i.age, err = m.Float64ObservableGauge("settle.age", metric.WithUnit("s"), metric.WithDescription("How long the next message of a queue has been due."))
	return errors.Join(append(errs, err)...)
}
