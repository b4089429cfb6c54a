package settletest

import (
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file tests that a publisher applies or rejects Message.Delay and Message.Unique. No check waits
// for a time: a message that must not arrive is followed by one that must.

func casePublisher(c *testCase) {
	c.variant = "Delay"
	c.checkPublishDelay()
	c.variant = "Unique"
	c.checkPublishUnique()
}

// openPublisher opens a queue and one session, so that the source has created what the publisher needs.
func (c *testCase) openPublisher(spec Spec) {
	c.Helper()
	c.open(spec)
	if c.queue.Publisher == nil {
		c.Skipf("Queue.Publisher is nil: the backend has no publisher to test")
	}
	c.session().end()
}

// tryPublish publishes m under the given name with Queue.Publisher.
func (c *testCase) tryPublish(name string, m settle.Message) error {
	ctx, cancel := c.deadlineContext()
	defer cancel()
	m.Body = body(name)
	return c.queue.Publisher.Publish(ctx, m)
}

// accepts publishes m and reports whether the publisher has accepted it. A rejection must be permanent.
func (c *testCase) accepts(name string, m settle.Message) bool {
	c.Helper()
	err := c.tryPublish(name, m)
	if err == nil {
		return true
	}
	if !settle.IsPermanent(err) {
		c.fatal("publishing %q returned %v; mark a rejection with settle.Permanent", name, err)
	}
	c.Logf("the publisher rejects %q: %v", name, err)
	return false
}

// expectDelivered publishes a final message, and acknowledges messages until it and the wanted ones have
// ended. No other message may arrive.
func (c *testCase) expectDelivered(want ...string) {
	c.Helper()
	if !c.accepts("last", settle.Message{}) {
		c.fatal("the publisher rejects a message that has only a body")
	}
	want = append(want, "last")
	c.journal = newJournal()
	s := c.serve(serviceConfig{handler: ack})
	c.await(func() bool { return c.journal.allEnded(want) }, "the publisher accepted %q, and not all of them were delivered", want)
	s.stop()
	if c.journal.callCount() > len(want) {
		c.fatal("only %q should have been delivered. %s", want, c.journal)
	}
}

func (c *testCase) checkPublishDelay() {
	c.openPublisher(Spec{Delay: longDelay})
	var want []string
	// The short delay comes first, because a broker may keep delayed messages in one FIFO queue.
	if c.accepts("short delay", settle.Message{Delay: c.fixture.Delay}) {
		want = append(want, "short delay")
	}
	waiting := 0
	if c.accepts("long delay", settle.Message{Delay: longDelay}) {
		waiting = 1
	}
	c.expectDelivered(want...)
	c.expectRemaining(waiting)
}

// uniqueSettings has each setting of Message.Unique. A publisher may reject any of them.
var uniqueSettings = []settle.Unique{
	{Key: "Key"},
	{Key: "For", For: time.Hour},
	{Key: "Tell", Tell: true},
	{Key: "Scope", Scope: settle.UniqueWhileWaiting},
	{Key: "Replace", Replace: true},
	{Key: "Kept", Scope: settle.UniqueWhileKept},
}

func (c *testCase) checkPublishUnique() {
	c.openPublisher(Spec{})
	var accepted []settle.Unique
	var want []string
	for _, u := range uniqueSettings {
		if !c.accepts(u.Key+": first", settle.Message{Unique: u}) {
			continue
		}
		accepted = append(accepted, u)
		c.publishDuplicate(u.Key+": duplicate", u)
		if u.Replace {
			want = append(want, u.Key+": duplicate")
		} else {
			want = append(want, u.Key+": first")
		}
	}
	c.expectDelivered(want...)
	if len(accepted) > 0 {
		c.checkKeysAfterAck(accepted)
	}
	if i := slices.IndexFunc(accepted, func(u settle.Unique) bool { return u.Scope == settle.UniqueWhileWaiting }); i >= 0 {
		c.checkKeyDuringRun(accepted[i])
	}
	c.expectRemaining(0)
}

// publishDuplicate publishes a message whose key is held, and checks the error.
func (c *testCase) publishDuplicate(name string, u settle.Unique) {
	c.Helper()
	var want error
	if u.Tell {
		want = settle.ErrDuplicate
	}
	if err := c.tryPublish(name, settle.Message{Unique: u}); !errors.Is(err, want) {
		c.fail("publishing %q returned %v, and should return %v", name, err, want)
	}
}

// checkKeysAfterAck checks that an acknowledged message has freed its key, unless Unique.For holds it.
func (c *testCase) checkKeysAfterAck(settings []settle.Unique) {
	c.Helper()
	var want []string
	for _, u := range settings {
		if u.Scope == settle.UniqueWhileKept { // the backend decides how long it keeps the message
			continue
		}
		name := u.Key + ": after the ack"
		c.publishUnique(name, u)
		if u.For == 0 {
			want = append(want, name)
		}
	}
	c.expectDelivered(want...)
}

// checkKeyDuringRun checks that a message in flight does not hold a key with UniqueWhileWaiting.
func (c *testCase) checkKeyDuringRun(u settle.Unique) {
	c.Helper()
	name := u.Key + ": during a run"
	c.publishUnique(u.Key+": running", u)
	s := c.session()
	d := s.receive(1)[0]
	s.stop()
	c.publishUnique(name, u)
	s.settle(settlement(d, settle.ActionAck))
	s.close()
	c.expectDelivered(name)
}

// publishUnique publishes a message with a setting that the publisher has accepted before.
func (c *testCase) publishUnique(name string, u settle.Unique) {
	c.Helper()
	if err := c.tryPublish(name, settle.Message{Unique: u}); err != nil {
		c.fatal("publishing %q returned %v", name, err)
	}
}
