package settletest

import (
	"context"
	"maps"
	"slices"

	"github.com/settlemq/settle"
)

// This file tests deploys: consumers stop and start while the queue has a backlog.

const (
	restarts = 25  // more than RabbitMQ's default delivery limit
	backlog  = 100 // more than a consumer prefetches by default
)

func caseRestarts(c *testCase) {
	c.open(c.countingSpecWith(1))
	all := names(backlog)
	c.publish(all...)
	for i := range restarts {
		wait := c.gate()
		s := c.serve(serviceConfig{handler: func(context.Context, *settle.Delivery) settle.Outcome {
			wait.pass()
			return settle.Ack()
		}})
		c.await(func() bool { return c.journal.runningHandlers() > 0 }, "no message was delivered after %s", plural(i, "restart"))
		s.drain()
		wait.open()
		s.stop()
	}
	s := c.serve(serviceConfig{options: c.options(8), handler: ack})
	c.awaitEnded(all, len(all), "not every message has ended after the restarts")
	s.stop()
	c.expectCalls(1, all...)
	if !c.fixture.hasGap(RuleAttempt) {
		c.expectFirstAttempts(all)
	}
	if c.spec.DeadLetter && c.queue.DeadLetters != nil {
		c.expectDeadLetters()
	}
	c.expectRemaining(0)
}

// expectFirstAttempts checks that each message was handled as its first attempt.
func (c *testCase) expectFirstAttempts(names []string) {
	c.Helper()
	for _, name := range names {
		if got := c.journal.attempts(name); !slices.Equal(got, []int{1}) {
			c.fatal("message %q was handled with the attempts %v, and no handler had failed", name, got)
		}
	}
}

func caseHandover(c *testCase) {
	if len(c.fixture.Ordered) == 0 {
		c.Skipf("Fixture.Ordered is empty: the source promises no order")
	}
	for _, kind := range slices.Sorted(maps.Keys(c.fixture.Ordered)) {
		c.variant = kind
		c.fixture.New = c.fixture.Ordered[kind]
		c.handover()
	}
}

// handover replaces the active consumer twice while its handler runs: by a stop, then by a pause.
func (c *testCase) handover() {
	c.open(c.countingSpec())
	c.requireField(c.queue.Second != nil, "Second")
	all := names(backlog)
	msgs := make([]settle.Message, len(all))
	for i, name := range all {
		msgs[i] = settle.Message{Key: "account-1", Body: body(name)}
	}
	c.send(msgs...)

	stopAt := c.gate()
	pauseAt := c.gate()
	gates := map[string]*gate{all[2]: stopAt, all[5]: pauseAt}
	sources := [2]settle.Source{c.queue.Source, c.queue.Second}
	var services [2]*service
	start := func(i int) {
		services[i] = c.serve(serviceConfig{source: sources[i], handler: func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if g := gates[nameOf(d.Body)]; g != nil {
				g.pass()
			}
			return settle.Ack()
		}})
		services[i].awaitOpen()
	}
	// reach waits until the handler of the nth message blocks.
	reach := func(n int) {
		c.await(func() bool { return c.journal.callCount() > n }, "message %q was not delivered", all[n])
		c.expectInOrder(all[:n+1])
	}
	// linger gives the other consumer time to start a message that it must not get yet.
	linger := func(n int) {
		c.within(c.fixture.Delay, func() bool { return c.journal.callCount() > n+1 })
		c.expectInOrder(all[:n+1])
	}

	start(0)
	reach(2)
	start(1)
	services[0].drain()
	linger(2)
	stopAt.open()
	services[0].stop()

	reach(5)
	start(0)
	paused := services[1].pause()
	linger(5)
	pauseAt.open()
	paused()

	c.awaitEnded(all, len(all), "not every message has ended with the remaining consumer")
	services[0].stop()
	services[1].stop()
	c.expectInOrder(all)
	if !c.fixture.hasGap(RuleAttempt) && !c.fixture.HandoverCounts {
		c.expectFirstAttempts(all)
	}
	c.expectRemaining(0)
}

// expectInOrder checks that exactly these messages were handled so far, in this order and one at a
// time.
func (c *testCase) expectInOrder(want []string) {
	c.Helper()
	var got []string
	peak := read(c.journal, func(j *journal) int {
		for _, k := range j.calls {
			got = append(got, k.name)
		}
		return j.peak
	})
	if peak > 1 {
		c.fatal("%d handlers ran concurrently; they started with %q", peak, got)
	}
	if !slices.Equal(got, want) {
		c.fatal("the messages were handled in the order %q", got)
	}
}
