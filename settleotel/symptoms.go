package settleotel

import (
	"slices"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/settlemq/settle"
)

const (
	kindKey    = attribute.Key("settle.kind")    // a settle.SymptomKind
	serviceKey = attribute.Key("settle.service") // the name of a service
	reasonKey  = attribute.Key("settle.reason")  // disabled or limited
)

// observeSymptoms reports the symptoms of all runtimes, and the queues that alert rules should leave
// alone. A series exists only while its value is positive.
func (t *Telemetry) observeSymptoms(o metric.Observer) {
	type series struct {
		place   *place // nil for a service
		service string
		kind    settle.SymptomKind
	}
	t.mu.Lock()
	runtimes := slices.Clone(t.runtimes)
	t.mu.Unlock()
	counts := make(map[series]int64)
	for _, rt := range runtimes {
		for _, s := range rt.Symptoms() {
			if s.Severity == settle.SeverityInfo { // the metric has no label to tell these apart
				continue
			}
			if sub := s.Subscription; sub != nil {
				counts[series{place: t.queues.of(sub.Status().Place, sub.Server()).series, kind: s.Kind}]++
			} else {
				counts[series{service: s.Source, kind: s.Kind}]++
			}
		}
		for _, sub := range rt.Subscriptions() {
			t.observeExemption(o, sub)
		}
	}
	for s, n := range counts {
		kind := kindKey.String(string(s.kind))
		if s.place != nil {
			o.ObserveInt64(t.symptoms, n, s.place.with(kind))
		} else {
			o.ObserveInt64(t.symptoms, n, metric.WithAttributes(kind, serviceKey.String(s.service)))
		}
	}
}

func (t *Telemetry) observeExemption(o metric.Observer, sub *settle.Subscription) {
	status := sub.Status()
	var reason string
	switch {
	case sub.Attention().Disabled:
		reason = "disabled"
	case status.Limited:
		reason = "limited"
	default:
		return
	}
	if p := t.queues.of(status.Place, sub.Server()); p.series == p { // one queue must not exempt all of _OTHER
		o.ObserveInt64(t.exempt, 1, p.with(reasonKey.String(reason)))
	}
}
