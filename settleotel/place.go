package settleotel

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
)

// placeKey identifies a queue or destination on one server.
type placeKey struct {
	settle.Place
	server settle.Server
}

// place holds the attributes and counts of one queue or destination. It lives as long as its
// Telemetry.
type place struct {
	placeKey
	name   string               // the destination name; may be empty
	labels []attribute.KeyValue // for spans and metrics
	// series is the place whose metrics count this one: itself, or the overflow place of its broker.
	series *place

	// The attributes of successful operations are built once. Those of failures are built each time.
	sent, processed, waited []metric.RecordOption

	published, received  atomic.Int64 // messages
	lost, settleFailures atomic.Int64 // lost sessions; settlements that failed and were retried

	removed    settle.Counts // of its removed subscriptions, so that counters never decrease
	depth      depthCache
	depthCheck outage.Check
	lastSample atomic.Int64 // the publish time of the last lag sample, in milliseconds

	mu       sync.Mutex       // guards the fields below
	failures map[string]int64 // messages that were not published, by error type
	jobs     map[jobSeries][]metric.RecordOption
}

const (
	// defaultMaxQueues keeps the largest instrument, with six outcomes per queue, below the
	// SDK's default cardinality limit of 2,000 series.
	defaultMaxQueues = 300
	// maxDestinations bounds the destinations that are published to, whose names may be generated.
	maxDestinations = 1000
)

// other is the label of all places beyond a limit.
const other = "_OTHER"

// places is a registry in which the first max places have their own metric series.
type places struct {
	max    int
	logger *slog.Logger
	hint   string // for the warning at overflow
	// keepAll keeps the places beyond max too, so that their spans have their names. It is for
	// consumed queues, whose number the program bounds.
	keepAll bool

	snapshot atomic.Pointer[placeSnapshot]
	mu       sync.Mutex // serializes the replacement of snapshot
}

// placeSnapshot is the immutable content of a registry, so lookups need no lock.
type placeSnapshot struct {
	ordered []*place // in the order of registration
	byKey   map[placeKey]*place
}

// linearSearch is how many places are searched by comparison, which is faster than hashing.
const linearSearch = 8

func (all *places) of(p settle.Place, server settle.Server) *place {
	key := placeKey{p, server}
	if now := all.snapshot.Load(); now != nil {
		for _, one := range now.ordered[:min(len(now.ordered), linearSearch)] {
			if one.placeKey == key {
				return one
			}
		}
		if found := now.byKey[key]; found != nil {
			return found
		}
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.add(key)
}

// add returns the place of key and registers it if it is new. The caller holds mu.
func (all *places) add(key placeKey) *place {
	now := all.current()
	if found := now.byKey[key]; found != nil {
		return found
	}
	if len(now.ordered) < all.max {
		return all.store(newPlace(key))
	}
	if len(now.ordered) == all.max {
		all.logger.Warn("too many queues for metrics: further queues share the label "+other,
			"limit", all.max, "queue", destination(key.Place, ""), "hint", all.hint)
	}
	overflowKey := placeKey{Place: settle.Place{Broker: key.Broker, Queue: other}}
	overflow := now.byKey[overflowKey]
	if overflow == nil {
		overflow = all.store(newPlace(overflowKey))
	}
	if !all.keepAll || key == overflowKey {
		return overflow
	}
	p := newPlace(key)
	p.series = overflow
	return all.store(p)
}

func (all *places) store(p *place) *place {
	now := all.current()
	next := &placeSnapshot{ordered: append(slices.Clip(now.ordered), p), byKey: make(map[placeKey]*place, len(now.byKey)+1)}
	maps.Copy(next.byKey, now.byKey)
	next.byKey[p.placeKey] = p
	all.snapshot.Store(next)
	return p
}

// forget removes a place that has no series of its own.
func (all *places) forget(p *place) {
	all.mu.Lock()
	defer all.mu.Unlock()
	now := all.current()
	next := &placeSnapshot{ordered: slices.DeleteFunc(slices.Clone(now.ordered), func(other *place) bool { return other == p }), byKey: maps.Clone(now.byKey)}
	delete(next.byKey, p.placeKey)
	all.snapshot.Store(next)
}

func (all *places) current() placeSnapshot {
	if now := all.snapshot.Load(); now != nil {
		return *now
	}
	return placeSnapshot{}
}

func newPlace(key placeKey) *place {
	p := &place{placeKey: key, name: destination(key.Place, "")}
	p.series = p
	p.labels = key.appendServer([]attribute.KeyValue{semconv.MessagingSystemNameKey.String(p.Broker)})
	if p.name != "" {
		p.labels = append(p.labels, semconv.MessagingDestinationName(p.name))
	}
	switch {
	case p.Subscription == "":
	case backends[p.Broker].consumerGroups:
		p.labels = append(p.labels, semconv.MessagingConsumerGroupName(p.Subscription))
	default:
		p.labels = append(p.labels, semconv.MessagingDestinationSubscriptionName(p.Subscription))
	}
	if p.Schema != "" {
		p.labels = append(p.labels, semconv.DBNamespace(p.Schema))
	}
	if p.Control != "" {
		p.labels = append(p.labels, attribute.String("settle.control_name", p.Control))
	}
	p.sent = []metric.RecordOption{p.with(opSend, semconv.MessagingOperationTypeSend)}
	p.processed = []metric.RecordOption{p.with(opProcess)}
	p.waited = []metric.RecordOption{p.with()}
	return p
}

// appendServer appends the attributes of the server, as far as it is known.
func (k placeKey) appendServer(attrs []attribute.KeyValue) []attribute.KeyValue {
	if k.server.Address != "" {
		attrs = append(attrs, semconv.ServerAddress(k.server.Address))
	}
	if k.server.Port != 0 {
		attrs = append(attrs, semconv.ServerPort(k.server.Port))
	}
	return attrs
}

// with returns the place's labels plus more.
func (p *place) with(more ...attribute.KeyValue) metric.MeasurementOption {
	// NewSet sorts in place, so it gets a copy.
	return metric.WithAttributeSet(attribute.NewSet(slices.Concat(p.labels, more)...))
}

// samplesLag reports whether to record the lag of a message with this publish time. Messages of the
// same millisecond have the same lag, and one SDK measurement costs more than all other work on a
// message here.
func (p *place) samplesLag(published time.Time) bool {
	at := published.UnixMilli()
	return p.lastSample.Swap(at) != at
}

// countFailure counts a message that was not published.
func (p *place) countFailure(err error) {
	kind := errorType(err)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failures == nil {
		p.failures = make(map[string]int64)
	}
	p.failures[kind]++
}

// destination returns the destination name of a message with the given To, as the conventions define
// it: exchange and routing key on RabbitMQ, or a topic. For a table it is table/group.
func destination(p settle.Place, to string) string {
	queue := p.Queue
	switch {
	case to == "":
	case backends[p.Broker].table:
		table, _, _ := strings.Cut(p.Queue, "/")
		queue = table + "/" + to
	default:
		queue = to
	}
	if p.Exchange != "" && queue != "" {
		return p.Exchange + ":" + queue
	}
	return p.Exchange + queue
}
