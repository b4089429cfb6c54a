package outbox

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/outbox/internal/dispatch"
)

// This file makes the calls of the publisher. Package dispatch decides which, and what their results mean.

// sender is the dispatcher of a session, which the lanes and the calls share.
type sender struct {
	mu         sync.Mutex // guards the fields below
	dispatcher *dispatch.Dispatcher
	changed    chan struct{} // closed and replaced after each change

	finished chan struct{} // wakes saveFinished
}

// recheckEvery is how often a waiting lane checks whether its destinations have become late.
const recheckEvery = 250 * time.Millisecond

// newSender returns the sender of a session with n lanes. A custom publisher, even one that embeds a broker's,
// may rely on the lanes to limit its concurrent calls.
func (r *Relay) newSender(n int) *sender {
	queues, _ := r.Publisher.(router)
	ofBroker := backend.IsExactType(r.Publisher)
	return &sender{changed: make(chan struct{}), finished: make(chan struct{}, 1), dispatcher: dispatch.New(dispatch.Config{
		Lanes: n, Batch: r.Batch, Bytes: maxBodies, PublishTimeout: r.PublishTimeout, MaxBackoff: r.MaxBackoff, Lease: r.Lease,
		Separate: len(queues) > 1 || ofBroker, Share: ofBroker, Queues: queues.names(),
	})}
}

// change calls apply with the dispatcher, and starts the calls that have become possible. It returns a channel
// that is closed at the next change for which notify is true.
func (s *session) change(ctx context.Context, notify bool, apply func(d *dispatch.Dispatcher, now time.Time)) <-chan struct{} {
	o := s.sender
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	if ctx.Err() != nil {
		o.dispatcher.Stop()
	}
	apply(o.dispatcher, now)
	for _, call := range o.dispatcher.Start(now) {
		s.goroutines.Go(func() { s.perform(ctx, call) })
	}
	if notify {
		close(o.changed)
		o.changed = make(chan struct{})
		select {
		case o.finished <- struct{}{}:
		default:
		}
	}
	return o.changed
}

// publish publishes the records of a lane, and returns those that have a verdict. saveFinished saves the others,
// which wait for a sick destination. They stay leased, which preserves the order of each key.
func (s *session) publish(ctx context.Context, records []*record) []*record {
	added := make([]*dispatch.Record, len(records))
	for i, r := range records {
		r.entry = dispatch.Record{ID: r.idText, Key: r.message.Key, To: r.message.To, Size: r.size, Value: r}
		// The headers are read before the publish, because the publisher may keep them.
		r.entry.Once = hook.HasOneAttempt(r.message.Type, r.message.Headers.Get)
		added[i] = &r.entry
	}
	var batch *dispatch.Batch
	s.change(ctx, false, func(d *dispatch.Dispatcher, now time.Time) { batch = d.Add(added, now) })
	recheck := time.NewTicker(recheckEvery)
	defer recheck.Stop()
	for {
		var finished []*dispatch.Record
		left := false
		changed := s.change(ctx, false, func(d *dispatch.Dispatcher, now time.Time) { finished, left = d.Leave(batch, now) })
		if left {
			return s.conclude(finished)
		}
		select {
		case <-changed:
		case <-recheck.C:
		}
	}
}

// saveFinished saves the results of the records that their lanes have left, until the last call has ended.
func (s *session) saveFinished(ctx context.Context) {
	stop := ctx.Done()
	for ended := false; !ended; {
		select {
		case <-s.sender.finished:
		case <-stop:
			stop = nil
		}
		var finished []*dispatch.Record
		s.change(ctx, false, func(d *dispatch.Dispatcher, _ time.Time) {
			finished = d.TakeFinished()
			ended = d.Ended()
		})
		for batch := range slices.Chunk(s.conclude(finished), s.Batch) {
			s.saveTimed(ctx, batch)
		}
	}
}

// saveTimed is like saveResults, and reports its duration to the dispatcher.
func (s *session) saveTimed(ctx context.Context, records []*record) {
	began := time.Now()
	s.saveResults(ctx, records)
	s.sender.mu.Lock()
	defer s.sender.mu.Unlock()
	s.sender.dispatcher.Saved(len(records), time.Since(began))
}

// pauseInOutage delays the next claim of a lane while nothing is being confirmed. A confirm ends the pause.
func (s *session) pauseInOutage(ctx context.Context) {
	var over <-chan time.Time
	for {
		var pause time.Duration
		changed := s.change(ctx, false, func(d *dispatch.Dispatcher, now time.Time) { pause = d.Pause(now) })
		if pause == 0 {
			return
		}
		if over == nil {
			over = time.After(pause)
		}
		select {
		case <-changed:
		case <-over:
			return
		case <-ctx.Done():
			return
		}
	}
}

// perform makes a call, and passes its results to the dispatcher.
func (s *session) perform(ctx context.Context, call *dispatch.Call) {
	msgs := make([]settle.Message, len(call.Records))
	for i, entry := range call.Records {
		r := entry.Value.(*record)
		msgs[i] = r.message
		if !r.d.Expires.IsZero() {
			msgs[i].Expires = max(time.Until(r.d.Expires), time.Millisecond)
		}
	}
	// Records may wait for this call until it is late, and nothing else may change by then.
	late := time.AfterFunc(dispatch.Patience, func() { s.change(ctx, false, func(*dispatch.Dispatcher, time.Time) {}) })
	limited, done := detached(ctx, call.Timeout)
	watched, isQueued := s.watchQueued(limited)
	errs := s.callPublisher(watched, s.Publisher, msgs)
	done()
	late.Stop()
	results := make([]dispatch.Result, len(errs))
	confirmed := false
	for i, entry := range call.Records {
		r := entry.Value.(*record)
		results[i] = resultOf(r, errs[i])
		accepted := results[i].Kind == dispatch.Accepted
		confirmed = confirmed || accepted
		if accepted && !entry.Copy {
			s.Box.emit(Event{Kind: EventSent, Record: r.idText, Sends: r.d.Attempt})
		}
	}
	if confirmed {
		s.health.confirmed.Store(true)
		s.health.setSending(nil)
	}
	var outage time.Duration
	s.change(ctx, true, func(d *dispatch.Dispatcher, now time.Time) {
		for _, entry := range call.Records {
			entry.Once = entry.Once || isQueued(entry.Value.(*record))
		}
		outage = d.Finish(call, results, now)
	})
	if outage > 0 && s.outageLogged.Swap(false) {
		s.Box.o.Logger.Info("outbox: publishing recovered", "outbox", s.Box.name, "away", outage)
	}
}

// watchQueued returns the context for one call of the publisher. After the call, isQueued reports whether a queue
// table has stored a record that waits for its mark.
func (s *session) watchQueued(ctx context.Context) (_ context.Context, isQueued func(*record) bool) {
	type ids struct{ record, message string } // another message may have copied the headers
	var queued sync.Map
	if s.Done == OnMark {
		ctx = database.WatchQueued(ctx, func(m *settle.Message) { queued.Store(ids{m.Headers.Get(s.Box.o.Header), m.ID}, true) })
	}
	return ctx, func(r *record) bool {
		_, found := queued.Load(ids{r.idText, r.message.ID})
		return found
	}
}

// callPublisher returns the publisher's error for each message. If the whole call fails with an error that
// one message can cause, such as a panic, it publishes each message separately.
func (s *session) callPublisher(ctx context.Context, to settle.Publisher, msgs []settle.Message) []error {
	if queues, ok := to.(router); ok { // each queue's call fails separately
		return queues.route(msgs, func(to settle.Publisher, own []settle.Message) []error { return s.callPublisher(ctx, to, own) })
	}
	err := publishGuarded(ctx, to, msgs)
	errs := settle.PublishErrors(err, len(msgs))
	kind := classify(err)
	known := errors.As(err, new(*settle.PublishError))
	if known && kind == dispatch.Panicked {
		s.Box.log.report(slog.LevelError, "publisher panicked after the broker's confirm", len(msgs), "", err)
	}
	if known || len(msgs) == 1 || kind != dispatch.Invalid && kind != dispatch.Panicked {
		return errs
	}
	group := s.Box.operation(ctx, "outbox publish").Failed(len(msgs), err)
	for i := range msgs {
		group.RepeatPart(func() bool {
			errs[i] = s.callPublisher(ctx, to, msgs[i:i+1])[0]
			return errs[i] == nil
		})
	}
	return errs
}

// publishGuarded publishes msgs, and converts a panic into an error.
func publishGuarded(ctx context.Context, to settle.Publisher, msgs []settle.Message) error {
	return settle.PublishThrough(ctx, nil, settle.Place{}, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return to.Publish(ctx, msgs...)
	})
}
