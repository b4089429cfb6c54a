package settletest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"github.com/settlemq/settle"
)

// This file tests attempt counts and the attempt limit.

func caseAttempt(c *testCase, workers int) {
	c.open(c.countingSpec())
	all := names(3)
	c.publish(all...)
	s := c.serve(serviceConfig{options: c.options(workers), handler: c.scripted(func(_ string, nth int) settle.Outcome {
		if nth < 5 {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was acknowledged after four failures")
	s.stop()
	for _, name := range all {
		c.expectAttempts(name, 1, 2, 3, 4, 5)
	}
}

// expectAttempts checks the attempt numbers with which a message was handled.
func (c *testCase) expectAttempts(name string, want ...int) {
	c.Helper()
	if got := c.journal.attempts(name); !slices.Equal(got, want) {
		c.fail("message %q was handled with the attempts %v, and should be with %v", name, got, want)
	}
}

func caseFinal(c *testCase) {
	for _, spec := range []Spec{c.limitSpec(3), {}} {
		c.open(spec)
		c.publish("m00")
		s := c.serve(serviceConfig{handler: c.scripted(func(_ string, nth int) settle.Outcome {
			if nth < 3 {
				return settle.Retry(errFault)
			}
			return settle.Ack()
		})})
		c.await(func() bool { return c.journal.ended("m00") > 0 }, "the message was not acknowledged after two failures")
		s.stop()
		for i, k := range c.journal.callsOf("m00") {
			if last := spec.MaxAttempts == i+1; k.delivery.Final != last {
				c.fail("with MaxAttempts %d delivery %d has Final %t", spec.MaxAttempts, i+1, k.delivery.Final)
			}
		}
	}
}

func caseCap(c *testCase, workers int) {
	c.checkAttemptLimit(workers, 3)
}

func caseCapOne(c *testCase, workers int) {
	c.checkAttemptLimit(workers, 1)
}

// checkAttemptLimit checks that every kind of failure dead-letters a message at the limit.
func (c *testCase) checkAttemptLimit(workers, limit int) {
	spec := c.limitSpec(limit)
	ways := map[string]func() settle.Outcome{
		"retry":  func() settle.Outcome { return settle.Retry(errFault) },
		"none":   func() settle.Outcome { return settle.Outcome{} },
		"panic":  func() settle.Outcome { panic(errFault) },
		"goexit": func() settle.Outcome { runtime.Goexit(); return settle.Ack() },
	}
	if !c.fixture.hasGap(RuleDelay) {
		spec.Delay = c.fixture.Delay
		ways["later"] = func() settle.Outcome { return settle.RetryAfter(spec.Delay, errFault) }
	}
	var bad []string
	for name := range ways {
		bad = append(bad, name)
	}
	c.open(spec)
	all := append([]string{"fine"}, bad...)
	c.publish(all...)
	s := c.serve(serviceConfig{options: c.options(workers), handler: c.scripted(func(name string, _ int) settle.Outcome {
		if way := ways[name]; way != nil {
			return way()
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every failing message has ended at the attempt limit of %d", limit)
	s.stop()
	c.expectCalls(1, "fine")
	c.expectCalls(limit, bad...)
	for name, d := range c.expectDeadLetters(bad...) {
		if d.Attempt != 0 && d.Attempt != limit {
			c.fail("the dead letter %q carries attempt %d, and failed at %d", name, d.Attempt, limit)
		}
	}
	c.expectRemaining(0)
}

func casePastCap(c *testCase) {
	for _, batch := range []int{1, 8} {
		c.variant = "one by one"
		if batch > 1 {
			c.variant = "in batches"
		}
		c.checkPastLimit(batch)
	}
}

func (c *testCase) checkPastLimit(batch int) {
	spec := c.limitSpec(2)
	spec.Batch = batch
	c.open(spec)
	c.requireField(c.queue.PublishAttempt != nil, "PublishAttempt")
	c.publish("first")
	for name, attempt := range map[string]int{"at": 2, "past": 3, "far": 9} {
		ctx, cancel := c.deadlineContext()
		if err := c.queue.PublishAttempt(ctx, attempt, settle.Message{Body: body(name)}); err != nil {
			c.Fatalf("settletest: Queue.PublishAttempt failed: %v", err)
		}
		cancel()
	}
	c.publish("last")
	with := serviceConfig{options: c.options(1), handler: c.scripted(func(name string, _ int) settle.Outcome {
		if name == "at" {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	})}
	if batch > 1 {
		with.batch = inBatch(with.handler)
	}
	s := c.serve(with)
	c.await(func() bool { return c.journal.allEnded([]string{"first", "at", "past", "far", "last"}) }, "not every message has ended")
	s.stop()
	c.expectCalls(1, "first", "at", "last")
	c.expectCalls(0, "past", "far")
	c.expectAttempts("at", 2)
	for _, name := range []string{"past", "far"} {
		for _, end := range c.journal.settlementsOf(name) {
			if !errors.Is(end.Verdict.Cause, settle.ErrTooManyAttempts) {
				c.fail("the cause of %q is %v, and should be ErrTooManyAttempts", name, end.Verdict.Cause)
			}
		}
	}
	c.expectDeadLetters("at", "past", "far")
	c.expectRemaining(0)
}

func caseCapNowhere(c *testCase) {
	c.open(Spec{MaxAttempts: 2})
	c.publish("m00")
	failing := c.scripted(func(string, int) settle.Outcome { return settle.Retry(errFault) })
	s := c.serve(serviceConfig{handler: failing})
	rejected := func() bool {
		select {
		case <-s.done:
			return true
		default:
			return false
		}
	}
	c.await(func() bool { return rejected() || c.journal.handled("m00") > 0 }, "the source has not rejected the registration")
	if !rejected() {
		c.fatal("the source accepts MaxAttempts without a dead-letter queue, and should return a ConfigError")
	}
	c.expectConfigError(s.err)
	c.expectRemaining(1)
	if c.fixture.hasGap(RuleCap) {
		return
	}

	s = c.serve(serviceConfig{options: settle.Options{MaxAttempts: 2, DeadLetter: settle.NoDeadLetter}, handler: failing})
	c.await(func() bool { return c.journal.ended("m00") > 0 }, "with NoDeadLetter, the message has not ended at the attempt limit")
	s.stop()
	c.expectCalls(2, "m00")
	c.expectRemaining(0)
}

func caseRefuse(c *testCase) {
	if c.fixture.Refused == nil {
		c.Fatalf("settletest: the rule %q needs Fixture.Refused: set it, or name the rule in Fixture.Gaps with the reason", c.rule)
	}
	source, options := c.fixture.Refused(c)
	c.journal = newJournal()
	c.queue = &Queue{Source: source, DeadLetter: options.DeadLetter}
	c.spec = Spec{MaxAttempts: options.MaxAttempts}
	s := c.serve(serviceConfig{options: options, handler: ack})
	c.expectConfigError(s.wait())
}

// expectConfigError checks that err is a ConfigError that names the setting, the reason and the
// fix.
func (c *testCase) expectConfigError(err error) {
	c.Helper()
	var config *settle.ConfigError
	if !errors.As(err, &config) {
		c.fatal("Run returned %v, and should return a ConfigError", err)
	}
	for field, value := range map[string]string{
		"Source": config.Source, "Setting": config.Setting, "Reason": config.Reason, "Fix": config.Fix,
	} {
		if value == "" {
			c.fail("the ConfigError %q has no %s", config, field)
		}
	}
}

// expectCalls checks that each named message was handled want times.
func (c *testCase) expectCalls(want int, names ...string) {
	c.Helper()
	for _, name := range names {
		if got := c.journal.handled(name); got != want {
			c.fatal("message %q was handled %s, and should be %s. %s", name, plural(got, "time"), plural(want, "time"), c.journal)
		}
	}
}

// scripted returns a handler that chooses its outcome by the message's name and by nth, the number
// of calls for that message including this one.
func (c *testCase) scripted(outcome func(name string, nth int) settle.Outcome) settle.Handler {
	seen := c.journal
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		name := nameOf(d.Body)
		return outcome(name, seen.handled(name))
	}
}

func plural(n int, word string) string {
	if n == 1 {
		return "1 " + word
	}
	return fmt.Sprintf("%d %ss", n, word)
}
