package settletest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// The cases of dead letters that are looked at, sent back and deleted, and of depth. A source that offers neither skips them.

// letters opens a queue and returns its dead letters.
func (c *trial) letters() deadletter.Queue {
	c.Helper()
	c.open(c.capped(5))
	source, ok := c.queue.Source.(deadletter.Source)
	if !ok {
		c.Skipf("the source has no method DeadLetters")
	}
	return source.DeadLetters(c.queue.DeadLetter)
}

// causeOf is the cause that a message of that name dies of in these cases: one of two.
func causeOf(name string) error {
	if strings.HasSuffix(name, "1") || strings.HasSuffix(name, "3") {
		return errors.New("settletest: no such customer")
	}
	return errors.New("settletest: timeout")
}

func die(_ context.Context, d *settle.Delivery) settle.Outcome {
	return settle.DeadLetter(causeOf(nameOf(d.Body)))
}

// bury publishes messages, one after the other, and has them dead-lettered in that order.
func (c *trial) bury(all ...string) {
	c.Helper()
	s := c.serve(setup{handler: die})
	s.opened()
	for _, name := range all {
		c.publish(name)
		c.await(func() bool { return c.journal.ended(name) > 0 }, "message %q was not dead-lettered", name)
	}
	s.stop()
}

// listed returns the names of all letters, read in pages of that size; 0: the default.
func (c *trial) listed(q deadletter.Queue, query deadletter.Query) []string {
	c.Helper()
	var got []string
	for more := true; more; {
		ctx, cancel := c.soon()
		page, next, err := deadletter.List(ctx, q, query)
		cancel()
		if err != nil {
			c.halt("listing the letters after %q failed: %v", query.After, err)
		}
		if query.Limit > 0 && len(page) > query.Limit {
			c.halt("a page of %d letters has %d", query.Limit, len(page))
		}
		for _, l := range page {
			got = append(got, nameOf(l.Message.Body))
		}
		if len(got) > 1000 {
			c.halt("the pages do not end")
		}
		more, query.After = next != "", next
	}
	return got
}

// lie waits until the letters are those, in that order.
func (c *trial) lie(q deadletter.Queue, query deadletter.Query, want ...string) {
	c.Helper()
	c.are(func() []string { return c.listed(q, query) }, want)
}

// lieAnyhow is lie where the order is not what the case is about: what has given letters back may have changed it.
func (c *trial) lieAnyhow(q deadletter.Queue, want ...string) {
	c.Helper()
	c.are(func() []string { return slices.Sorted(slices.Values(c.listed(q, deadletter.Query{}))) }, want)
}

// are waits until what look returns is what is wanted.
func (c *trial) are(look func() []string, want []string) {
	c.Helper()
	var got []string
	if !c.within(func() bool { got = look(); return slices.Equal(got, want) }) {
		c.halt("the dead letters are %q, and should be %q. %s", got, want, c.journal)
	}
}

func caseDeadList(c *trial) {
	q := c.letters()
	all := names(5)
	c.bury(all...)
	backwards := slices.Clone(all)
	slices.Reverse(backwards)
	for range 3 { // looking changes nothing
		c.lie(q, deadletter.Query{Limit: 2}, all...)
		c.lie(q, deadletter.Query{Limit: 2, Newest: true}, backwards...)
	}
	ctx, cancel := c.soon()
	defer cancel()
	page, _, err := deadletter.List(ctx, q, deadletter.Query{})
	if err != nil || len(page) != len(all) {
		c.halt("a list without a limit has %d letters, and the error %v", len(page), err)
	}
	for i, l := range page {
		one, err := deadletter.Get(ctx, q, l.ID)
		if err != nil || nameOf(one.Message.Body) != all[i] {
			c.halt("the dead letter %q of message %q cannot be read: %v", l.ID, all[i], err)
		}
		if l.Attempts > 1 || l.Source != "" && l.Source != c.queue.Source.Name() {
			c.fail("the dead letter of %q has %d attempts and came from %q, and should have 1 and come from %q", all[i], l.Attempts, l.Source, c.queue.Source.Name())
		}
		if l.Cause != "" && l.Cause != causeOf(all[i]).Error() {
			c.fail("the dead letter of %q has the cause %q, and should have %q", all[i], l.Cause, causeOf(all[i]))
		}
		if !l.At.IsZero() && time.Since(l.At).Abs() > time.Hour {
			c.fail("the dead letter of %q was dead-lettered at %v, and it is %v", all[i], l.At, time.Now())
		}
	}
	if _, err := deadletter.Get(ctx, q, "none"); !errors.Is(err, deadletter.ErrNotFound) {
		c.fail("getting a letter that is not there returned %v, and should return ErrNotFound", err)
	}
}

func caseDeadFilter(c *trial) {
	q := c.letters()
	c.bury(names(6)...)
	ctx, cancel := c.soon()
	defer cancel()
	first, _, err := deadletter.List(ctx, q, deadletter.Query{Limit: 1})
	if err != nil || len(first) != 1 {
		c.halt("the first letter cannot be listed: %v", err)
	}
	left := names(6)[1:]
	change := func(f deadletter.Filter, want int, by func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error)) {
		c.Helper()
		r, err := by(ctx, q, f, deadletter.Options{})
		if err != nil || r.Done != want || r.Refused != 0 {
			c.halt("%d dead letters were processed and %d rejected, with the error %v, and %d should go", r.Done, r.Refused, err, want)
		}
		c.lieAnyhow(q, left...)
	}
	change(deadletter.Filter{IDs: []string{first[0].ID}}, 1, deadletter.Delete)
	change(deadletter.Filter{IDs: []string{first[0].ID}}, 0, deadletter.Delete)
	change(deadletter.Filter{Until: time.Now().Add(-24 * time.Hour)}, 0, deadletter.SendBack)
	change(deadletter.Filter{From: "elsewhere"}, 0, deadletter.SendBack)
	if first[0].Cause != "" {
		left = []string{"m02", "m04", "m05"}
		change(deadletter.Filter{Cause: "no such customer"}, 2, deadletter.SendBack)
	}
	if back := 5 - len(left); c.queue.Remaining != nil {
		c.remains(back)
	}
}

func caseDeadSendBack(c *trial) {
	q := c.letters()
	m := settle.Message{Body: body("m00")}
	if !c.fixture.gap(RuleHeaders) {
		m = labelled("m00")
	}
	c.send(m)
	s := c.serve(setup{handler: c.plan(func(_ string, nth int) settle.Outcome {
		switch nth {
		case 1:
			return settle.Retry(errFault)
		case 2:
			return settle.DeadLetter(errFault)
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.ended("m00") == 1 }, "the message was not dead-lettered")
	ctx, cancel := c.soon()
	defer cancel()
	c.await(func() bool {
		r, err := deadletter.SendBack(ctx, q, deadletter.Filter{}, deadletter.Options{})
		if err != nil || r.Refused > 0 {
			c.halt("the dead letter was not redriven: %v, %v", r.Refusals, err)
		}
		return r.Done > 0
	}, "the dead letter is not listed")
	c.await(func() bool { return c.journal.ended("m00") == 2 }, "the message was not redelivered after it was redriven")
	s.stop()
	c.times(3, "m00")
	last := c.journal.callsOf("m00")[2].delivery
	if last.Attempt > 1 {
		c.fail("the redriven message has attempt %d, and should have 1", last.Attempt)
	}
	if first := c.journal.callsOf("m00")[0].delivery; last.ID != first.ID || last.Key != first.Key {
		c.fail("the message came with the ID %q and the key %q, and again with %q and %q", first.ID, first.Key, last.ID, last.Key)
	}
	if m.Headers != nil {
		c.sameLabels("the redriven message", last)
	}
	for _, name := range []string{settle.HeaderDeadCause, settle.HeaderDeadAttempt, settle.HeaderDeadSource, settle.HeaderDeadAt, "x-death"} {
		if _, there := last.Headers[name]; there {
			c.fail("the redriven message still has the header %q", name)
		}
	}
	c.lie(q, deadletter.Query{})
	c.remains(0)
}

func caseDeadAgain(c *trial) {
	q := c.letters()
	all := names(30)
	c.publish(all...)
	s := c.serve(setup{handler: die})
	c.await(func() bool { return c.journal.allEnded(all) && len(c.listed(q, deadletter.Query{})) == len(all) }, "not every message was dead-lettered")
	ctx, cancel := c.soon()
	defer cancel()
	r, err := deadletter.SendBack(ctx, q, deadletter.Filter{}, deadletter.Options{Progress: func(r deadletter.Result) {
		if r.Done == len(all)/2 { // what was sent has time to die again
			c.within(func() bool { return c.journal.count() > len(all) })
		}
	}})
	if err != nil || r.Done != len(all) || r.Refused > 0 {
		c.halt("%d letters were redriven and %d rejected, with the error %v, and %d were queued", r.Done, r.Refused, err, len(all))
	}
	c.await(func() bool {
		return c.journal.count() >= 2*len(all) && len(c.listed(q, deadletter.Query{})) == len(all)
	}, "not every message was dead-lettered again")
	s.stop()
	c.times(2, all...)
}

func caseDeadStopped(c *trial) {
	q := c.letters()
	all := names(40)
	c.publish(all...)
	s := c.serve(setup{handler: die})
	c.await(func() bool { return c.journal.allEnded(all) && len(c.listed(q, deadletter.Query{})) == len(all) }, "not every message was dead-lettered")
	s.stop()
	for range 3 {
		ctx, cancel := c.soon()
		_, err := deadletter.SendBack(ctx, q, deadletter.Filter{}, deadletter.Options{Progress: func(r deadletter.Result) {
			if r.Done+r.Refused == 5 {
				cancel()
			}
		}})
		if cancel(); err != nil && !errors.Is(err, context.Canceled) {
			c.halt("a walk whose context was cancelled returned %v", err)
		}
	}
	s = c.serve(setup{handler: ack})
	c.await(func() bool {
		ctx, cancel := c.soon()
		defer cancel()
		_, err := deadletter.SendBack(ctx, q, deadletter.Filter{}, deadletter.Options{})
		return err == nil && c.journal.count() >= 2*len(all) && !slices.ContainsFunc(all, func(name string) bool { return c.journal.ended(name) < 2 })
	}, "not every message was redelivered")
	s.stop()
	for _, name := range all {
		if n := c.journal.handled(name) - 1; n > 4 {
			c.fail("message %q came %d times after three walks that were stopped", name, n)
		}
	}
	c.lie(q, deadletter.Query{})
}

func caseDeadRefused(c *trial) {
	q := c.letters()
	c.needs(c.queue.Nowhere != "", "Nowhere")
	all := names(6)
	c.bury(all...)
	var gone, stay []string
	refused := func(name string) bool { return name == "m01" || name == "m04" }
	ctx, cancel := c.soon()
	defer cancel()
	err := q.Walk(ctx, deadletter.Query{Done: func(l *deadletter.Letter, err error) {
		name := nameOf(l.Message.Body)
		if err == nil {
			gone = append(gone, name)
		} else {
			stay = append(stay, fmt.Sprintf("%s: %v", name, err))
		}
		if refused(name) != (err != nil) {
			c.fail("sending back %q returned %v", name, err)
		}
	}}, func(l *deadletter.Letter) deadletter.Action {
		if refused(nameOf(l.Message.Body)) {
			l.To = c.queue.Nowhere
		}
		return deadletter.ActionSendBack
	})
	if err != nil || len(gone) != 4 || len(stay) != 2 {
		c.halt("the walk returned %v; %q went and %q stay, and the server rejects 2 of 6", err, gone, stay)
	}
	c.lie(q, deadletter.Query{}, "m01", "m04")
	if c.queue.Remaining != nil {
		c.remains(4)
	}
}

func caseDepth(c *trial) {
	c.open(c.capped(5))
	source, ok := c.queue.Source.(settle.DepthSource)
	if !ok {
		c.Skipf("the source has no method Depth")
	}
	var seen settle.Depth
	is := func(n *int, want int) bool { return n == nil || *n == want }
	has := func(ready, work, dead int) {
		c.Helper()
		if !c.within(func() bool {
			ctx, cancel := c.soon()
			defer cancel()
			var err error
			if seen, err = source.Depth(ctx, c.queue.DeadLetter); err != nil {
				c.halt("Depth returned %v", err)
			}
			return is(seen.Ready, ready) && is(seen.Delayed, 0) && is(seen.InWork, work) && is(seen.Dead, dead) && is(seen.Unsettled, ready+work)
		}) {
			text := func(n *int) string {
				if n == nil {
					return "unknown"
				}
				return fmt.Sprint(*n)
			}
			c.halt("%s are ready, %s delayed, %s in flight, %s unsettled and %s dead, and there are %d, 0, %d, %d and %d",
				text(seen.Ready), text(seen.Delayed), text(seen.InWork), text(seen.Unsettled), text(seen.Dead), ready, work, ready+work, dead)
		}
		if seen.Age != nil && (*seen.Age < 0 || *seen.Age > time.Hour || ready == 0 && *seen.Age != 0) {
			c.fail("with %d ready the next has an age of %v", ready, *seen.Age)
		}
	}
	wait := c.gate()
	with := setup{options: c.options(1), handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == "waits" {
			wait.pass()
		}
		return die(ctx, d)
	}}
	with.options.Prefetch = 1
	s := c.serve(with)
	s.opened()
	c.publish("m00", "m01")
	c.await(func() bool { return c.journal.allEnded(names(2)) }, "not every message was dead-lettered")
	c.publish("waits") // a queue in partitions keeps no order
	c.await(func() bool { return c.journal.working() == 1 && c.journal.handled("waits") == 1 }, "the last handler is not running")
	has(0, 1, 2)
	wait.open()
	c.await(func() bool { return c.journal.ended("waits") == 1 }, "the last message was not dead-lettered")
	s.stop()
	c.publish("m03", "m04")
	has(2, 0, 3)
	if seen.Ready == nil && seen.InWork == nil && seen.Unsettled == nil && seen.Dead == nil {
		c.fail("the source reports no value")
	}
}
