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

// This file offers a batch of records to the publisher, and finds out what a refusal is about: one
// record, or all of them. The words of a broker do not tell, as a missing right may be that to one destination or
// to every one. So a record is at fault if it is refused, others are taken, and it is refused again.

// offer is one batch on its way to the publisher.
type offer struct {
	*sending
	open []*record // without a verdict, in order
	last *record   // the last one that was taken
	held error     // why it is time to wait

	began time.Time
}

// publish sends records and gives each its verdict: those of one key one after the other, so that none overtakes
// another, and with each of them one of every other key. It returns an error if it is time to wait, because the broker is away:
// what it did not take by then is given back, at no cost, and keeps its place.
func (s *sending) publish(ctx context.Context, records []*record) (held error) {
	o := &offer{sending: s, open: records, began: time.Now()}
	for len(o.open) > 0 && o.held == nil && ctx.Err() == nil {
		wave := o.next()
		if len(wave) == 0 && !o.resolve(ctx) {
			break
		}
		o.send(ctx, wave)
	}
	return o.held
}

// next returns what is offered next: what was refused before others were taken, by itself, so that those
// do not suffer from it again; else the records without a key and the first of each key, without those behind one that was refused.
func (o *offer) next() (wave []*record) {
	for _, r := range o.open {
		if r.refusal != nil && o.standing.passed(r.text) {
			wave = append(wave, r)
		}
	}
	if len(wave) > 0 {
		return wave
	}
	taken := make(map[string]bool)
	for _, r := range o.open {
		key := r.message.Key
		if key != "" && taken[key] {
			continue
		}
		taken[key] = true
		if r.refusal == nil {
			wave = append(wave, r)
		}
	}
	return wave
}

// call has the publisher send records, and returns the error of each.
func (o *offer) call(ctx context.Context, records ...*record) []error {
	msgs := make([]settle.Message, len(records))
	for i, r := range records {
		msgs[i] = r.message
		if !r.d.Expires.IsZero() {
			msgs[i].Expires = max(time.Until(r.d.Expires), time.Millisecond)
		}
	}
	call, done := detached(ctx, o.PublishTimeout)
	defer done()
	errs := o.offer(call, msgs)
	for i, r := range records {
		if errors.Is(errs[i], settle.ErrDuplicate) && (r.message.ID == r.text || r.d.Attempt > 1) {
			errs[i] = nil // a queue table has it from the last time
		}
	}
	if slices.Contains(errs, nil) {
		o.health.setPublisher(nil)
		if away := o.standing.took(); away > 0 {
			o.Box.o.Logger.Info("outbox: publishing recovered", "outbox", o.Box.name, "away", away)
		}
	}
	return errs
}

// offer hands messages to the publisher, and returns the error of each. Where it fails them all by one error that may be the fault of
// one, such as a panic, each is offered alone.
func (o *offer) offer(ctx context.Context, msgs []settle.Message) []error {
	err := settle.PublishThrough(ctx, nil, settle.Place{}, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return o.Publisher.Publish(ctx, msgs...)
	})
	errs := settle.PublishErrors(err, len(msgs))
	a := answerOf(err)
	var each *settle.PublishError
	known := errors.As(err, &each)
	if known && a == panicked {
		o.Box.voice.tell(slog.LevelError, "publisher panicked after the broker's confirm", len(msgs), "", err)
	}
	if known || len(msgs) == 1 || a != impossible && a != panicked {
		return errs
	}
	for i := range msgs {
		errs[i] = o.offer(ctx, msgs[i:i+1])[0]
	}
	return errs
}

// send offers a wave and judges what came of it.
func (o *offer) send(ctx context.Context, wave []*record) {
	if len(wave) == 0 {
		return
	}
	known := make([]bool, len(wave)) // others were taken since it was refused
	for i, r := range wave {
		known[i] = o.standing.passed(r.text)
	}
	errs := o.call(ctx, wave...)
	lastTaken := -1
	for i, err := range errs {
		if answerOf(err) == taken {
			lastTaken = i
		}
	}
	for i, r := range wave {
		err := errs[i]
		switch a := answerOf(err); {
		case a == taken:
			o.last = r
			o.taken(r)
		case a == impossible, a == refused && known[i]:
			o.setAside(r, r.d.Attempt-1, err)
		case a == refused:
			r.refusal = err
			o.standing.refuse(r.text, i < lastTaken)
		case a == unsure && !r.repeated: // the one at fault may be another batch's, on the same channel
			r.repeated = true
		default:
			o.wait(r, a, err, lastTaken >= 0)
		}
	}
	o.sift()
}

// sift drops what has its verdict, and what waits behind a record of its key that is to be tried later.
func (o *offer) sift() {
	waits := make(map[string]bool)
	o.open = slices.DeleteFunc(o.open, func(r *record) bool {
		key := r.message.Key
		if r.later && key != "" {
			waits[key] = true
		}
		return r.later || r.verdict.Action != settle.ActionRelease || waits[key]
	})
}

// maxStrikes is how often a record is alone with an answer that may be about all before it is taken for one about the record.
const maxStrikes = 3

// cureTime is how long settings or rights may take to be put right before a record that they keep back is overtaken.
const cureTime = 5 * time.Second

// patience is for how many times MaxBackoff records keep their place while the broker takes nothing.
const patience = 3

// wait gives its verdict to a record that was not taken and may be later. beside: others of the call were.
func (o *offer) wait(r *record, a answer, err error, beside bool) {
	r.later = true
	strikes, fresh := o.standing.strike(r.text, beside)
	switch {
	case a == panicked, a == notNow && strikes > 0, a == late && fresh, fresh && strikes >= maxStrikes:
		o.park(r, err)
	case a == notNow:
		o.putOff(r, err)
	default:
		if o.held = err; o.standing.spell() > patience*o.MaxBackoff {
			o.putOff(r, err) // those behind it may have another destination
		}
	}
}

// resolve is called if all that is left was refused, or waits behind that, and nothing was taken since. It
// finds one that shows whether others are taken, and reports whether there is more to do.
func (o *offer) resolve(ctx context.Context) bool {
	suspects, behind := split(o.open)
	switch first := suspects[0]; {
	case len(behind) > 0 && time.Since(o.began) < o.PublishTimeout && (!setUp(first.refusal) || o.standing.spell() > cureTime):
		next := behind[0]
		o.send(ctx, []*record{next})
		if o.last != next {
			return true
		}
		for _, r := range suspects {
			if r.message.Key == next.message.Key { // it has been overtaken
				o.setAside(r, r.d.Attempt-1, r.refusal)
			}
		}
		o.sift()
		return true
	case !setUp(first.refusal) && !o.standing.all():
		if o.standing.believe() {
			o.setAside(first, first.d.Attempt-1, first.refusal)
			return false
		}
	case o.last != nil && o.call(ctx, o.last)[0] == nil: // it is taken once more
		for _, r := range suspects { // they may have been forgotten
			o.standing.refuse(r.text, true)
		}
		return true
	}
	for _, r := range suspects {
		o.putOff(r, r.refusal)
	}
	return false
}

// split returns the records that were refused and the others.
func split(records []*record) (suspects, behind []*record) {
	for _, r := range records {
		if r.refusal != nil {
			suspects = append(suspects, r)
		} else {
			behind = append(behind, r)
		}
	}
	return suspects, behind
}

// taken gives its verdict to a record that the broker has.
func (o *offer) taken(r *record) {
	r.verdict = settle.Verdict{Action: settle.ActionAck}
	if o.Done == OnMark {
		r.verdict = settle.Verdict{Action: settle.ActionRetry, Delay: o.pause(r.d.Attempt)}
	}
	o.standing.forget(r.text)
	o.Box.tell(Event{Kind: EventSent, Record: r.text, Sends: r.d.Attempt})
}

// park keeps a record that is alone with its trouble where it is, for longer each time. That counts.
func (o *offer) park(r *record, err error) {
	r.verdict = settle.Verdict{Action: settle.ActionRetry, Cause: err}
	o.Box.tell(Event{Kind: EventParked, Record: r.text, Sends: r.d.Attempt - 1, Err: err})
}

// putOff is the verdict on a record that is kept where it is for a while, and its key with it, at no cost.
const putOff = settle.ActionDrop

// putOff has a record tried later, because nothing is taken. Others are tried meanwhile.
func (o *offer) putOff(r *record, err error) {
	r.verdict = settle.Verdict{Action: putOff, Delay: o.standing.pause(), Cause: err}
	o.health.setPublisher(err)
}

// setAside gives its verdict to a record that is sent no more.
func (s *sending) setAside(r *record, sends int, reason error) {
	if errors.Is(reason, settle.ErrUnroutable) {
		reason = fmt.Errorf("%w; declare the destination, then call SendAgain", reason)
	}
	r.verdict = settle.Verdict{Action: settle.ActionDeadLetter, Cause: reason}
	s.standing.forget(r.text)
	s.Box.tell(Event{Kind: EventSetAside, Record: r.text, Sends: sends, Err: reason})
}
