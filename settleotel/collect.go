package settleotel

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/util/outage"
)

const (
	// depthAge is how long a queue's depth is cached, so that several readers do not multiply the
	// load on the server.
	depthAge = 10 * time.Second
	// depthTimeout limits the depth queries, so that an unavailable server does not block a
	// collection.
	depthTimeout = 3 * time.Second
)

// depthQuery reads the depth of one queue. Each collection works on a copy, which holds the result.
type depthQuery struct {
	place *place
	read  func(ctx context.Context, maxAge time.Duration) (settle.DepthReading, error)

	depthResult
}

// depthResult is one reading of a queue's depth.
type depthResult struct {
	result  settle.Depth
	counted time.Time // when its oldest count was taken; zero if all were current
	err     error
}

// Depth reports the depth and age of a queue that no observed runtime consumes, such as an outbox:
//
//	tel.Depth(box.Place(), box.Depth)
//
// ask is called when metrics are collected, at most every ten seconds. The queue counts toward
// Config.MaxQueues.
func (t *Telemetry) Depth(p settle.Place, ask func(context.Context) (settle.Depth, error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if own := t.queues.of(p, settle.Server{}); own.series == own {
		t.depths = append(t.depths, depthQuery{place: own, read: func(ctx context.Context, _ time.Duration) (settle.DepthReading, error) {
			depth, err := ask(ctx)
			return settle.DepthReading{Depth: depth, Taken: time.Now()}, err
		}})
	}
}

// registerCallback makes the SDK call collect for the counters and gauges.
func (t *Telemetry) registerCallback() error {
	_, err := t.meter.RegisterCallback(t.collect, t.sent, t.consumed, t.handled, t.lost, t.failed, t.open, t.inFlight, t.held, t.parked, t.symptoms, t.problems, t.exempt, t.queued, t.age, t.staleness)
	return err
}

// totals sums the statuses of a queue's subscriptions during one collection.
type totals struct {
	open, inFlight, held, parked int
	settle.Counts
}

// track returns the subscriptions of all runtimes, and keeps the counts of those that were removed since
// its last call. The caller holds mu.
func (t *Telemetry) track() (subs []*settle.Subscription) {
	gone := t.tracked
	t.tracked = make(map[*settle.Subscription]bool, len(gone))
	for _, rt := range t.runtimes {
		subs = append(subs, rt.Subscriptions()...)
	}
	for _, sub := range subs {
		t.tracked[sub] = true
		delete(gone, sub)
	}
	for sub := range gone {
		last := sub.Status()
		own := t.queues.of(last.Place, sub.Server())
		addCounts(&own.series.removed, last.Counts)
		if own.series != own {
			t.queues.forget(own)
		}
	}
	return subs
}

func (t *Telemetry) collect(ctx context.Context, o metric.Observer) error {
	sums := make(map[*place]*totals)
	var order []*place
	t.mu.Lock()
	depths := slices.Clone(t.depths)
	for _, sub := range t.track() {
		now := sub.Status()
		own := t.queues.of(now.Place, sub.Server())
		p := own.series
		if sums[p] == nil {
			sums[p] = new(totals)
			order = append(order, p)
			addCounts(&sums[p].Counts, p.removed)
			if p == own && now.State != settle.StateOpening && now.State != settle.StateEnded {
				depths = append(depths, depthQuery{place: p, read: sub.RecentDepth})
			}
		}
		sums[p].add(now)
	}
	t.mu.Unlock()
	// An SDK keeps the series that it sees first. So the order is stable, and the series whose
	// number varies (publish errors, snoozes and custom events) come last.
	destinations := t.destinations.current().ordered
	for _, p := range destinations {
		if n := p.published.Load(); n > 0 {
			o.ObserveInt64(t.sent, n, p.with(opSend))
		}
	}
	for _, p := range destinations {
		t.observePublishFailures(o, p)
	}
	for _, p := range order {
		t.observeConsumers(o, p, sums[p])
	}
	for _, p := range order {
		if n := sums[p].Snooze; n > 0 {
			o.ObserveInt64(t.handled, n, p.with(outcomeKey.String(settle.ActionSnooze.String())))
		}
		events := sums[p].Events
		for _, name := range slices.Sorted(maps.Keys(events)) {
			o.ObserveInt64(t.handled, events[name], p.with(outcomeKey.String(name)))
		}
	}
	t.observeSymptoms(o)
	t.observeDepths(ctx, o, depths)
	t.observeProblems(ctx, o)
	return nil
}

func (s *totals) add(now settle.Status) {
	if now.State == settle.StateOpen {
		s.open++
	}
	s.inFlight += now.InWork
	s.held += now.Held
	s.parked += now.Parked
	addCounts(&s.Counts, now.Counts)
}

func addCounts(all *settle.Counts, c settle.Counts) {
	all.Ack += c.Ack
	all.Drop += c.Drop
	all.Retry += c.Retry
	all.DeadLetter += c.DeadLetter
	all.Release += c.Release
	all.Failed += c.Failed
	all.Snooze += c.Snooze
	for name, n := range c.Events {
		if all.Events == nil {
			all.Events = make(map[string]int64, len(c.Events))
		}
		all.Events[name] += n
	}
}

// observePublishFailures reports the messages that were not published, by error type.
func (t *Telemetry) observePublishFailures(o metric.Observer, p *place) {
	p.mu.Lock()
	failures := maps.Clone(p.failures)
	p.mu.Unlock()
	for _, kind := range slices.Sorted(maps.Keys(failures)) {
		o.ObserveInt64(t.sent, failures[kind], p.with(opSend, semconv.ErrorTypeKey.String(kind)))
	}
}

// observeConsumers reports the counters and gauges of a queue's consumers. Counters start at 0, so
// that a query for an increase sees the first event.
func (t *Telemetry) observeConsumers(o metric.Observer, p *place, s *totals) {
	labels := p.with()
	o.ObserveInt64(t.consumed, p.received.Load(), p.with(opProcess))
	o.ObserveInt64(t.lost, p.lost.Load(), labels)
	o.ObserveInt64(t.failed, p.settleFailures.Load(), labels)
	o.ObserveInt64(t.open, int64(s.open), labels)
	o.ObserveInt64(t.inFlight, int64(s.inFlight), labels)
	o.ObserveInt64(t.held, int64(s.held), labels)
	o.ObserveInt64(t.parked, int64(s.parked), labels)
	counts := map[string]int64{
		settle.ActionAck.String(): s.Ack, settle.ActionDrop.String(): s.Drop, settle.ActionRetry.String(): s.Retry,
		settle.ActionDeadLetter.String(): s.DeadLetter, settle.ActionRelease.String(): s.Release, "failed": s.Failed,
	}
	for outcome, n := range counts {
		o.ObserveInt64(t.handled, n, p.with(outcomeKey.String(outcome)))
	}
}

var depthTask = outage.Task{Name: "reading the backlog for metrics", Effect: "the queue's depth and age are missing from the metrics"}

// readDepths queries the servers concurrently. The queues of a table then share their statements.
func (t *Telemetry) readDepths(ctx context.Context, depths []depthQuery) {
	limited, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	var queries sync.WaitGroup
	for i := range depths {
		d := &depths[i]
		queries.Go(func() {
			d.depthResult = d.place.depth.get(limited, func(query context.Context) (settle.DepthReading, error) {
				depth, err := d.read(query, depthAge)
				d.place.depthCheck.Record(ctx, t.queues.logger.With("queue", d.place.name), depthTask, err)
				return depth, err
			})
		})
	}
	queries.Wait()
}

// observeDepths reports the depth of each queue. A value that a server does not provide is omitted.
func (t *Telemetry) observeDepths(ctx context.Context, o metric.Observer, depths []depthQuery) {
	t.readDepths(ctx, depths)
	for _, d := range depths {
		if d.err != nil {
			continue
		}
		for state, n := range map[string]*int{
			"ready": d.result.Ready, "delayed": d.result.Delayed, "in_work": d.result.InWork, "unsettled": d.result.Unsettled, "dead": d.result.Dead,
		} {
			if n != nil {
				o.ObserveInt64(t.queued, int64(*n), d.place.with(stateKey.String(state)))
			}
		}
		if d.result.Age != nil {
			o.ObserveFloat64(t.age, d.result.Age.Seconds(), d.place.with())
		}
		if !d.counted.IsZero() {
			o.ObserveFloat64(t.staleness, time.Since(d.counted).Seconds(), d.place.with())
		}
	}
}

// depthCache holds the last depth result of a queue.
type depthCache struct {
	mu   sync.Mutex // guards the fields below; held during the query
	at   time.Time
	last depthResult
}

func (l *depthCache) get(ctx context.Context, read func(context.Context) (settle.DepthReading, error)) depthResult {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at.IsZero() || time.Since(l.at) >= depthAge {
		ctx, usage := countcache.Allow(ctx)
		reading, err := read(ctx)
		l.last = depthResult{reading.Depth, cmp.Or(reading.Counted, usage.Oldest()), err}
		l.at = reading.Taken
	}
	return l.last
}
