package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file publishes a batch and finds out whether a rejection concerns one record or all. The
// broker's error does not say: a limit or a policy may apply to one destination or to every one. A
// record is therefore at fault only if it is rejected, others are then accepted, and it is rejected
// again.

// publishRun is the state of one call of [session.publish].
type publishRun struct {
	*session
	pending []*record // the records without a verdict, in order
	last    *record   // the last record that was accepted
	blocked error     // why the lane must back off

	began      time.Time
	several    bool // the relay has several destinations, so the failure of one must not block the lane
	background bool // no lane waits for it; see [publishRun.fork]
}

// publish publishes records in waves and sets their verdicts. A wave has at most one record per
// key, which preserves the order of each key. publish returns an error if the broker is
// unavailable. The unsent records are then released: they keep their position and no send is
// counted.
func (s *session) publish(ctx context.Context, records []*record) (blocked error) {
	o := &publishRun{session: s, pending: records, began: time.Now()}
	o.several = s.stalls != nil && s.stalls.hasSeveral(records)
	o.sendPending(ctx)
	return o.blocked
}

// sendPending publishes waves until no record can continue.
func (o *publishRun) sendPending(ctx context.Context) {
	for len(o.pending) > 0 && o.blocked == nil && ctx.Err() == nil {
		switch wave := o.nextWave(); {
		case len(wave) == 0:
			if !o.diagnose(ctx) {
				return
			}
		case o.several && !o.background && wave[0].rejection == nil: // rejected records may share a key
			o.sendApart(ctx, wave)
		default:
			o.sendWave(ctx, wave)
		}
	}
}

// nextWave returns the next wave. Records that were rejected before others were accepted get their own
// wave, so that they cannot fail others again. Otherwise the wave has the records without a key and
// the first record of each key, except rejected ones.
func (o *publishRun) nextWave() (wave []*record) {
	for _, r := range o.pending {
		if r.rejection != nil && o.history.succeededSince(r.idText) {
			wave = append(wave, r)
		}
	}
	if len(wave) > 0 {
		return wave
	}
	seen := make(map[string]bool)
	for _, r := range o.pending {
		key := r.message.Key
		if key != "" && seen[key] {
			continue
		}
		seen[key] = true
		if r.rejection == nil {
			wave = append(wave, r)
		}
	}
	return wave
}

// attempt publishes records, updates the relay's health, and returns the error of each record.
func (o *publishRun) attempt(ctx context.Context, records ...*record) []error {
	msgs := make([]settle.Message, len(records))
	for i, r := range records {
		msgs[i] = r.message
		if !r.d.Expires.IsZero() {
			msgs[i].Expires = max(time.Until(r.d.Expires), time.Millisecond)
		}
	}
	call, done := detached(ctx, o.PublishTimeout)
	defer done()
	errs := o.callPublisher(call, o.Publisher, msgs)
	for i, r := range records {
		if errors.Is(errs[i], settle.ErrDuplicate) && (r.message.ID == r.idText || r.d.Attempt > 1) {
			errs[i] = nil // a queue table stored it on an earlier try
		}
	}
	if slices.Contains(errs, nil) {
		o.health.setSending(nil)
		if outage := o.history.recordSuccess(); outage > 0 {
			o.Box.o.Logger.Info("outbox: publishing recovered", "outbox", o.Box.name, "away", outage)
		}
	}
	return errs
}

// callPublisher returns the publisher's error for each message. If the whole call fails with an error that
// one message can cause, such as a panic, it publishes each message separately.
func (o *publishRun) callPublisher(ctx context.Context, to settle.Publisher, msgs []settle.Message) []error {
	if queues, ok := to.(router); ok { // each queue's call fails separately
		return queues.route(msgs, func(to settle.Publisher, own []settle.Message) []error { return o.callPublisher(ctx, to, own) })
	}
	err := publishGuarded(ctx, to, msgs)
	errs := settle.PublishErrors(err, len(msgs))
	a := classify(err)
	var each *settle.PublishError
	known := errors.As(err, &each)
	if known && a == resultPanicked {
		o.Box.log.report(slog.LevelError, "publisher panicked after the broker's confirm", len(msgs), "", err)
	}
	if known || len(msgs) == 1 || a != resultInvalid && a != resultPanicked {
		return errs
	}
	group := o.Box.operation(ctx, "outbox publish").Failed(len(msgs), err)
	for i := range msgs {
		group.RepeatPart(func() bool {
			errs[i] = o.callPublisher(ctx, to, msgs[i:i+1])[0]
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

// sendWave publishes a wave and evaluates each result.
func (o *publishRun) sendWave(ctx context.Context, wave []*record) {
	c := &call{records: wave}
	o.perform(ctx, c)
	o.evaluate(c, false)
	o.prune()
}

// perform makes a call and stores its results.
func (o *publishRun) perform(ctx context.Context, c *call) {
	c.known = make([]bool, len(c.records))
	for i, r := range c.records {
		c.known[i] = o.history.succeededSince(r.idText)
	}
	c.began = time.Now()
	c.errs = o.attempt(ctx, c.records...)
	if o.stalls != nil {
		o.stalls.observe(c)
	}
}

// evaluate applies the results of a call. othersAccepted is true if a concurrent call had a success.
func (o *publishRun) evaluate(c *call, othersAccepted bool) {
	lastTaken := -1
	for i, err := range c.errs {
		if err == nil {
			lastTaken = i
			othersAccepted = true
		}
	}
	for i, r := range c.records {
		err := c.errs[i]
		switch a := resultOf(r, err); {
		case a == resultAccepted:
			o.last = r
			o.accept(r)
		case a == resultInvalid, a == resultRejected && c.known[i]:
			o.deadLetter(r, r.d.Attempt-1, err)
		case a == resultRejected:
			r.rejection = err
			o.history.recordRejection(r.idText, i < lastTaken)
		case a == resultUnconfirmed && !r.repeated: // the rejected message may be another batch's on the same channel
			r.repeated = true
		case a == resultUnknownQueue:
			o.holdDestination(r, err, o.park)
		case a == resultMissing:
			o.postponeMissing(r, err, othersAccepted)
		default:
			o.postpone(r, a, err, othersAccepted)
		}
	}
}

// prune removes the records that have a verdict, and those behind a postponed record with the same
// key.
func (o *publishRun) prune() {
	waits := make(map[string]bool)
	o.pending = slices.DeleteFunc(o.pending, func(r *record) bool {
		key := r.message.Key
		if r.postponed && key != "" {
			waits[key] = true
		}
		return r.postponed || r.verdict.Action != settle.ActionRelease || waits[key]
	})
}

// maxStrikes is how often an ambiguous error must hit a record before the record counts as its
// cause.
const maxStrikes = 3

// configGrace is how long a record that fails with a configuration error holds back later ones with
// its key.
const configGrace = 5 * time.Second

// outageBackoffs is how long records keep their position while the broker accepts nothing, in multiples
// of MaxBackoff.
const outageBackoffs = 3

// postpone sets the verdict of a record that failed but may succeed later. othersAccepted is true if
// the broker accepted other records meanwhile.
func (o *publishRun) postpone(r *record, a publishResult, err error, othersAccepted bool) {
	r.postponed = true
	strikes, fresh := o.history.strike(r.idText, othersAccepted)
	switch {
	case a == resultPanicked, a == resultBusy && strikes > 0, a == resultTimeout && fresh, fresh && strikes >= maxStrikes:
		o.park(r, err)
	case a == resultBusy:
		o.deferRecord(r, err)
	case o.several && fresh: // the broker works, so the relay stays ready
		r.verdict = settle.Verdict{Action: actionDefer, Delay: o.history.pause(), Cause: err}
	case o.background, o.several && !isUnreachable(err):
		o.logBlocked(err)
		o.Box.emit(Event{Kind: EventHeld, Records: 1, Err: err})
		o.deferRecord(r, err)
		r.verdict.Delay = min(r.verdict.Delay, o.MaxBackoff)
	default:
		o.blocked = err
		if o.history.outage() > outageBackoffs*o.MaxBackoff {
			o.deferRecord(r, err) // later records may have another destination
		}
	}
}

// postponeMissing sets the verdict of a record that lacks its destination or a permission. The try counts
// unless the broker may be rejecting every record.
func (o *publishRun) postponeMissing(r *record, err error, othersAccepted bool) {
	strikes, fresh := o.history.strike(r.idText, othersAccepted)
	if strikes == 0 {
		for _, held := range o.sameDestination(r) {
			o.history.recordRejection(held.idText, false)
		}
	}
	switch {
	case fresh && strikes == 1 && !r.repeated: // a denial of every record may just have ended
		r.repeated = true
	case fresh, strikes > 0 && !o.history.rejectsAll(), !isConfigError(err) && o.history.blamesOne():
		o.holdDestination(r, err, o.park)
	case isConfigError(err) && o.history.outage() <= configGrace:
		r.postponed = true
		o.deferRecord(r, err)
	default:
		o.holdDestination(r, err, o.deferRecord)
	}
}

// holdDestination calls hold for r and the records that must stay behind it. The key's records for other
// destinations continue, because a misspelled one would block them for hours.
func (o *publishRun) holdDestination(r *record, err error, hold func(*record, error)) {
	for _, held := range o.sameDestination(r) {
		hold(held, err)
	}
}

// sameDestination returns r, and the later pending records with its key and destination.
func (o *publishRun) sameDestination(r *record) []*record {
	if r.message.Key == "" {
		return []*record{r}
	}
	later := slices.Clone(o.pending[slices.Index(o.pending, r):])
	return slices.DeleteFunc(later, func(other *record) bool {
		return other.message.Key != r.message.Key || other.message.To != r.message.To
	})
}

// diagnose runs when every pending record was rejected or waits behind a rejected one, and nothing
// was accepted since. It publishes another record as a probe, if there is one, to see whether the
// broker accepts any. It reports whether publishing should continue.
func (o *publishRun) diagnose(ctx context.Context) bool {
	suspects, behind := split(o.pending)
	switch first := suspects[0]; {
	case len(behind) > 0 && time.Since(o.began) < o.PublishTimeout:
		next := behind[0]
		o.sendWave(ctx, []*record{next})
		if o.last != next {
			return true
		}
		for _, r := range suspects {
			if r.message.Key == next.message.Key { // it has been overtaken
				o.deadLetter(r, r.d.Attempt-1, r.rejection)
			}
		}
		o.prune()
		return true
	case !o.history.rejectsAll():
		if o.history.blamesOne() {
			o.deadLetter(first, first.d.Attempt-1, first.rejection)
			return false
		}
	case o.last != nil && o.attempt(ctx, o.last)[0] == nil: // the probe is a duplicate of an accepted record
		for _, r := range suspects { // the history may have evicted them
			o.history.recordRejection(r.idText, true)
		}
		return true
	}
	for _, r := range suspects {
		o.deferRecord(r, r.rejection)
	}
	return false
}

// split separates the rejected records from the others.
func split(records []*record) (suspects, behind []*record) {
	for _, r := range records {
		if r.rejection != nil {
			suspects = append(suspects, r)
		} else {
			behind = append(behind, r)
		}
	}
	return suspects, behind
}

// accept sets the verdict of a record that the broker has confirmed.
func (o *publishRun) accept(r *record) {
	r.verdict = settle.Verdict{Action: settle.ActionAck}
	if o.Done == OnMark {
		r.verdict = settle.Verdict{Action: settle.ActionRetry, Delay: o.pause(r.d.Attempt)}
	}
	o.history.forget(r.idText)
	o.Box.emit(Event{Kind: EventSent, Record: r.idText, Sends: r.d.Attempt})
}

// park holds back a record that fails while others succeed. The try counts toward MaxSends, and the
// wait grows with each try.
func (o *publishRun) park(r *record, err error) {
	r.verdict = settle.Verdict{Action: settle.ActionRetry, Cause: err}
	o.Box.emit(Event{Kind: EventParked, Record: r.idText, Sends: r.d.Attempt - 1, Err: err})
}

// actionDefer holds back a record and its key without counting a send. The relay's queue replaces its
// Drop statement for this purpose; see [parkSQL].
const actionDefer = settle.ActionDrop

// deferRecord defers a record because the broker accepts nothing. Other records are tried meanwhile.
func (o *publishRun) deferRecord(r *record, err error) {
	r.verdict = settle.Verdict{Action: actionDefer, Delay: o.history.pause(), Cause: err}
	o.health.setSending(o.publisherFailure(err))
}

// deadLetter sets the verdict of a record that is not sent again.
func (s *session) deadLetter(r *record, sends int, reason error) {
	if errors.Is(reason, settle.ErrUnroutable) {
		reason = fmt.Errorf("%w; declare the destination, then call SendAgain", reason)
	}
	r.verdict = settle.Verdict{Action: settle.ActionDeadLetter, Cause: reason}
	s.history.forget(r.idText)
	s.Box.emit(Event{Kind: EventSetAside, Record: r.idText, Sends: sends, Err: reason})
}
