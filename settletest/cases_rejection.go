package settletest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
)

// This file tests server-side rejections: of one message, of a verdict's cause, and of the source's
// configuration.

// reject makes the server reject an action for the named message until end is called.
func (c *testCase) reject(action settle.Action, name string) (end func()) {
	c.Helper()
	c.requireField(c.queue.Refuse != nil, "Refuse")
	return c.injectFault("Refuse", func(ctx context.Context) (func(context.Context) error, error) {
		return c.queue.Refuse(ctx, action, body(name))
	})
}

// injectFault calls a fault function of the Queue and returns a function that undoes the fault.
func (c *testCase) injectFault(field string, change func(context.Context) (func(context.Context) error, error)) (restore func()) {
	c.Helper()
	ctx, cancel := c.deadlineContext()
	defer cancel()
	undo, err := change(ctx)
	if err != nil {
		c.Fatalf("settletest: Queue.%s failed: %v", field, err)
	}
	return func() {
		c.Helper()
		ctx, cancel := c.deadlineContext()
		defer cancel()
		if err := undo(ctx); err != nil {
			c.Fatalf("settletest: the function that Queue.%s returned failed: %v", field, err)
		}
	}
}

// rejectedName is the one message for which the server rejects an action.
const rejectedName = "m06"

func caseRefusedAck(c *testCase, workers int) {
	// With an attempt limit of 1, any wrongly spent attempt produces a dead letter.
	c.checkRejection(workers, c.countingSpecWith(1), settle.ActionAck, func(*journal) settle.Outcome { return settle.Ack() })
	c.expectNoDeadLetters()
}

func caseRefusedRetry(c *testCase) {
	workers((*testCase).checkRejectedRetry)(c)
	c.checkOriginalSurvives(c.countingSpec(), settle.ActionRetry)
}

func (c *testCase) checkRejectedRetry(workers int) {
	c.checkRejection(workers, c.countingSpec(), settle.ActionRetry, func(seen *journal) settle.Outcome {
		if seen.retried(rejectedName) {
			return settle.Ack()
		}
		return settle.Retry(errFault)
	})
	c.expectNoDeadLetters()
}

func caseRefusedDeadLetter(c *testCase) {
	workers((*testCase).checkRejectedDeadLetter)(c)
	c.checkOriginalSurvives(c.limitSpec(5), settle.ActionDeadLetter)
}

func (c *testCase) checkRejectedDeadLetter(workers int) {
	c.checkRejection(workers, c.limitSpec(5), settle.ActionDeadLetter, func(*journal) settle.Outcome { return settle.DeadLetter(errFault) })
	if cause := c.expectDeadLetters(rejectedName)[rejectedName].Cause; cause != "" && !strings.Contains(cause, errFault.Error()) {
		c.fail("the dead letter carries the cause %q, and the handler gave %q", cause, errFault)
	}
}

func caseRefusedReceive(c *testCase, workers int) {
	c.checkRejection(workers, c.countingSpecWith(1), 0, func(*journal) settle.Outcome { return settle.Ack() })
	c.expectCalls(1, rejectedName)
	c.expectNoDeadLetters()
}

// expectNoDeadLetters checks that the dead-letter queue, if there is one, is empty.
func (c *testCase) expectNoDeadLetters() {
	c.Helper()
	if c.spec.DeadLetter {
		c.expectDeadLetters()
	}
}

// checkRejection makes the server reject an action for one message, and later accept it. That
// message's handler returns the result of outcome. All other messages are acknowledged.
func (c *testCase) checkRejection(workers int, spec Spec, action settle.Action, outcome func(*journal) settle.Outcome) {
	c.Helper()
	c.open(spec)
	seen := c.journal
	all := names(20)
	others := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return name == rejectedName })
	c.publish(all...)
	end := c.reject(action, rejectedName)
	what := "handing out"
	if action != 0 {
		what = action.String()
	}
	began := time.Now()
	s := c.serve(serviceConfig{options: c.options(workers), handler: func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == rejectedName {
			return outcome(seen)
		}
		return settle.Ack()
	}})
	c.await(func() bool { return seen.allEnded(others) }, "the server rejects the %s of %q alone, and not every other message was acknowledged", what, rejectedName)
	c.await(func() bool { return len(seen.noticesOf(settle.NoticeRefused)) > 0 }, "the server rejects the %s of %q, and no NoticeRefused reports it", what, rejectedName)
	time.Sleep(c.fixture.Delay) // time for a hot retry loop to show
	if seen.ended(rejectedName) > 0 {
		c.fatal("the server rejects the %s of %q, and yet it was settled. %s", what, rejectedName, seen)
	}
	took := time.Since(began)
	if n := seen.handled(rejectedName); n > 5+int(took/(25*time.Millisecond)) {
		c.fatal("the server rejects the %s of %q, and it was handled %s in %v", what, rejectedName, plural(n, "time"), took)
	}
	end()
	// The backoff of the message has grown with the time that the server rejected it.
	c.within(2*time.Since(began), func() bool { return seen.hasEnded(rejectedName) })
	c.await(func() bool { return seen.ended(rejectedName) > 0 }, "the server accepts the %s of %q again, and it does not end", what, rejectedName)
	s.stop()
	c.expectRejectionNotices(rejectedName)
	c.expectCalls(1, others...)
	c.expectRemaining(0)
}

// expectRejectionNotices checks that every NoticeRefused has a reason and identifies the named
// message.
func (c *testCase) expectRejectionNotices(name string) {
	c.Helper()
	id := c.journal.callsOf(name)[0].delivery.ID
	for _, n := range c.journal.noticesOf(settle.NoticeRefused) {
		if r, ok := errors.AsType[*settle.RefusedError](n.Err); !ok || r.Reason == "" {
			c.fail("a NoticeRefused has the error %v, which is no RefusedError with a Reason", n.Err)
		}
		switch {
		case n.Delivery != nil && nameOf(n.Delivery.Body) != name:
			c.fail("a NoticeRefused names the message %q, and the server rejects %q alone", nameOf(n.Delivery.Body), name)
		case n.Delivery == nil && n.ID != id:
			c.fail("a NoticeRefused names the ID %q, and the message that the server rejects has %q", n.ID, id)
		}
	}
}

func caseRefusedSettle(c *testCase) {
	for _, one := range []struct {
		action settle.Action
		rule   Rule
	}{
		{settle.ActionAck, RuleRefusedAck},
		{settle.ActionRetry, RuleRefusedRetry},
		{settle.ActionDeadLetter, RuleRefusedDeadLetter},
	} {
		if !c.fixture.hasGap(one.rule) {
			c.variant = one.action.String()
			c.checkRejectedSettle(one.action)
		}
	}
}

// checkRejectedSettle makes the server reject an action for two of six messages in one batch.
func (c *testCase) checkRejectedSettle(action settle.Action) {
	spec := c.countingSpec()
	spec.DeadLetter = spec.DeadLetter || action == settle.ActionDeadLetter
	c.open(spec)
	all := names(6)
	c.publish(all...)
	rejected := []string{all[1], all[4]}
	ends := []func(){c.reject(action, rejected[0]), c.reject(action, rejected[1])}
	s := c.session()
	var batch, again []settle.Settlement
	for _, d := range s.receive(len(all)) {
		batch = append(batch, settlement(d, action))
	}
	for part := range slices.Chunk(batch, s.settleLimit(len(batch))) {
		s.settleWithRetry(part...)
	}
	deferred := 0
	var reasons []string
	for _, done := range batch {
		name := nameOf(done.Delivery.Body)
		var r *settle.RefusedError
		switch {
		case !slices.Contains(rejected, name):
			if done.Err != nil {
				c.fail("the server rejects the %v of %q alone, and that of %q returned %v", action, rejected, name, done.Err)
			}
			continue
		case !errors.As(done.Err, &r):
			c.fatal("the server rejects the %v of %q, and Settle returned %v, which is no RefusedError", action, name, done.Err)
		case r.PutOff:
			deferred++
		default:
			again = append(again, done)
		}
		reasons = append(reasons, r.Reason)
	}
	if reasons[0] == "" || reasons[0] != reasons[1] {
		c.fail("two messages are rejected for the same reason, and the Reasons are %q", reasons)
	}
	for _, end := range ends {
		end()
	}
	for _, one := range again {
		c.await(func() bool { return s.settleOne(one.Delivery, action) == nil }, "the server accepts the %v of %q again, and it does not settle", action, nameOf(one.Delivery.Body))
	}
	s.end()
	if action == settle.ActionRetry {
		c.expectRemaining(len(all))
	} else {
		c.expectRemaining(deferred)
	}
}

// causePrefix starts every cause in caseCause.
const causePrefix = "settletest: a cause that is"

// unusualCauses returns causes that a faulty source might fail to store, keyed by message name.
func unusualCauses() map[string]error {
	return map[string]error{
		"plain": errors.New(causePrefix + " short"),
		"long":  errors.New(causePrefix + " long" + strings.Repeat(" and longer", 30_000)),
		"wide":  errors.New(causePrefix + " wide" + strings.Repeat(" \U0001F69A Łódź", 20_000)),
		"odd":   errors.New(causePrefix + " odd \x00\xff\xfe\r\n\u2028'\"\\%s{}"),
	}
}

func caseCause(c *testCase) {
	c.open(c.limitSpec(5))
	causes := unusualCauses()
	var all []string
	for name := range causes {
		all = append(all, name)
	}
	c.publish(all...)
	s := c.serve(serviceConfig{handler: c.scripted(func(name string, nth int) settle.Outcome {
		if nth == 1 {
			return settle.Retry(causes[name])
		}
		return settle.DeadLetter(causes[name])
	})})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was retried and dead-lettered with its cause")
	s.stop()
	c.expectCalls(2, all...)
	dead := c.expectDeadLetters(all...)
	carried := dead["plain"].Cause != "" // whether this backend stores causes
	for _, name := range all {
		switch cause := dead[name].Cause; {
		case !carried && cause == "":
		case !strings.Contains(cause, causePrefix):
			c.fail("the dead letter %q has the cause %s, and it should begin with %q", name, short(cause), causePrefix)
		case !utf8.ValidString(cause) && utf8.ValidString(causes[name].Error()):
			c.fail("the dead letter %q has a cause that is cut in a character: it ends with %q", name, cause[len(cause)-8:])
		}
	}
	c.expectRemaining(0)
}

func caseSetUp(c *testCase) {
	c.open(c.countingSpec())
	c.requireField(c.queue.Revoke != nil, "Revoke")
	all := names(10)
	s := c.serve(serviceConfig{options: c.options(2), handler: ack})
	c.publish(all[:5]...)
	c.await(func() bool { return c.journal.allEnded(all[:5]) }, "not every message was acknowledged at the start")
	restore := c.injectFault("Revoke", c.queue.Revoke)
	var status settle.Status
	is := func(state settle.State) func() bool {
		return func() bool {
			status = s.runtime.Status()[0]
			return status.State == state
		}
	}
	if !c.eventually(is(settle.StateRefused)) {
		c.fatal("the server rejects the source's configuration, and its state is %v with the error %v", status.State, status.Err)
	}
	if config, ok := errors.AsType[*settle.ConfigError](status.Err); !ok || config.Fix == "" {
		c.fail("the state is refused, and its error names no fix: %v", status.Err)
	}
	restore()
	c.publish(all[5:]...)
	c.await(func() bool { return c.journal.allEnded(all) }, "the server accepts the source again, and it does not resume")
	if !c.eventually(is(settle.StateOpen)) {
		c.fail("work goes on, and the state is %v", status.State)
	}
	s.stop()
	c.expectCalls(1, all...)
	c.expectRemaining(0)
}
