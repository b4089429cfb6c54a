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

// The cases of what the server refuses: for one message, for what goes beside its verdict, and for
// the source as it is set up.

// refuse has the server refuse something for the message of that name, and returns what ends that.
func (c *trial) refuse(action settle.Action, name string) (end func()) {
	c.Helper()
	c.needs(c.queue.Refuse != nil, "Refuse")
	return c.change("Refuse", func(ctx context.Context) (func(context.Context) error, error) {
		return c.queue.Refuse(ctx, action, body(name))
	})
}

// change changes something on the server and returns what takes it back.
func (c *trial) change(field string, change func(context.Context) (func(context.Context) error, error)) (back func()) {
	c.Helper()
	ctx, cancel := c.soon()
	defer cancel()
	undo, err := change(ctx)
	if err != nil {
		c.Fatalf("settletest: Queue.%s failed: %v", field, err)
	}
	return func() {
		c.Helper()
		ctx, cancel := c.soon()
		defer cancel()
		if err := undo(ctx); err != nil {
			c.Fatalf("settletest: the function that Queue.%s returned failed: %v", field, err)
		}
	}
}

// oddName is the one message among twenty that the server refuses something for.
const oddName = "m06"

func caseRefusedAck(c *trial, workers int) {
	// With a cap of 1 every attempt that is spent wrongly makes a dead letter.
	c.refused(workers, c.countedTo(1), settle.ActionAck, func(*journal) settle.Outcome { return settle.Ack() })
	c.noDeadLetter()
}

func caseRefusedRetry(c *trial, workers int) {
	c.refused(workers, c.counted(), settle.ActionRetry, func(seen *journal) settle.Outcome {
		if seen.retried(oddName) {
			return settle.Ack()
		}
		return settle.Retry(errFault)
	})
	c.noDeadLetter()
}

func caseRefusedDeadLetter(c *trial, workers int) {
	c.refused(workers, c.capped(5), settle.ActionDeadLetter, func(*journal) settle.Outcome { return settle.DeadLetter(errFault) })
	if cause := c.deadLetters(oddName)[oddName].Cause; cause != "" && !strings.Contains(cause, errFault.Error()) {
		c.fail("the dead letter carries the cause %q, and the handler gave %q", cause, errFault)
	}
}

func caseRefusedReceive(c *trial, workers int) {
	c.refused(workers, c.countedTo(1), 0, func(*journal) settle.Outcome { return settle.Ack() })
	c.times(1, oddName)
	c.noDeadLetter()
}

// noDeadLetter sees that there is none, if the queue of the case has a place for them.
func (c *trial) noDeadLetter() {
	c.Helper()
	if c.spec.DeadLetter {
		c.deadLetters()
	}
}

// refused has the server refuse an action for the odd message, for which its handler returns what
// odd does, and later take it. The handlers of the others acknowledge.
func (c *trial) refused(workers int, spec Spec, action settle.Action, odd func(*journal) settle.Outcome) {
	c.Helper()
	c.open(spec)
	seen, all := c.journal, names(20)
	others := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return name == oddName })
	c.publish(all...)
	end := c.refuse(action, oddName)
	what := "handing out"
	if action != 0 {
		what = action.String()
	}
	began := time.Now()
	s := c.serve(setup{options: c.options(workers), handler: func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == oddName {
			return odd(seen)
		}
		return settle.Ack()
	}})
	c.await(func() bool { return seen.allEnded(others) }, "the server rejects the %s of %q alone, and not every other message was acknowledged", what, oddName)
	c.await(func() bool { return len(seen.noticesOf(settle.NoticeRefused)) > 0 }, "the server rejects the %s of %q, and no NoticeRefused reports it", what, oddName)
	time.Sleep(c.fixture.Delay) // in which it may not turn
	if seen.ended(oddName) > 0 {
		c.halt("the server rejects the %s of %q, and yet it was settled. %s", what, oddName, seen)
	}
	took := time.Since(began)
	if n := seen.handled(oddName); n > 5+int(took/(25*time.Millisecond)) {
		c.halt("the server rejects the %s of %q, and it was handled %s in %v", what, oddName, plural(n, "time"), took)
	}
	end()
	c.await(func() bool { return seen.ended(oddName) > 0 }, "the server accepts the %s of %q again, and it does not end", what, oddName)
	s.stop()
	c.named(oddName)
	c.times(1, others...)
	c.remains(0)
}

// named sees that every notice of a refusal has a reason, and is about the message of that name.
func (c *trial) named(name string) {
	c.Helper()
	id := c.journal.callsOf(name)[0].delivery.ID
	for _, n := range c.journal.noticesOf(settle.NoticeRefused) {
		var r *settle.RefusedError
		if !errors.As(n.Err, &r) || r.Reason == "" {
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

func caseRefusedSettle(c *trial) {
	for _, one := range []struct {
		action settle.Action
		rule   Rule
	}{
		{settle.ActionAck, RuleRefusedAck},
		{settle.ActionRetry, RuleRefusedRetry},
		{settle.ActionDeadLetter, RuleRefusedDeadLetter},
	} {
		if !c.fixture.gap(one.rule) {
			c.variant = one.action.String()
			c.refusedSettle(one.action)
		}
	}
}

// refusedSettle has the server refuse an action for two of six messages that are settled together.
func (c *trial) refusedSettle(action settle.Action) {
	c.open(c.counted())
	all := names(6)
	c.publish(all...)
	odd := []string{all[1], all[4]}
	ends := []func(){c.refuse(action, odd[0]), c.refuse(action, odd[1])}
	s := c.session()
	var batch, again []settle.Settlement
	for _, d := range s.receive(len(all)) {
		batch = append(batch, verdict(d, action))
	}
	for part := range slices.Chunk(batch, s.most(len(batch))) {
		s.settleAll(part...)
	}
	putOff := 0
	var reasons []string
	for _, done := range batch {
		name := nameOf(done.Delivery.Body)
		var r *settle.RefusedError
		switch {
		case !slices.Contains(odd, name):
			if done.Err != nil {
				c.fail("the server rejects the %v of %q alone, and that of %q returned %v", action, odd, name, done.Err)
			}
			continue
		case !errors.As(done.Err, &r):
			c.halt("the server rejects the %v of %q, and Settle returned %v, which is no RefusedError", action, name, done.Err)
		case r.PutOff:
			putOff++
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
		c.await(func() bool { return s.outcome(one.Delivery, action) == nil }, "the server accepts the %v of %q again, and it does not settle", action, nameOf(one.Delivery.Body))
	}
	s.end()
	if action == settle.ActionRetry {
		c.remains(len(all))
	} else {
		c.remains(putOff)
	}
}

// causeStart is how every cause of caseCause begins.
const causeStart = "settletest: a cause that is"

// oddCauses are causes that a careless source cannot store, by the name of their message.
func oddCauses() map[string]error {
	return map[string]error{
		"plain": errors.New(causeStart + " short"),
		"long":  errors.New(causeStart + " long" + strings.Repeat(" and longer", 30_000)),
		"wide":  errors.New(causeStart + " wide" + strings.Repeat(" \U0001F69A Łódź", 20_000)),
		"odd":   errors.New(causeStart + " odd \x00\xff\xfe\r\n\u2028'\"\\%s{}"),
	}
}

func caseCause(c *trial) {
	c.open(c.capped(5))
	causes := oddCauses()
	var all []string
	for name := range causes {
		all = append(all, name)
	}
	c.publish(all...)
	s := c.serve(setup{handler: c.plan(func(name string, nth int) settle.Outcome {
		if nth == 1 {
			return settle.Retry(causes[name])
		}
		return settle.DeadLetter(causes[name])
	})})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was retried and dead-lettered with its cause")
	s.stop()
	c.times(2, all...)
	dead := c.deadLetters(all...)
	carried := dead["plain"].Cause != "" // by this broker
	for _, name := range all {
		switch cause := dead[name].Cause; {
		case !carried && cause == "":
		case !strings.Contains(cause, causeStart):
			c.fail("the dead letter %q has the cause %s, and it should begin with %q", name, short(cause), causeStart)
		case !utf8.ValidString(cause) && utf8.ValidString(causes[name].Error()):
			c.fail("the dead letter %q has a cause that is cut in a character: it ends with %q", name, cause[len(cause)-8:])
		}
	}
	c.remains(0)
}

func caseSetUp(c *trial) {
	c.open(c.counted())
	c.needs(c.queue.Revoke != nil, "Revoke")
	all := names(10)
	s := c.serve(setup{options: c.options(2), handler: ack})
	c.publish(all[:5]...)
	c.await(func() bool { return c.journal.allEnded(all[:5]) }, "not every message was acknowledged at the start")
	restore := c.change("Revoke", c.queue.Revoke)
	var status settle.Status
	is := func(state settle.State) func() bool {
		return func() bool {
			status = s.runtime.Status()[0]
			return status.State == state
		}
	}
	if !c.within(is(settle.StateRefused)) {
		c.halt("the server rejects the source's configuration, and its state is %v with the error %v", status.State, status.Err)
	}
	var config *settle.ConfigError
	if !errors.As(status.Err, &config) || config.Fix == "" {
		c.fail("the state is refused, and its error names no fix: %v", status.Err)
	}
	restore()
	c.publish(all[5:]...)
	c.await(func() bool { return c.journal.allEnded(all) }, "the server accepts the source again, and it does not resume")
	if !c.within(is(settle.StateOpen)) {
		c.fail("work goes on, and the state is %v", status.State)
	}
	s.stop()
	c.times(1, all...)
	c.remains(0)
}
