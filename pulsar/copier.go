package pulsar

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

const (
	// copyPatience is how long a Settle call waits for copies to be confirmed.
	copyPatience = time.Second
	// copyGiveUp is how long a copy may go without an answer, beside the time for its upload, before it is sent again.
	copyGiveUp = 30 * time.Second
)

// copier sends the copies of one session: counted retries, snoozes and dead letters.
//
// A copy that is not confirmed in time stays under way, and its delivery is put
// back with an error; asked again, the settler looks at the same copy, so that a
// slow topic gets no second one. While a topic cannot be written, one copy at a time is tried, now and then:
// the settlers are needed for what does not go there.
type copier struct {
	c         *consumer
	uncounted sync.Once // that a retry goes without its count was told
	unsnoozed sync.Once // that a snooze goes without its count was reported
	unlabeled sync.Once // that a copy goes without its schema was told
	unseen    sync.Once // that a key could not be looked at was told

	mu    sync.Mutex // guards what follows
	stuck map[string]*obstacle
}

// obstacle is why a topic cannot be written.
type obstacle struct {
	err    error
	trying bool
	told   bool          // NoticeBlocked was sent
	pause  time.Duration // between two tries
	next   time.Time     // of the next
}

const (
	minPause = 50 * time.Millisecond
	maxPause = time.Second
)

// wait has the next try wait, longer each time.
func (o *obstacle) wait() {
	o.pause = min(max(2*o.pause, minPause), maxPause)
	o.next = time.Now().Add(o.pause)
}

func newCopier(c *consumer) *copier { return &copier{c: c, stuck: make(map[string]*obstacle)} }

var errUnconfirmed = errors.New("the copy is not confirmed yet")

// copyGroup is the copies of one Settle call that go to one topic.
type copyGroup struct {
	to   *sender
	all  []int // into the batch
	safe []int // of all: confirmed
}

// copy sends the copies of s and waits for them, topic beside topic. What is
// safe is added to what s acknowledges; the others get their error and are put back.
func (k *copier) copy(ctx context.Context, s *settling) {
	ctx, cancel := context.WithTimeout(ctx, copyPatience)
	defer cancel()
	groups := make(map[*sender]*copyGroup)
	for _, i := range s.copies {
		to := k.sender(s, i)
		if groups[to] == nil {
			groups[to] = &copyGroup{to: to}
		}
		groups[to].all = append(groups[to].all, i)
	}
	var topics sync.WaitGroup
	for _, h := range groups {
		topics.Go(func() { k.send(ctx, s, h) })
	}
	topics.Wait()
	for _, h := range groups {
		for _, i := range h.safe {
			s.ack(i)
		}
	}
	s.copies = s.copies[:0]
}

// send sends one group, by one copy first if the topic is stuck.
func (k *copier) send(ctx context.Context, s *settling, h *copyGroup) {
	all := h.all
	trying, err := k.enter(h.to)
	if err == nil && trying {
		err = k.attempt(ctx, s, h, all[:1])
		all = all[1:]
	}
	if err == nil {
		err = k.attempt(ctx, s, h, all)
		all = nil
	}
	for _, i := range all {
		k.putBack(s, i, err)
	}
	k.result(h, trying, err)
}

// sender is where the copy for a verdict goes.
func (k *copier) sender(s *settling, i int) *sender {
	if s.batch[i].Verdict.Action == settle.ActionDeadLetter {
		return k.c.broker.copies(k.c.set.deadLetter)
	}
	return k.c.broker.copies(s.delivery(i).from.copies)
}

// enter asks whether a topic may be tried. While it is stuck one caller at a
// time may, with one copy; the others get the reason.
func (k *copier) enter(to *sender) (trying bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	o := k.stuck[to.topic()]
	switch {
	case o == nil:
		return false, nil
	case o.trying, time.Now().Before(o.next):
		return false, o.err
	}
	o.trying = true
	return true, nil
}

// result takes note of what became of a topic: it is stuck when it is to blame,
// and free again when it has confirmed something.
func (k *copier) result(h *copyGroup, trying bool, blame error) {
	topic := h.to.topic()
	var notice settle.Notice
	k.mu.Lock()
	o := k.stuck[topic]
	switch {
	case blame != nil && o == nil:
		o = &obstacle{err: blame}
		o.wait()
		k.stuck[topic] = o
		if o.told = !settle.IsRefused(blame); o.told { // what is refused the runtime tells, once a reason
			notice = settle.Notice{Kind: settle.NoticeBlocked, Err: blame}
		}
	case blame == nil && o != nil && len(h.safe) > 0:
		delete(k.stuck, topic)
		if o.told {
			notice = settle.Notice{Kind: settle.NoticeUnblocked}
		}
	case trying && o != nil:
		o.trying = false
		if blame != nil {
			o.err = blame
			o.wait()
		}
	}
	k.mu.Unlock()
	if notice.Kind != 0 {
		k.c.notify(notice)
	}
}

// attempt sends copies to one topic and waits for their answers. It returns an
// error when the topic, and not a message, is to blame.
func (k *copier) attempt(ctx context.Context, s *settling, h *copyGroup, all []int) (blame error) {
	for _, i := range all {
		d := s.delivery(i)
		if d.rare == nil {
			d.rare = new(rare)
		}
		if d.rare.apart {
			continue
		}
		if letter := d.rare.letter; letter != nil && letter.silent(copyGiveUp) {
			h.to.discard(letter.by)
			d.rare.letter = nil
		}
		if d.rare.letter == nil {
			if ctx.Err() != nil { // its turn did not come
				d.rare.unmade = k.unconfirmed(h.to)
				continue
			}
			letter, err := k.letter(ctx, h.to, d, s.batch[i].Verdict)
			if err != nil {
				d.rare.unmade = err
				continue
			}
			d.rare.letter = h.to.send(ctx, []*client.ProducerMessage{letter})
		}
	}
	for _, i := range all {
		d := s.delivery(i)
		r := d.rare
		var err error
		switch {
		case r.unmade != nil:
			err, r.unmade = r.unmade, nil
			if to := classify(err, toProduce).refusedBy(h.to.topic(), err); to != nil {
				err = to
			}
			k.putBack(s, i, err)
			continue
		case r.apart && ctx.Err() != nil: // its turn did not come
			k.putBack(s, i, k.unconfirmed(h.to))
			continue
		case r.apart:
			err = k.one(ctx, h.to, d, s.batch[i].Verdict)
		case !r.letter.wait(ctx):
			blame = k.unconfirmed(h.to)
			k.putBack(s, i, blame)
			continue
		default:
			_, err = r.letter.answer(0)
		}
		if err == nil {
			h.safe = append(h.safe, i) // the letter is kept: should the acknowledgement fail, no second copy is sent
			continue
		}
		r.letter = nil
		switch {
		case ofOne(err):
			r.bare, err = true, k.refusedOne(h.to, d, err)
		case wasRefused(err):
			r.apart = true
		case errors.Is(err, errNoTurn): // it is asked again
		case !errors.Is(err, errUnsent):
			if to := classify(err, toProduce).refusedBy(h.to.topic(), err); to != nil {
				err = to
			}
			blame = err
		}
		k.putBack(s, i, err)
	}
	return blame
}

// one sends a copy by itself. It waits for longer than for others, as what it does
// not wait for is sent again, but not for its turn: the settler is needed for what needs no copy.
func (k *copier) one(patience context.Context, to *sender, d *delivery, v settle.Verdict) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(patience), 5*copyPatience+uploading(len(d.Body)))
	defer cancel()
	letter, err := k.letter(ctx, to, d, v)
	if err != nil {
		return err
	}
	return to.one(ctx, patience, letter)
}

// refusedOne is the error for a copy that the topic does not take, mostly because of its size: the original was
// smaller by what a copy tells. The next one tells nothing but what it must. If that is refused too, so is the settlement.
func (k *copier) refusedOne(to *sender, d *delivery, err error) error {
	if !d.rare.bare {
		return fmt.Errorf("pulsar: copy rejected; retrying without settle's properties: %w", err)
	}
	return classify(err, toProduce).refusedBy(to.topic(), err)
}

// retryUncounted has a message come again whose copy is refused, as without CountedCopies.
func (k *copier) retryUncounted(s *settling, i int, err error) {
	d := s.delivery(i)
	k.c.work.mu.Lock()
	k.c.work.leave(d)
	k.c.work.mu.Unlock()
	if s.batch[i].Verdict.Action == settle.ActionSnooze {
		k.c.giveBack([]*delivery{d}, false)
		k.unsnoozed.Do(func() {
			k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: counted copy rejected; the snoozed message is redelivered without one, so Delivery.Snoozes does not grow: %w", err)})
		})
		return
	}
	k.c.giveBack([]*delivery{d}, true)
	k.uncounted.Do(func() {
		k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: counted copy rejected; the message is retried without one, so its attempt count may reset: %w", err)})
	})
}

// letter is the copy for a verdict about d, with what the library cannot copy: the version of its
// schema and the kind of its key.
func (k *copier) letter(ctx context.Context, to *sender, d *delivery, v settle.Verdict) (*client.ProducerMessage, error) {
	var m *client.ProducerMessage
	var label []byte
	var err error
	switch v.Action {
	case settle.ActionDeadLetter:
		m = deadCopy(d, k.c.set.Name(), v.Cause)
		label, err = k.label(ctx, to, d)
	case settle.ActionSnooze:
		m, label = snoozeCopy(d), d.native.SchemaVersion()
	default:
		m, label = retryCopy(d), d.native.SchemaVersion()
	}
	if err != nil {
		return nil, err
	}
	if len(label) > 0 {
		m.Properties[clientlib.SchemaVersionProperty] = hex.EncodeToString(label)
	}
	ofBytes, err := k.keyOfBytes(ctx, d)
	if err != nil && classify(err, toConsume).kind == isAway {
		return nil, err
	}
	if err != nil {
		k.unseen.Do(func() {
			k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: cannot check whether a key is binary; the copy keeps it as text: %w", err)})
		})
	}
	if ofBytes {
		m.Properties[clientlib.BinaryKeyProperty] = ""
		m.Properties[PropertyKey] = keyBytes
	} else if v.Action == settle.ActionDeadLetter && maybeBytes(m.Key) && !d.isBare() {
		m.Properties[PropertyKey] = keyText // who sends it back need not look
	}
	return m, nil
}

// keyOfBytes reports whether the key of d is one of bytes. A counted copy says so itself.
func (k *copier) keyOfBytes(ctx context.Context, d *delivery) (bool, error) {
	if properties := d.native.Properties(); d.from.mark.on(properties) {
		return properties[PropertyKey] == keyBytes, nil
	}
	if !maybeBytes(d.native.Key()) {
		return false, nil
	}
	return answerTo(ctx, k.c.broker, &d.rare.ofBytes, func(ctx context.Context) (bool, error) {
		return k.c.broker.keyOfBytes(ctx, d.native)
	})
}

// The values of PropertyKey.
const (
	keyBytes = "bytes"
	keyText  = "text"
)

// label is the version that the schema of d has on the topic that its dead letter goes to; empty if it
// has none. One that the topic does not take is left out, unless the topic takes nothing else.
func (k *copier) label(ctx context.Context, to *sender, d *delivery) ([]byte, error) {
	if len(d.native.SchemaVersion()) == 0 {
		return nil, nil
	}
	label, err := answerTo(ctx, k.c.broker, &d.rare.label, func(ctx context.Context) ([]byte, error) {
		return k.c.broker.relabel(ctx, d, to.topic())
	})
	if err == nil || !said(err, wire.IncompatibleSchema, "") || to.enforced.Load() {
		return label, err
	}
	k.unlabeled.Do(func() {
		k.c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("pulsar: dead-letter topic rejected the schema; dead letters are published without it: %w", err)})
	})
	return nil, nil
}

func (k *copier) unconfirmed(to *sender) error {
	if k.c.isLost() {
		return k.c.why
	}
	return fmt.Errorf("pulsar: topic %q: %w", to.topic(), errUnconfirmed)
}

// putBack ends the claim on a delivery whose copy is not safe. A retry or snooze needs no copy to be redelivered.
func (k *copier) putBack(s *settling, i int, err error) {
	if s.batch[i].Verdict.Action != settle.ActionDeadLetter && settle.IsRefused(err) {
		k.retryUncounted(s, i, err)
		return
	}
	s.batch[i].Err = err
	k.c.work.mu.Lock()
	k.c.work.putBack(s.delivery(i))
	k.c.work.mu.Unlock()
}
