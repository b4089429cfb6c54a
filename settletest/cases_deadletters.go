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

// This file tests listing, redriving and deleting dead letters, and queue depth. A case is skipped
// if the source lacks the interface that it needs.

// openDeadLetters opens a queue and returns its dead-letter queue.
func (c *testCase) openDeadLetters() deadletter.Queue {
	c.Helper()
	c.open(c.limitSpec(5))
	source, ok := c.queue.Source.(deadletter.Source)
	if !ok {
		c.Skipf("the source has no method DeadLetters")
	}
	return source.DeadLetters(c.queue.DeadLetter)
}

// causeOf returns the cause with which the named message is dead-lettered. There are two causes, so
// that filters can select by cause.
func causeOf(name string) error {
	if strings.HasSuffix(name, "1") || strings.HasSuffix(name, "3") {
		return errors.New("settletest: no such customer")
	}
	return errors.New("settletest: timeout")
}

func deadLetterHandler(_ context.Context, d *settle.Delivery) settle.Outcome {
	return settle.DeadLetter(causeOf(nameOf(d.Body)))
}

// publishDead publishes the messages one at a time and dead-letters them in that order.
func (c *testCase) publishDead(all ...string) {
	c.Helper()
	s := c.serve(serviceConfig{handler: deadLetterHandler})
	s.awaitOpen()
	for _, name := range all {
		c.publish(name)
		c.await(func() bool { return c.journal.ended(name) > 0 }, "message %q was not dead-lettered", name)
	}
	s.stop()
}

// listDead returns the names of the dead letters on all pages of the query.
func (c *testCase) listDead(q deadletter.Queue, query deadletter.Query) []string {
	c.Helper()
	var got []string
	for more := true; more; {
		ctx, cancel := c.deadlineContext()
		page, next, err := deadletter.List(ctx, q, query)
		cancel()
		if err != nil {
			c.fatal("listing the letters after %q failed: %v", query.After, err)
		}
		if query.Limit > 0 && len(page) > query.Limit {
			c.fatal("a page of %d letters has %d", query.Limit, len(page))
		}
		for _, l := range page {
			got = append(got, nameOf(l.Message.Body))
		}
		if len(got) > 1000 {
			c.fatal("the pages do not end")
		}
		more = next != ""
		query.After = next
	}
	return got
}

// expectListed waits until the query lists exactly these dead letters, in order.
func (c *testCase) expectListed(q deadletter.Queue, query deadletter.Query, want ...string) {
	c.Helper()
	c.expectNames(func() []string { return c.listDead(q, query) }, want)
}

// expectListedAnyOrder is like expectListed, but ignores the order, which can change when an
// operation releases dead letters. want must be sorted.
func (c *testCase) expectListedAnyOrder(q deadletter.Queue, want ...string) {
	c.Helper()
	c.expectNames(func() []string { return slices.Sorted(slices.Values(c.listDead(q, deadletter.Query{}))) }, want)
}

// expectNames waits until list returns want.
func (c *testCase) expectNames(list func() []string, want []string) {
	c.Helper()
	var got []string
	if !c.eventually(func() bool { got = list(); return slices.Equal(got, want) }) {
		c.fatal("the dead letters are %q, and should be %q. %s", got, want, c.journal)
	}
}

func caseDeadList(c *testCase) {
	q := c.openDeadLetters()
	all := names(5)
	c.publishDead(all...)
	backwards := slices.Clone(all)
	slices.Reverse(backwards)
	for range 3 { // listing must not change the queue
		c.expectListed(q, deadletter.Query{Limit: 2}, all...)
		c.expectListed(q, deadletter.Query{Limit: 2, Newest: true}, backwards...)
	}
	ctx, cancel := c.deadlineContext()
	defer cancel()
	page, _, err := deadletter.List(ctx, q, deadletter.Query{})
	if err != nil || len(page) != len(all) {
		c.fatal("a list without a limit has %d letters, and the error %v", len(page), err)
	}
	for i, l := range page {
		one, err := deadletter.Get(ctx, q, l.ID)
		if err != nil || nameOf(one.Message.Body) != all[i] {
			c.fatal("the dead letter %q of message %q cannot be read: %v", l.ID, all[i], err)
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

func caseDeadFilter(c *testCase) {
	q := c.openDeadLetters()
	c.publishDead(names(6)...)
	ctx, cancel := c.deadlineContext()
	defer cancel()
	first, _, err := deadletter.List(ctx, q, deadletter.Query{Limit: 1})
	if err != nil || len(first) != 1 {
		c.fatal("the first letter cannot be listed: %v", err)
	}
	left := names(6)[1:]
	change := func(f deadletter.Filter, want int, by func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error)) {
		c.Helper()
		ctx, cancel := c.deadlineContext()
		defer cancel()
		r, err := by(ctx, q, f, deadletter.Options{})
		if err != nil || r.Done != want || r.Refused != 0 {
			c.fatal("%d dead letters were processed and %d rejected, with the error %v, and %d should go", r.Done, r.Refused, err, want)
		}
		c.expectListedAnyOrder(q, left...)
	}
	change(deadletter.Filter{IDs: []string{first[0].ID}}, 1, deadletter.Delete)
	change(deadletter.Filter{IDs: []string{first[0].ID}}, 0, deadletter.Delete)
	change(deadletter.Filter{Until: time.Now().Add(-24 * time.Hour)}, 0, deadletter.Redrive)
	change(deadletter.Filter{From: "elsewhere"}, 0, deadletter.Redrive)
	if first[0].Cause != "" {
		left = []string{"m02", "m04", "m05"}
		change(deadletter.Filter{Cause: "no such customer"}, 2, deadletter.Redrive)
	}
	if c.queue.Remaining != nil {
		redriven := 5 - len(left)
		c.expectRemaining(redriven)
	}
}

func caseDeadRedrive(c *testCase) {
	q := c.openDeadLetters()
	m := settle.Message{Body: body("m00")}
	if !c.fixture.hasGap(RuleHeaders) {
		m = withMetadata("m00")
	}
	c.send(m)
	s := c.serve(serviceConfig{handler: c.scripted(func(_ string, nth int) settle.Outcome {
		switch nth {
		case 1:
			return settle.Retry(errFault)
		case 2:
			return settle.DeadLetter(errFault)
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.ended("m00") == 1 }, "the message was not dead-lettered")
	ctx, cancel := c.deadlineContext()
	defer cancel()
	c.await(func() bool {
		r, err := deadletter.Redrive(ctx, q, deadletter.Filter{}, deadletter.Options{})
		if err != nil || r.Refused > 0 {
			c.fatal("the dead letter was not redriven: %v, %v", r.Refusals, err)
		}
		return r.Done > 0
	}, "the dead letter is not listed")
	c.await(func() bool { return c.journal.ended("m00") == 2 }, "the message was not redelivered after it was redriven")
	s.stop()
	c.expectCalls(3, "m00")
	last := c.journal.callsOf("m00")[2].delivery
	if last.Attempt > 1 {
		c.fail("the redriven message has attempt %d, and should have 1", last.Attempt)
	}
	if first := c.journal.callsOf("m00")[0].delivery; last.ID != first.ID || last.Key != first.Key {
		c.fail("the message came with the ID %q and the key %q, and again with %q and %q", first.ID, first.Key, last.ID, last.Key)
	}
	if m.Headers != nil {
		c.expectMetadata("the redriven message", last)
	}
	for _, name := range []string{settle.HeaderDeadCause, settle.HeaderDeadAttempt, settle.HeaderDeadSource, settle.HeaderDeadAt, "x-death"} {
		if _, there := last.Headers[name]; there {
			c.fail("the redriven message still has the header %q", name)
		}
	}
	c.expectListed(q, deadletter.Query{})
	c.expectRemaining(0)
}

func caseDeadAgain(c *testCase) {
	q := c.openDeadLetters()
	all := names(30)
	c.publish(all...)
	s := c.serve(serviceConfig{handler: deadLetterHandler})
	c.awaitEnded(all, len(all), "not every message has ended")
	c.await(func() bool { return len(c.listDead(q, deadletter.Query{})) == len(all) }, "not every message was dead-lettered")
	ctx, cancel := c.deadlineContext()
	defer cancel()
	r, err := deadletter.Redrive(ctx, q, deadletter.Filter{}, deadletter.Options{Progress: func(r deadletter.Result) {
		if r.Done == len(all)/2 { // let redriven messages be dead-lettered again
			c.eventually(func() bool { return c.journal.callCount() > len(all) })
		}
	}})
	if err != nil || r.Done != len(all) || r.Refused > 0 {
		c.fatal("%d letters were redriven and %d rejected, with the error %v, and %d were queued", r.Done, r.Refused, err, len(all))
	}
	c.await(func() bool {
		return c.journal.callCount() >= 2*len(all) && len(c.listDead(q, deadletter.Query{})) == len(all)
	}, "not every message was dead-lettered again")
	s.stop()
	c.expectCalls(2, all...)
}

func caseDeadStopped(c *testCase) {
	q := c.openDeadLetters()
	all := names(40)
	c.publish(all...)
	s := c.serve(serviceConfig{handler: deadLetterHandler})
	c.awaitEnded(all, len(all), "not every message has ended")
	c.await(func() bool { return len(c.listDead(q, deadletter.Query{})) == len(all) }, "not every message was dead-lettered")
	s.stop()
	for range 3 {
		ctx, cancel := c.deadlineContext()
		_, err := deadletter.Redrive(ctx, q, deadletter.Filter{}, deadletter.Options{Progress: func(r deadletter.Result) {
			if r.Done+r.Refused == 5 {
				cancel()
			}
		}})
		cancel()
		if err != nil && !errors.Is(err, context.Canceled) {
			c.fatal("a walk whose context was cancelled returned %v", err)
		}
	}
	s = c.serve(serviceConfig{handler: ack})
	c.await(func() bool {
		ctx, cancel := c.deadlineContext()
		defer cancel()
		_, err := deadletter.Redrive(ctx, q, deadletter.Filter{}, deadletter.Options{})
		return err == nil && c.journal.callCount() >= 2*len(all) && !slices.ContainsFunc(all, func(name string) bool { return c.journal.ended(name) < 2 })
	}, "not every message was redelivered")
	s.stop()
	for _, name := range all {
		if n := c.journal.handled(name) - 1; n > 4 {
			c.fail("message %q came %d times after three walks that were stopped", name, n)
		}
	}
	c.expectListed(q, deadletter.Query{})
}

func caseDeadRefused(c *testCase) {
	q := c.openDeadLetters()
	c.requireField(c.queue.Nowhere != "", "Nowhere")
	all := names(6)
	c.publishDead(all...)
	var gone, stay []string
	refused := func(name string) bool { return name == "m01" || name == "m04" }
	ctx, cancel := c.deadlineContext()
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
		return deadletter.ActionRedrive
	})
	if err != nil || len(gone) != 4 || len(stay) != 2 {
		c.fatal("the walk returned %v; %q went and %q stay, and the server rejects 2 of 6", err, gone, stay)
	}
	c.expectListed(q, deadletter.Query{}, "m01", "m04")
	if c.queue.Remaining != nil {
		c.expectRemaining(4)
	}
}

func caseDepth(c *testCase) {
	c.open(c.limitSpec(5))
	source, ok := c.queue.Source.(settle.DepthSource)
	if !ok {
		c.Skipf("the source has no method Depth")
	}
	var seen settle.Depth
	is := func(n *int, want int) bool { return n == nil || *n == want }
	has := func(ready, work, dead int) {
		c.Helper()
		if !c.eventually(func() bool {
			ctx, cancel := c.deadlineContext()
			defer cancel()
			var err error
			if seen, err = source.Depth(ctx, c.queue.DeadLetter); err != nil {
				c.fatal("Depth returned %v", err)
			}
			return is(seen.Ready, ready) && is(seen.Delayed, 0) && is(seen.InWork, work) && is(seen.Dead, dead) && is(seen.Unsettled, ready+work)
		}) {
			text := func(n *int) string {
				if n == nil {
					return "unknown"
				}
				return fmt.Sprint(*n)
			}
			c.fatal("%s are ready, %s delayed, %s in flight, %s unsettled and %s dead, and there are %d, 0, %d, %d and %d",
				text(seen.Ready), text(seen.Delayed), text(seen.InWork), text(seen.Unsettled), text(seen.Dead), ready, work, ready+work, dead)
		}
		if seen.Age != nil && (*seen.Age < 0 || *seen.Age > time.Hour || ready == 0 && *seen.Age != 0) {
			c.fail("with %d ready the next has an age of %v", ready, *seen.Age)
		}
	}
	wait := c.gate()
	with := serviceConfig{options: c.options(1), handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == "waits" {
			wait.pass()
		}
		return deadLetterHandler(ctx, d)
	}}
	with.options.Prefetch = 1
	s := c.serve(with)
	s.awaitOpen()
	c.publish("m00", "m01")
	c.await(func() bool { return c.journal.allEnded(names(2)) }, "not every message was dead-lettered")
	c.publish("waits") // published separately, because a partitioned queue is unordered
	c.await(func() bool { return c.journal.runningHandlers() == 1 && c.journal.handled("waits") == 1 }, "the last handler is not running")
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
