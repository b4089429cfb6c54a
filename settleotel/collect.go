package settleotel

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"

	"github.com/settlemq/settle"
)

const (
	// depthAge is how old an answer about a queue's depth may be, so that several readers do not ask a server more often.
	depthAge = 10 * time.Second
	// depthTimeout bounds the question: a server that is away holds up nobody who collects.
	depthTimeout = 3 * time.Second
)

// depth is what tells how much a place has.
type depth struct {
	place *place
	ask   func(context.Context) (settle.Depth, error)

	answer settle.Depth
	err    error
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
		t.depths = append(t.depths, depth{place: own, ask: ask})
	}
}

// watch has the counts and gauges read when they are collected.
func (t *Telemetry) watch() error {
	_, err := t.meter.RegisterCallback(t.collect, t.sent, t.consumed, t.handled, t.lost, t.failed, t.open, t.inWork, t.held, t.parked, t.queued, t.age)
	return err
}

// sum is how the subscriptions of one place are, together.
type sum struct {
	open, inWork, held, parked int
	settle.Counts
}

func (t *Telemetry) collect(ctx context.Context, o metric.Observer) error {
	t.mu.Lock()
	runtimes, depths := slices.Clone(t.runtimes), slices.Clone(t.depths)
	t.mu.Unlock()

	sums := make(map[*place]*sum)
	var order []*place
	for _, rt := range runtimes {
		for _, sub := range rt.Subscriptions() {
			now := sub.Status()
			own := t.queues.of(now.Place, sub.Server())
			p := own.series
			if sums[p] == nil {
				sums[p], order = new(sum), append(order, p)
				if p == own && now.State != settle.StateOpening && now.State != settle.StateEnded {
					depths = append(depths, depth{place: p, ask: sub.Depth})
				}
			}
			sums[p].add(now)
		}
	}
	// An SDK keeps the series that it sees first. So the order is stable, and the series whose
	// number varies (publish errors, snoozes and custom events) come last.
	destinations := t.destinations.current().ordered
	for _, p := range destinations {
		if n := p.published.Load(); n > 0 {
			o.ObserveInt64(t.sent, n, p.with(opSend))
		}
	}
	for _, p := range destinations {
		t.publishFailures(o, p)
	}
	for _, p := range order {
		t.consumers(o, p, sums[p])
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
	t.measure(ctx, o, depths)
	return nil
}

func (s *sum) add(now settle.Status) {
	if now.State == settle.StateOpen {
		s.open++
	}
	s.inWork, s.held, s.parked = s.inWork+now.InWork, s.held+now.Held, s.parked+now.Parked
	all, c := &s.Counts, now.Counts
	all.Ack, all.Drop, all.Retry = all.Ack+c.Ack, all.Drop+c.Drop, all.Retry+c.Retry
	all.DeadLetter, all.Release, all.Failed = all.DeadLetter+c.DeadLetter, all.Release+c.Release, all.Failed+c.Failed
	all.Snooze += c.Snooze
	for name, n := range c.Events {
		if all.Events == nil {
			all.Events = make(map[string]int64, len(c.Events))
		}
		all.Events[name] += n
	}
}

// publishFailures reports the messages that were not published, by error type.
func (t *Telemetry) publishFailures(o metric.Observer, p *place) {
	p.mu.Lock()
	failures := maps.Clone(p.failures)
	p.mu.Unlock()
	for _, kind := range slices.Sorted(maps.Keys(failures)) {
		o.ObserveInt64(t.sent, failures[kind], p.with(opSend, semconv.ErrorTypeKey.String(kind)))
	}
}

// consumers tells how the consumers of a place are. Counts begin with 0, so that who looks for an increase sees the first.
func (t *Telemetry) consumers(o metric.Observer, p *place, s *sum) {
	labels := p.with()
	o.ObserveInt64(t.consumed, p.received.Load(), p.with(opProcess))
	o.ObserveInt64(t.lost, p.lost.Load(), labels)
	o.ObserveInt64(t.failed, p.unsettled.Load(), labels)
	o.ObserveInt64(t.open, int64(s.open), labels)
	o.ObserveInt64(t.inWork, int64(s.inWork), labels)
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

// measure asks the servers, all at once. What a server does not tell has no value.
func (t *Telemetry) measure(ctx context.Context, o metric.Observer, depths []depth) {
	ctx, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for i := range depths {
		d := &depths[i]
		asking.Go(func() { d.answer, d.err = d.place.depth.get(ctx, d.ask) })
	}
	asking.Wait()
	for _, d := range depths {
		if d.err != nil {
			continue
		}
		for state, n := range map[string]*int{
			"ready": d.answer.Ready, "delayed": d.answer.Delayed, "in_work": d.answer.InWork, "unsettled": d.answer.Unsettled, "dead": d.answer.Dead,
		} {
			if n != nil {
				o.ObserveInt64(t.queued, int64(*n), d.place.with(stateKey.String(state)))
			}
		}
		if d.answer.Age != nil {
			o.ObserveFloat64(t.age, d.answer.Age.Seconds(), d.place.with())
		}
	}
}

// lastDepth is the last answer about a place.
type lastDepth struct {
	mu     sync.Mutex // held while the server is asked
	at     time.Time
	answer settle.Depth
	err    error
}

func (l *lastDepth) get(ctx context.Context, ask func(context.Context) (settle.Depth, error)) (settle.Depth, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at.IsZero() || time.Since(l.at) >= depthAge {
		l.answer, l.err = ask(ctx)
		l.at = time.Now()
	}
	return l.answer, l.err
}
