package outbox

import (
	"context"
	"slices"
	"time"
)

// This file keeps a stalled destination from holding up the others. A lane waits only briefly for a call of
// the publisher, and not at all if the destination has stalled before. The call's records, and the later ones
// of their keys, then continue in the background. They stay leased, which preserves the order of each key.

// lanePatience is how long a lane waits for a destination that has not stalled.
const lanePatience = time.Second

// call is a call of the publisher.
type call struct {
	records []*record
	known   []bool // for each record, whether others were accepted since its rejection
	stalled bool   // its destination had stalled before it began
	began   time.Time
	errs    []error // for each record

	done chan struct{} // closed when errs is set; only sendApart uses it
}

// sendApart is like sendWave, but leaves the calls for stalled destinations to the background.
func (o *publishRun) sendApart(ctx context.Context, wave []*record) {
	calls := o.callsOf(wave)
	for _, c := range calls {
		go func() {
			defer close(c.done)
			o.perform(ctx, c)
		}()
	}
	patience, cancel := context.WithTimeout(context.Background(), lanePatience)
	defer cancel()
	var answered []*call
	for _, c := range calls {
		if c.endsBefore(patience.Done()) || !o.fork(ctx, c) {
			<-c.done
			answered = append(answered, c)
		}
	}
	accepted := slices.ContainsFunc(answered, func(c *call) bool { return slices.Contains(c.errs, nil) })
	for _, c := range answered {
		o.evaluate(c, accepted)
	}
	o.prune()
}

// callsOf divides a wave. Each queue of ByQueue and each stalled destination gets its own call, and the
// remaining records share one.
func (o *publishRun) callsOf(wave []*record) (calls []*call) {
	type group struct {
		to      string
		stalled bool
	}
	byGroup := make(map[group]*call)
	for _, r := range wave {
		g := group{stalled: o.stalls.has(r.message.To)}
		if g.stalled || o.stalls.queues != nil {
			g.to = r.message.To
		}
		c := byGroup[g]
		if c == nil {
			c = &call{stalled: g.stalled, done: make(chan struct{})}
			byGroup[g] = c
			calls = append(calls, c)
		}
		c.records = append(c.records, r)
	}
	return calls
}

// endsBefore reports whether the call ends in time. It does not wait for a stalled destination.
func (c *call) endsBefore(timeout <-chan struct{}) bool {
	if !c.stalled {
		select {
		case <-c.done:
		case <-timeout:
		}
	}
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// fork moves the records of a running call, and those behind them, to a goroutine that publishes them and
// saves their results. It returns false if the background has no capacity.
func (o *publishRun) fork(ctx context.Context, c *call) bool {
	keys := make(map[string]bool)
	for _, r := range c.records {
		keys[r.message.Key] = r.message.Key != ""
	}
	var records []*record
	for _, r := range o.pending {
		if keys[r.message.Key] || slices.Contains(c.records, r) {
			records = append(records, r)
		}
	}
	release := o.stalls.reserve(c, records)
	if release == nil {
		return false
	}
	for _, r := range records {
		r.forked = true
	}
	o.pending = withoutForked(o.pending)
	rest := &publishRun{session: o.session, pending: slices.Clone(records), began: o.began, several: true, background: true}
	successes := o.history.successCount()
	o.goroutines.Go(func() {
		defer release()
		<-c.done
		rest.evaluate(c, rest.history.successCount() > successes)
		rest.prune()
		rest.sendPending(ctx)
		rest.logFailures(records)
		rest.saveResults(ctx, records)
	})
	return true
}

// withoutForked returns the records that still belong to their lane.
func withoutForked(records []*record) []*record {
	return slices.DeleteFunc(slices.Clone(records), func(r *record) bool { return r.forked })
}
