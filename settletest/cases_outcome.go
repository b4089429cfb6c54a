package settletest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"

	"github.com/settlemq/settle"
)

// This file tests that each outcome is applied and has no other effect.

func caseAck(c *testCase, workers int) { c.checkFinalOutcome(workers, settle.Ack()) }

func caseDrop(c *testCase, workers int) { c.checkFinalOutcome(workers, settle.Drop(errFault)) }

func caseDeadLetterNowhere(c *testCase, workers int) {
	c.checkKeptWithoutDestination(workers)
	c.checkFinalOutcome(workers, settle.DeadLetter(errFault))
}

// checkKeptWithoutDestination dead-letters one message on a queue that has no dead-letter queue. The spy
// hides the source's default.
func (c *testCase) checkKeptWithoutDestination(workers int) {
	c.open(Spec{})
	all := names(20)
	others := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return name == rejectedName })
	c.publish(all...)
	s := c.serve(serviceConfig{options: c.options(workers), handler: c.scripted(func(name string, _ int) settle.Outcome {
		if name == rejectedName {
			return settle.DeadLetter(errFault)
		}
		return settle.Ack()
	})})
	reported := func() bool {
		return slices.ContainsFunc(c.journal.noticesOf(settle.NoticeRefused), func(n settle.Notice) bool { return errors.Is(n.Err, settle.ErrNoDeadLetter) })
	}
	c.await(func() bool { return c.journal.allEnded(others) }, "%q has no dead-letter queue, and not every other message was acknowledged", rejectedName)
	c.await(func() bool { return reported() || c.journal.ended(rejectedName) > 0 }, "no NoticeRefused reports ErrNoDeadLetter for %q", rejectedName)
	s.stop()
	c.expectCalls(1, others...)
	c.expectRemaining(1)
}

// checkFinalOutcome checks that o removes messages at their first delivery, on a queue without an
// attempt limit and with NoDeadLetter.
func (c *testCase) checkFinalOutcome(workers int, o settle.Outcome) {
	c.open(Spec{})
	all := names(20)
	c.publish(all...)
	options := c.options(workers)
	options.DeadLetter = settle.NoDeadLetter
	s := c.serve(serviceConfig{options: options, handler: c.scripted(func(string, int) settle.Outcome { return o })})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was handled and settled")
	s.stop()
	c.expectCalls(1, all...)
	c.expectRemaining(0)
}

func caseRetry(c *testCase, workers int) {
	c.open(c.countingSpec())
	all := names(10)
	c.publish(all...)
	s := c.serve(serviceConfig{options: c.options(workers), handler: c.scripted(func(name string, nth int) settle.Outcome {
		if name == all[0] && nth <= 2 {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was acknowledged, %q after two retries", all[0])
	s.stop()
	c.expectCalls(3, all[0])
	c.expectCalls(1, all[1:]...)
	calls := c.journal.callsOf(all[0])
	for _, k := range calls[1:] {
		if k.delivery.ID != calls[0].delivery.ID {
			c.fail("message %q came with the ID %q and again with %q", all[0], calls[0].delivery.ID, k.delivery.ID)
		}
	}
	c.expectRemaining(0)
}

func caseNoOutcome(c *testCase) {
	c.checkHandlerFailure(func(context.Context) settle.Outcome { return settle.Outcome{} }, func(cause error) string {
		if !errors.Is(cause, settle.ErrNoOutcome) {
			return "is not ErrNoOutcome"
		}
		return ""
	})
}

func casePanic(c *testCase, workers int) {
	c.checkHandlerFailure(func(context.Context) settle.Outcome { panic(errFault) }, func(cause error) string {
		if p, ok := errors.AsType[*settle.PanicError](cause); !ok || p.Goexit || !errors.Is(cause, errFault) {
			return "is not a PanicError with the panic's value"
		}
		return ""
	}, workers)
}

func caseGoexit(c *testCase, workers int) {
	c.checkHandlerFailure(func(context.Context) settle.Outcome { runtime.Goexit(); return settle.Ack() }, func(cause error) string {
		if p, ok := errors.AsType[*settle.PanicError](cause); !ok || !p.Goexit {
			return "is not a PanicError of Goexit"
		}
		return ""
	}, workers)
}

// checkHandlerFailure checks that a failure redelivers its message with the right cause, and that
// other messages are unaffected.
func (c *testCase) checkHandlerFailure(fail func(context.Context) settle.Outcome, wrong func(cause error) string, workers ...int) {
	c.open(c.countingSpec())
	all := names(6)
	c.publish(all...)
	seen := c.journal
	s := c.serve(serviceConfig{options: c.options(append(workers, 1)[0]), handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if name := nameOf(d.Body); name == all[0] && seen.handled(name) == 1 {
			return fail(ctx)
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was acknowledged, %q after its handler failed once", all[0])
	s.stop()
	c.expectCalls(2, all[0])
	c.expectCalls(1, all[1:]...)
	first := c.journal.settlementsOf(all[0])[0]
	if first.Verdict.Action != settle.ActionRetry {
		c.fail("the first delivery of %q was settled by %v", all[0], first.Verdict.Action)
	}
	if text := wrong(first.Verdict.Cause); text != "" {
		c.fail("the cause %q %s", first.Verdict.Cause, text)
	}
	c.expectRemaining(0)
}

// unusualBodies returns bodies that a faulty source might alter.
func unusualBodies() [][]byte {
	every := make([]byte, 256)
	for i := range every {
		every[i] = byte(i)
	}
	return [][]byte{{}, {0}, every, []byte("\"grün\" \U0001F600\r\n"), slices.Repeat(every, 256)}
}

func caseBodies(c *testCase) {
	c.open(c.limitSpec(20))
	bodies := unusualBodies()
	msgs := make([]settle.Message, len(bodies))
	var once, twice []string
	for i, b := range bodies {
		msgs[i].Body = slices.Clone(b)
		once = append(once, string(b))
		twice = append(twice, string(b), string(b))
	}
	c.send(msgs...)
	s := c.serve(serviceConfig{handler: c.scripted(func(_ string, nth int) settle.Outcome {
		if nth == 1 {
			return settle.Retry(errFault)
		}
		return settle.DeadLetter(errFault)
	})})
	c.await(func() bool {
		return read(c.journal, func(j *journal) bool { return len(j.settled) >= len(twice) })
	}, "not every body came twice and was dead-lettered")
	s.stop()
	c.expectBodies("handled", read(c.journal, func(j *journal) []string {
		var all []string
		for _, k := range j.calls {
			all = append(all, string(k.delivery.Body))
		}
		return all
	}), twice)
	c.await(func() bool { return len(c.readDeadLetters()) >= len(once) }, "not every body is a dead letter")
	var dead []string
	for _, d := range c.readDeadLetters() {
		dead = append(dead, string(d.Body))
	}
	c.expectBodies("dead-lettered", dead, once)
}

// expectBodies compares two lists of bodies, ignoring their order.
func (c *testCase) expectBodies(what string, got, want []string) {
	c.Helper()
	slices.Sort(got)
	slices.Sort(want)
	for i := range max(len(got), len(want)) {
		switch {
		case i >= len(got) || i >= len(want):
			c.fatal("%d bodies were %s, and should be %d", len(got), what, len(want))
		case got[i] != want[i]:
			c.fatal("a body was %s as %s, and should be %s", what, short(got[i]), short(want[i]))
		}
	}
}

func short(s string) string {
	if len(s) > 64 {
		return fmt.Sprintf("%q and so on, %d bytes", s[:64], len(s))
	}
	return fmt.Sprintf("%q", s)
}

// sampleHeaders returns headers that every backend supports.
func sampleHeaders() settle.Headers {
	return settle.Headers{"x-trace": "00-4bf92f-01", "tenant": "Zürich; \"north\"", "Mixed-Case": "kept", "empty": ""}
}

// withMetadata returns the named message with headers and the other metadata fields set.
func withMetadata(name string) settle.Message {
	return settle.Message{Body: body(name), Headers: sampleHeaders(), CorrelationID: "request 7", Type: "order.created", ContentType: "application/json"}
}

// expectMetadata checks that d has the metadata that withMetadata sets.
func (c *testCase) expectMetadata(where string, d *settle.Delivery) {
	c.Helper()
	c.expectHeaders(where, d.Headers)
	want := withMetadata("")
	if d.CorrelationID != want.CorrelationID || d.Type != want.Type || d.ContentType != want.ContentType {
		c.fail("%s has the correlation ID %q, the type %q and the content type %q, and should have %q, %q and %q", where,
			d.CorrelationID, d.Type, d.ContentType, want.CorrelationID, want.Type, want.ContentType)
	}
}

// expectHeaders checks that got includes every sample header.
func (c *testCase) expectHeaders(where string, got settle.Headers) {
	c.Helper()
	for key, want := range sampleHeaders() {
		if _, there := got[key]; !there {
			c.fail("%s lacks the header %q", where, key)
		} else if got.Get(key) != want {
			c.fail("%s has the header %q as %q, and should have %q", where, key, got.Get(key), want)
		}
	}
}

func caseHeaders(c *testCase) {
	c.open(c.countingSpec())
	c.send(withMetadata("m00"), settle.Message{Body: body("m01")})
	s := c.serve(serviceConfig{handler: c.scripted(func(_ string, nth int) settle.Outcome {
		if nth < 3 {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.allEnded(names(2)) }, "the messages were not acknowledged after two retries")
	s.stop()
	for i, k := range c.journal.callsOf("m00") {
		c.expectMetadata(fmt.Sprintf("delivery %d", i+1), k.delivery)
	}
	for _, k := range c.journal.callsOf("m01") {
		if d := k.delivery; d.CorrelationID != "" || d.Type != "" {
			c.fail("a message without a correlation ID and a type came with %q and %q", d.CorrelationID, d.Type)
		}
		for key := range sampleHeaders() {
			if _, there := k.delivery.Headers[key]; there {
				c.fail("a message without headers came with the header %q of another", key)
			}
		}
	}
}

func caseDeadLetter(c *testCase, workers int) {
	c.open(c.limitSpec(5))
	c.publish("first", "second", "fine")
	s := c.serve(serviceConfig{options: c.options(workers), handler: c.scripted(func(name string, nth int) settle.Outcome {
		switch {
		case name == "first", name == "second" && nth == 2:
			return settle.DeadLetter(errFault)
		case name == "second":
			return settle.Retry(errFault)
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.allEnded([]string{"first", "second", "fine"}) }, "not every message was settled")
	s.stop()
	c.expectCalls(1, "first", "fine")
	c.expectCalls(2, "second")
	dead := c.expectDeadLetters("first", "second")
	for name, attempt := range map[string]int{"first": 1, "second": 2} {
		if got := dead[name].Attempt; got != 0 && got != attempt {
			c.fail("the dead letter %q carries attempt %d, and failed at %d", name, got, attempt)
		}
		if got := dead[name].Cause; got != "" && !strings.Contains(got, errFault.Error()) {
			c.fail("the dead letter %q carries the cause %q, and the handler gave %q", name, got, errFault)
		}
	}
	c.expectRemaining(0)
}

func caseDeadLetterHeaders(c *testCase) {
	c.open(c.limitSpec(2))
	c.send(withMetadata("now"), withMetadata("end"))
	s := c.serve(serviceConfig{handler: c.scripted(func(name string, nth int) settle.Outcome {
		if name == "end" && nth == 1 {
			return settle.Retry(errFault)
		}
		return settle.DeadLetter(errFault)
	})})
	c.await(func() bool { return c.journal.allEnded([]string{"now", "end"}) }, "the messages were not dead-lettered")
	s.stop()
	for name, d := range c.expectDeadLetters("now", "end") {
		c.expectHeaders(fmt.Sprintf("the dead letter %q", name), d.Headers)
	}
}
