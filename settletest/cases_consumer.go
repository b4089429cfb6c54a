package settletest

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file calls a Consumer directly, without the runtime, and tests the contract of each method.

func caseOpenEnds(c *testCase) {
	c.open(Spec{})
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	done := make(chan settle.Consumer, 1)
	go func() {
		consumer, err := c.queue.Source.Open(ctx, c.registration())
		if err != nil {
			consumer = nil
		}
		done <- consumer
	}()
	timer := time.NewTimer(c.fixture.Deadline)
	defer timer.Stop()
	select {
	case <-timer.C:
		c.fatal("Open has not returned %v after its context ended", c.fixture.Deadline)
	case consumer := <-done:
		if consumer != nil { // Open finished before it noticed the cancellation
			(&session{c: c, Consumer: consumer}).close()
		}
	}
}

func caseReceiveEnds(c *testCase) {
	c.open(c.countingSpec())
	s := c.session()
	ctx, cancel := context.WithCancel(context.Background())
	result := s.receiveAsync(ctx, 4)
	cancel()
	if got := s.awaitReceive(result, "its context ended"); len(got) > 0 {
		c.fail("Receive brought %q from an empty queue", nameOf(got[0].Body))
	}
	// If the context ends just as a message arrives, either this Receive or a later one must return
	// the message.
	var arrived []string
	take := func(got []*settle.Delivery) {
		for _, d := range got {
			arrived = append(arrived, nameOf(d.Body))
			if !c.fixture.hasGap(RuleReleaseFree) && !s.traits.AttemptUnknown && d.Attempt != 1 {
				c.fail("message %q has attempt %d, and no handler had it", arrived[len(arrived)-1], d.Attempt)
			}
			s.settle(settlement(d, settle.ActionAck))
		}
	}
	all := names(20)
	for _, name := range all {
		ctx, cancel := context.WithCancel(context.Background())
		result := s.receiveAsync(ctx, 4)
		c.publish(name)
		cancel()
		take(s.awaitReceive(result, "its context ended"))
	}
	// Settle each before the next: a source may limit its unsettled deliveries to the workers.
	for len(arrived) < len(all) {
		take(s.receive(1))
	}
	slices.Sort(arrived)
	if !slices.Equal(arrived, all) {
		c.fail("%q arrived, and %q were published", arrived, all)
	}
	s.end()
	c.expectRemaining(0)
}

func caseReceiveNone(c *testCase) {
	c.open(Spec{})
	s := c.session()
	ctx, cancel := c.deadlineContext()
	defer cancel()
	result := s.receiveAsync(ctx, 1)
	c.await(func() bool { return len(c.journal.noticesOf(settle.NoticeReceiving)) > 0 }, "the queue is empty, and no NoticeReceiving reports that the server has answered")
	cancel()
	s.awaitReceive(result, "the end of its context")
	s.end()
}

func caseReceiveRoom(c *testCase) {
	c.open(Spec{})
	all := names(8)
	c.publish(all...)
	s := c.session()
	var arrived []string
	for _, room := range []int{1, 3, 1, 3, 1, 3, 1, 3} {
		ctx, cancel := c.deadlineContext()
		buf := s.buffer(min(room, len(all)-len(arrived)))
		n, err := s.Receive(ctx, buf)
		cancel()
		if n <= 0 && err == nil {
			c.fatal("Receive brought nothing and no error; %d of %d messages have arrived", len(arrived), len(all))
		}
		for _, d := range checkReceived(c, s.traits, buf, n) {
			arrived = append(arrived, nameOf(d.Body))
		}
		if len(arrived) == len(all) {
			break
		}
	}
	slices.Sort(arrived)
	if unique := slices.Compact(slices.Clone(arrived)); len(unique) != len(arrived) {
		c.fail("a message came twice while it was unsettled: %q", arrived)
	}
	s.end()
	c.expectRemaining(len(all))
}

// errUnset is stored in Settlement.Err before Settle, to detect a source that does not overwrite
// it.
var errUnset = errors.New("settletest: Settle did not set this error")

func caseSettleEach(c *testCase) {
	c.open(c.countingSpec())
	all := names(6)
	c.publish(all...)
	s := c.session()
	actions := map[string]settle.Action{
		"m00": settle.ActionAck, "m01": settle.ActionRetry, "m02": settle.ActionRelease,
		"m03": settle.ActionAck, "m04": settle.ActionRetry, "m05": settle.ActionAck,
	}
	if c.spec.DeadLetter {
		actions["m05"] = settle.ActionDeadLetter
	}
	first := make(map[string]int)
	var batch []settle.Settlement
	for _, d := range s.receive(len(all)) {
		first[nameOf(d.Body)] = d.Attempt
		v := settlement(d, actions[nameOf(d.Body)])
		v.Err = errUnset
		batch = append(batch, v)
	}
	for part := range slices.Chunk(batch, s.settleLimit(len(batch))) {
		s.settle(part...)
	}
	var again []string
	for _, d := range s.receive(3) {
		name := nameOf(d.Body)
		again = append(again, name)
		cost := map[settle.Action]int{settle.ActionRetry: 1}[actions[name]]
		free := actions[name] == settle.ActionRelease && c.fixture.hasGap(RuleReleaseFree)
		if want := first[name] + cost; !free && !c.fixture.hasGap(RuleAttempt) && d.Attempt != want {
			c.fail("after a %v message %q has attempt %d, and should have %d", actions[name], name, d.Attempt, want)
		}
		s.settle(settlement(d, settle.ActionAck))
	}
	slices.Sort(again)
	if want := []string{"m01", "m02", "m04"}; !slices.Equal(again, want) {
		c.fail("%q were redelivered, and %q should have been", again, want)
	}
	s.end()
	if c.spec.DeadLetter {
		c.expectDeadLetters("m05")
	}
	c.expectRemaining(0)
}

func caseSettleAgain(c *testCase) {
	for _, action := range []settle.Action{settle.ActionAck, settle.ActionRetry, settle.ActionRelease} {
		c.open(c.countingSpec())
		c.publish(names(3)...)
		s := c.session()
		got := s.receive(3)
		s.settle(settlement(got[1], settle.ActionAck))
		if err := s.settleOne(got[1], action); !isLost(err) {
			c.fail("a %v after an ack returned %v", action, err)
		}
		// The other deliveries are settled separately, and only once.
		s.settle(settlement(got[0], settle.ActionAck))
		s.settle(settlement(got[2], settle.ActionRetry))
		again := s.receive(1)[0]
		if err := s.settleOne(got[2], settle.ActionAck); !isLost(err) {
			c.fail("an ack after a retry returned %v", err)
		}
		s.settle(settlement(again, settle.ActionRelease))
		s.end()
		c.expectRemaining(1)
	}
}

func caseSettleClosed(c *testCase) {
	c.open(c.countingSpec())
	c.publish("m00", "m01")
	s := c.session()
	got := s.receive(2)
	s.close()
	for i, action := range []settle.Action{settle.ActionAck, settle.ActionRetry} {
		if err := s.settleOne(got[i], action); !isLost(err) {
			c.fail("a %v after Close returned %v", action, err)
		}
	}
	c.expectRemaining(2)
	s = c.session()
	for _, d := range s.receive(2) {
		s.settle(settlement(d, settle.ActionAck))
	}
	s.end()
	c.expectRemaining(0)
}

func caseSettleForeign(c *testCase) {
	c.open(c.countingSpec())
	c.publish("m00", "m01")
	s := c.session()
	old := s.receive(2)
	s.close()
	s = c.session()
	now := s.receive(2)
	for i, action := range []settle.Action{settle.ActionAck, settle.ActionRelease} {
		if err := s.settleOne(old[i], action); !isLost(err) {
			c.fail("a %v of another session's delivery returned %v", action, err)
		}
	}
	s.settle(settlement(now[0], settle.ActionRetry), settlement(now[1], settle.ActionRetry))
	for _, d := range s.receive(2) {
		s.settle(settlement(d, settle.ActionAck))
	}
	s.end()
	c.expectRemaining(0)
}

func caseRelease(c *testCase) {
	c.open(c.countingSpec())
	c.publish("m00")
	s := c.session()
	for range 3 {
		s.settle(settlement(s.receive(1)[0], settle.ActionRelease))
	}
	s.settle(settlement(s.receive(1)[0], settle.ActionAck))
	s.end()
	c.expectRemaining(0)
}

func caseStop(c *testCase) {
	c.open(c.countingSpec())
	s := c.session()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	result := s.receiveAsync(ctx, 1)
	s.stop()
	if got := s.awaitReceive(result, "Stop"); len(got) > 0 {
		c.fail("Receive brought %q from an empty queue", nameOf(got[0].Body))
	}
	s.close()

	all := names(5)
	c.publish(all...)
	s = c.session()
	d := s.receive(1)[0]
	s.stop()
	if got := s.awaitReceive(s.receiveAsync(ctx, 4), "it was called after Stop"); len(got) > 0 {
		c.fail("Receive brought %q after Stop", nameOf(got[0].Body))
	}
	if err := s.settleWithRetry(settlement(d, settle.ActionAck))[0].Err; err != nil {
		c.fail("a delivery in flight did not settle after Stop: %v", err)
	}
	s.close()
	c.expectRemaining(len(all) - 1)
	s = c.session()
	for _, d := range s.receive(len(all) - 1) {
		if !c.fixture.hasGap(RuleReleaseFree) && !s.traits.AttemptUnknown && d.Attempt != 1 {
			c.fail("message %q has attempt %d, and was never received before Stop", nameOf(d.Body), d.Attempt)
		}
		s.settle(settlement(d, settle.ActionAck))
	}
	s.end()
	c.expectRemaining(0)
}

func caseClose(c *testCase) {
	c.open(c.countingSpec())
	all := names(4)
	c.publish(all...)
	s := c.session()
	got := s.receive(3)
	s.settle(settlement(got[0], settle.ActionAck))
	s.close()
	c.expectRemaining(len(all) - 1)
	s = c.session()
	var arrived []string
	for _, d := range s.receive(len(all) - 1) {
		arrived = append(arrived, nameOf(d.Body))
		s.settle(settlement(d, settle.ActionAck))
	}
	if slices.Contains(arrived, nameOf(got[0].Body)) {
		c.fail("%q was acknowledged before Close and was redelivered", nameOf(got[0].Body))
	}
	s.end()
	c.expectRemaining(0)
}
