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
)

// placeKey identifies a queue or destination on one server.
type placeKey struct {
	settle.Place
	server settle.Server
}

// place holds the attributes and counts of one queue or destination.
type place struct {
	placeKey
	name   string               // the destination's; may be empty
	labels []attribute.KeyValue // of spans and metrics
	// series is the place whose metrics count this one: itself, or the overflow place of its broker.
	series *place

	// The attributes of what goes well, made once. What fails may take its time.
	sent, processed, waited []metric.RecordOption

	published, received atomic.Int64 // messages
	lost, unsettled     atomic.Int64 // sessions; settlements that failed and were tried again

	depth    lastDepth
	measured atomic.Int64 // the millisecond of publishing whose lag was, last

	mu       sync.Mutex       // guards the fields below
	failures map[string]int64 // messages that were not published, by the type of the error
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

	known atomic.Pointer[known]
	mu    sync.Mutex // held while known is replaced
}

// known is never changed.
type known struct {
	ordered []*place // in the order of registration
	byKey   map[placeKey]*place
}

// compared is how many places are found by comparing, which is faster than hashing.
const compared = 8

func (all *places) of(p settle.Place, server settle.Server) *place {
	key := placeKey{p, server}
	if now := all.known.Load(); now != nil {
		for _, one := range now.ordered[:min(len(now.ordered), compared)] {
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
	next := &known{ordered: append(slices.Clip(now.ordered), p), byKey: make(map[placeKey]*place, len(now.byKey)+1)}
	maps.Copy(next.byKey, now.byKey)
	next.byKey[p.placeKey] = p
	all.known.Store(next)
	return p
}

func (all *places) current() known {
	if now := all.known.Load(); now != nil {
		return *now
	}
	return known{}
}

func newPlace(key placeKey) *place {
	p := &place{placeKey: key, name: destination(key.Place, "")}
	p.series = p
	p.labels = key.appendServer([]attribute.KeyValue{semconv.MessagingSystemNameKey.String(p.Broker)})
	if p.name != "" {
		p.labels = append(p.labels, semconv.MessagingDestinationName(p.name))
	}
	if p.Subscription != "" {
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

// with are the labels with others.
func (p *place) with(more ...attribute.KeyValue) metric.MeasurementOption {
	return metric.WithAttributeSet(attribute.NewSet(slices.Concat(p.labels, more)...)) // which sorts them where they are
}

// measures reports whether the lag of a message that was published then is measured. Those of the same millisecond lag alike, and an SDK takes longer for
// a measurement than all else that a message costs here.
func (p *place) measures(published time.Time) bool {
	at := published.UnixMilli()
	return p.measured.Swap(at) != at
}

// failed counts messages that were not published.
func (p *place) failed(err error) {
	kind := errorType(err)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failures == nil {
		p.failures = make(map[string]int64)
	}
	p.failures[kind]++
}

// destination is the name of where a message goes whose To is given, as the conventions have it: exchange and routing key on RabbitMQ,
// a topic on Pulsar. For a table it is table/group.
func destination(p settle.Place, to string) string {
	queue := p.Queue
	switch {
	case to == "":
	case p.Broker == "rabbitmq", p.Broker == "pulsar", p.Broker == "memory":
		queue = to
	default:
		table, _, _ := strings.Cut(p.Queue, "/")
		queue = table + "/" + to
	}
	if p.Exchange != "" && queue != "" {
		return p.Exchange + ":" + queue
	}
	return p.Exchange + queue
}
