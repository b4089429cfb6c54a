package settletest

import (
	"errors"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file tests the crash counts of Options.MaxCrashes. Queue.Sever imitates each crash. The case
// calls the consumer directly, because a runtime discounts the interruptions that it has outlived.

// crashLimit is Registration.MaxCrashes. Only the runtime applies it.
const crashLimit = 3

// crashRun follows one message through the sessions that crash while they hold it.
type crashRun struct {
	c *testCase
	s *session         // the current session
	d *settle.Delivery // the current delivery
}

func caseCrashes(c *testCase) {
	r := c.startCrashRun()
	r.checkFirstCrash()
	for r.d.Crashes <= backend.SuspectCrashes+1 { // only StoreCrashes reaches these counts, and twice in a row
		r.checkStoredCrash()
	}
	r.checkUndone(settle.Verdict{Action: settle.ActionRelease}, "a release")
	if r.s.traits.Snoozes {
		r.checkUndone(settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Cause: settle.ErrLimited}, "a deferral")
	}
	if c.queue.Second != nil && !c.fixture.hasGap(RuleTwoConsumers) { // finds a count that is kept in memory
		r.moveTo(c.queue.Second, "Queue.Second")
	}
	r.checkReset()
	r.s.end()
}

// skipCrashes skips the rule, or fails it if the fixture declares that the source counts crashes.
func (c *testCase) skipCrashes(reason string) {
	c.Helper()
	if c.fixture.CountsCrashes {
		c.fatal("Fixture.CountsCrashes is set, but %s", reason)
	}
	c.Skipf("%s", reason)
}

// startCrashRun publishes a message and receives it with MaxCrashes, if the source supports that.
func (c *testCase) startCrashRun() *crashRun {
	c.Helper()
	if c.fixture.hasGap(RuleDeadLetter) {
		c.skipCrashes("MaxCrashes needs a dead-letter queue, and RuleDeadLetter is a gap")
	}
	if c.fixture.hasGap(RuleRelease) {
		c.skipCrashes("MaxCrashes needs releases, and RuleRelease is a gap")
	}
	c.open(c.limitSpec(20))
	if !c.canSever() {
		c.skipCrashes("the suite cannot imitate a crash without Queue.Sever")
	}
	r := &crashRun{c: c}
	c.publish("m00")
	err := c.queue.Source.Check(r.registration())
	if err == nil {
		r.s, err = c.trySession(c.queue.Source, r.registration())
	}
	switch {
	case errors.As(err, new(*settle.ConfigError)):
		c.skipCrashes("the source rejects MaxCrashes: " + err.Error())
	case err != nil:
		c.fatal("Open returned %v", err)
	case r.s.traits.StoreCrashes == nil || r.s.traits.Whole:
		c.skipCrashes("the source's Traits do not support MaxCrashes")
	}
	r.d = r.s.receive(1)[0]
	return r
}

func (r *crashRun) registration() settle.Registration {
	reg := r.c.registration()
	reg.MaxCrashes = crashLimit
	return reg
}

// reopen opens the next session, and receives the message.
func (r *crashRun) reopen(source settle.Source) {
	r.c.Helper()
	s, err := r.c.trySession(source, r.registration())
	if err != nil {
		r.c.fatal("Open returned %v", err)
	}
	r.s = s
	r.d = s.receive(1)[0]
}

// crash ends the delivery unsettled, and receives the message again. It reports whether the session was
// lost. Otherwise only the lease was, and the caller must replace the session, which holds the message twice.
func (r *crashRun) crash() (sessionLost bool) {
	r.c.Helper()
	r.c.sever()
	// Close may release the delivery, so it must wait until the source has noticed the loss.
	again, err := r.s.tryReceive(1)
	switch {
	case len(again) > 0:
		r.d = again[0]
		return false
	case !isLost(err):
		r.c.fatal("after Queue.Sever the session was not lost and the message was not redelivered; the last error is %v", err)
	}
	r.s.close()
	r.reopen(r.c.queue.Source)
	return true
}

// checkFirstCrash crashes for the first time, which the source must notice without StoreCrashes.
func (r *crashRun) checkFirstCrash() {
	r.c.Helper()
	attempt := r.d.Attempt
	sessionLost := r.crash()
	if !sessionLost && r.d.Crashes == 0 && r.d.Attempt > attempt {
		// A Sever that clears a lease, instead of letting it expire, looks the same with a correct source.
		r.c.skipCrashes("the source does not count the lease that Queue.Sever ended as a crash")
	}
	r.expect("a crash", attempt, 1, backend.SuspectCrashes)
	if !sessionLost {
		r.moveTo(r.c.queue.Source, "the next session")
	}
}

// checkStoredCrash crashes after it has raised the count.
func (r *crashRun) checkStoredCrash() {
	r.c.Helper()
	attempt := r.d.Attempt
	stored := r.raise()
	sessionLost := r.crash()
	r.expect("StoreCrashes and a crash", attempt, stored, stored)
	if !sessionLost {
		r.moveTo(r.c.queue.Source, "the next session")
	}
}

// checkUndone checks that a verdict takes back the raised count, and keeps the earlier crashes.
func (r *crashRun) checkUndone(v settle.Verdict, what string) {
	r.c.Helper()
	crashes := r.d.Crashes
	r.raise()
	r.s.settle(settle.Settlement{Delivery: r.d, Verdict: v})
	r.d = r.s.receive(1)[0]
	r.expectCrashes("StoreCrashes and "+what, crashes, crashes)
}

// moveTo releases the message to a new session of source, and checks that it keeps its count.
func (r *crashRun) moveTo(source settle.Source, name string) {
	r.c.Helper()
	crashes := r.d.Crashes
	r.s.stop()
	r.s.settle(settlement(r.d, settle.ActionRelease))
	r.s.close()
	r.reopen(source)
	r.expectCrashes("a release to "+name, crashes, crashes)
}

// checkReset checks that a message whose handler has returned starts without crashes.
func (r *crashRun) checkReset() {
	r.c.Helper()
	r.raise()
	r.s.settle(settlement(r.d, settle.ActionRetry))
	r.d = r.s.receive(1)[0]
	r.expectCrashes("StoreCrashes and a retry", 0, 0)
	r.s.settle(settlement(r.d, settle.ActionAck))
}

// raise stores and returns the next count, as the runtime does before a handler starts. It retries
// transient errors.
func (r *crashRun) raise() int {
	r.c.Helper()
	n := r.d.Crashes + 1
	var err error
	r.c.eventually(func() bool {
		ctx, cancel := r.c.deadlineContext()
		defer cancel()
		err = r.s.traits.StoreCrashes(ctx, r.d, n)
		return !isTransient(err)
	})
	if err != nil {
		r.c.fatal("StoreCrashes returned %v", err)
	}
	return n
}

// expect checks the attempt and the count of the current delivery.
func (r *crashRun) expect(after string, attempt, least, most int) {
	r.c.Helper()
	r.expectCrashes(after, least, most)
	if r.d.Attempt != attempt {
		r.c.fatal("after %s the message has attempt %d, and should still have %d", after, r.d.Attempt, attempt)
	}
}

// expectCrashes checks the count of the current delivery.
func (r *crashRun) expectCrashes(after string, least, most int) {
	r.c.Helper()
	switch got := r.d.Crashes; {
	case got < least:
		r.c.fatal("after %s Delivery.Crashes is %d, and should be at least %d", after, got, least)
	case got > most:
		r.c.fatal("after %s Delivery.Crashes is %d, and should be at most %d", after, got, most)
	}
}
